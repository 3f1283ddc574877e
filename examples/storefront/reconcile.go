package main

import (
	"context"
	"database/sql"
	"log/slog"
	"time"

	"github.com/retryproof/retryproof"
)

const reconcileInterval = 5 * time.Minute

// scheduleReconciliation lets orders end without any webhook. A schedule's function runs in a
// transaction, so it starts a job to call Stripe.
func (s *shop) scheduleReconciliation() error {
	job, err := retryproof.DefineJob(s.client, "reconcile", s.reconcile, retryproof.JobConfig{
		Timeout:     2 * reconcileInterval,
		MaxAttempts: 10,
		Retention:   24 * time.Hour,
	})
	if err != nil {
		return err
	}

	start := func(ctx context.Context, tx *sql.Tx, _ time.Time) error {
		_, err := job.Start(ctx, tx, struct{}{})
		return err
	}
	schedule := retryproof.Interval(reconcileInterval)
	return s.client.Every("start-reconcile", schedule, start, retryproof.ScheduleConfig{CatchUp: 1})
}

func (s *shop) reconcile(ctx context.Context, _ struct{}) error {
	ids, err := s.unsettledOrders(ctx)
	if err != nil {
		return err
	}

	nextRun := s.now().Add(reconcileInterval)
	for i, id := range ids {
		if s.now().After(nextRun) {
			slog.Warn("reconciliation is behind; the next run continues", "orders", len(ids)-i)
			return nil
		}

		// Move the order to the back first, so that one which keeps failing cannot starve the rest.
		_, err := s.db.ExecContext(ctx, `UPDATE orders SET checked_at = $1 WHERE id = $2`, s.now().Unix(), id)
		if err != nil {
			return err
		}
		if err := s.settleOrExpire(ctx, id); err != nil {
			slog.Error("order could not be settled; a later run tries again", "order", id, "error", err)
		}
	}
	return nil
}

func (s *shop) settleOrExpire(ctx context.Context, orderID string) error {
	// Read the clock first, so that settle sees every payment that was made in time.
	now := s.now().Unix()
	if err := s.settle(ctx, orderID); err != nil {
		return err // the order may be paid, so it must not expire
	}

	return s.withOrder(ctx, orderID, func(ctx context.Context, tx *sql.Tx, o order) error {
		if now <= o.ExpiresAt || o.busy() || o.hasLink() {
			return nil
		}
		return closeOrder(ctx, tx, o, orderExpired)
	})
}

// unsettledOrders includes closed orders, because their links can still be paid. It follows a refund
// that is not done for 30 days. After that, only the order's page does.
func (s *shop) unsettledOrders(ctx context.Context) ([]string, error) {
	const query = `SELECT id FROM orders WHERE id IN (
			SELECT id FROM orders WHERE state = 'open'
			UNION SELECT order_id FROM payments WHERE status IN ('waiting', 'processing')
			UNION SELECT order_id FROM extra_payments LEFT JOIN refund_states USING (intent_id)
				JOIN orders ON orders.id = order_id
				WHERE coalesce(refund_states.state, 'pending') <> 'done' AND expires_at > $1
		) ORDER BY checked_at LIMIT 1000`
	return readIDs(ctx, s.db, query, s.now().AddDate(0, 0, -30).Unix())
}
