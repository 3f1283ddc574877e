package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	_ "embed"
)

//go:embed schema.sql
var schema string

// insertOrder stores a new order. Reserve its stock here, and release that in closeOrder.
func (s *shop) insertOrder(ctx context.Context, tx *sql.Tx, buyer, item string, cents int64) (order, error) {
	o := order{ID: rand.Text(), Buyer: buyer, Item: item, Cents: cents, State: orderOpen}
	o.ExpiresAt = s.now().Add(timeToPay).Unix()

	// The order joins the back of reconcile's queue, so that a rush cannot starve older orders.
	checkedAt := s.now().Unix()

	const insert = `INSERT INTO orders (id, buyer, item, cents, state, expires_at, checked_at)
		VALUES ($1, $2, $3, $4, $5, $6, $7)`
	_, err := tx.ExecContext(ctx, insert, o.ID, o.Buyer, o.Item, o.Cents, o.State, o.ExpiresAt, checkedAt)
	return o, err
}

// withOrder runs fn in a transaction that has locked the order. Every route that pays or cancels an
// order must use it.
func (s *shop) withOrder(ctx context.Context, id string, fn func(context.Context, *sql.Tx, order) error) error {
	return s.client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		o, err := lockOrder(ctx, tx, id)
		if err != nil {
			return err
		}
		return fn(ctx, tx, o)
	})
}

// lockOrder reads an order, and keeps others from changing it or its payments until tx ends.
func lockOrder(ctx context.Context, tx *sql.Tx, id string) (order, error) {
	// Without this row lock, two payments could both find the order open on PostgreSQL or MySQL.
	// It does the job of SELECT ... FOR UPDATE, which SQLite lacks. MySQL also needs READ COMMITTED,
	// or readOrder could see a snapshot from before the lock.
	_, err := tx.ExecContext(ctx, `UPDATE orders SET state = state WHERE id = $1`, id)
	if err != nil {
		return order{}, err
	}
	return readOrder(ctx, tx, id)
}

// querier is a *sql.DB or a *sql.Tx.
type querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// readOrder returns an order with its unfinished payments, or sql.ErrNoRows.
func readOrder(ctx context.Context, db querier, id string) (order, error) {
	// Read the payments first. Otherwise one that succeeds between the two queries would leave an open
	// order without an open payment, and its buyer would be told that they were not charged.
	unfinished, err := readUnfinishedPayments(ctx, db, id)
	if err != nil {
		return order{}, err
	}

	const query = `SELECT buyer, item, cents, state, paid_with, failure, expires_at, charge_endpoint, charge_key
		FROM orders WHERE id = $1`
	o := order{ID: id, Unfinished: unfinished}
	row := db.QueryRowContext(ctx, query, id)
	err = row.Scan(&o.Buyer, &o.Item, &o.Cents, &o.State, &o.PaidWith, &o.Failure, &o.ExpiresAt,
		&o.Charge.Endpoint, &o.Charge.Key)
	if err != nil {
		return order{}, err
	}
	o.Charge.Caller = o.Buyer
	return o, nil
}

func readUnfinishedPayments(ctx context.Context, db querier, orderID string) ([]payment, error) {
	const query = `SELECT id, status, url, reuse_until FROM payments
		WHERE order_id = $1 AND status IN ('waiting', 'processing')`
	rows, err := db.QueryContext(ctx, query, orderID)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()

	var payments []payment
	for rows.Next() {
		var p payment
		if err := rows.Scan(&p.ID, &p.Status, &p.LinkURL, &p.ReuseUntil); err != nil {
			return nil, err
		}
		payments = append(payments, p)
	}
	return payments, rows.Err()
}

// markPaid commits once for each paid order. Start the job that ships the goods here, in tx.
// It must never reject the order, because the buyer has paid and an error is only retried.
func markPaid(ctx context.Context, tx *sql.Tx, o order, intentID string) error {
	_, err := tx.ExecContext(ctx, `UPDATE orders SET state = 'paid', paid_with = $1 WHERE id = $2`, intentID, o.ID)
	return err
}

// closeOrder ends an order unpaid, unless it has ended already.
func closeOrder(ctx context.Context, tx *sql.Tx, o order, state orderState) error {
	if o.State != orderOpen {
		return nil
	}

	// Release the order's stock here, in tx.
	_, err := tx.ExecContext(ctx, `UPDATE orders SET state = $1 WHERE id = $2`, state, o.ID)
	return err
}

// keepOpen restarts an order's time to pay, so that it does not expire under a new link or challenge.
func (s *shop) keepOpen(ctx context.Context, tx *sql.Tx, o order) error {
	expiresAt := s.now().Add(timeToPay)
	_, err := tx.ExecContext(ctx, `UPDATE orders SET expires_at = $1 WHERE id = $2`, expiresAt.Unix(), o.ID)
	return err
}

// addLink stores a new Checkout Session.
func (s *shop) addLink(ctx context.Context, tx *sql.Tx, o order, id, url string) error {
	reuseUntil := s.now().Add(timeToReuse)
	const insert = `INSERT INTO payments (id, order_id, status, url, reuse_until)
		VALUES ($1, $2, 'waiting', $3, $4)`
	if _, err := tx.ExecContext(ctx, insert, id, o.ID, url, reuseUntil.Unix()); err != nil {
		return err
	}
	return saveFailure(ctx, tx, o.ID, noFailure)
}

// addPayment stores the ID of a PaymentIntent, unless it is known.
func addPayment(ctx context.Context, tx *sql.Tx, o order, id string) error {
	const insert = `INSERT INTO payments (id, order_id, status) VALUES ($1, $2, 'waiting')
		ON CONFLICT DO NOTHING`
	_, err := tx.ExecContext(ctx, insert, id, o.ID)
	return err
}

// advancePayment stores a payment's status, and reports whether it did. Two requests can retrieve
// one payment and commit in either order, so a status never moves back.
func advancePayment(ctx context.Context, tx *sql.Tx, p payment) (bool, error) {
	if p.Status == waiting {
		return false, nil
	}

	const update = `UPDATE payments SET status = $1 WHERE id = $2 AND status IN ('waiting', 'processing')`
	result, err := tx.ExecContext(ctx, update, p.Status, p.ID)
	if err != nil {
		return false, err
	}
	updated, err := result.RowsAffected()
	return updated > 0, err
}

func saveFailure(ctx context.Context, tx *sql.Tx, orderID string, why failure) error {
	_, err := tx.ExecContext(ctx, `UPDATE orders SET failure = $1 WHERE id = $2`, why, orderID)
	return err
}

// addExtraPayment stores the ID of a PaymentIntent that is to be refunded, and reports whether it is new.
func addExtraPayment(ctx context.Context, tx *sql.Tx, o order, intentID string) (bool, error) {
	const insert = `INSERT INTO extra_payments (order_id, intent_id) VALUES ($1, $2) ON CONFLICT DO NOTHING`
	result, err := tx.ExecContext(ctx, insert, o.ID, intentID)
	if err != nil {
		return false, err
	}
	inserted, err := result.RowsAffected()
	return inserted > 0, err
}

func saveRefundState(ctx context.Context, db *sql.DB, intentID, state string) error {
	const upsert = `INSERT INTO refund_states (intent_id, state) VALUES ($1, $2)
		ON CONFLICT (intent_id) DO UPDATE SET state = excluded.state`
	_, err := db.ExecContext(ctx, upsert, intentID, state)
	return err
}

func readExtraPayments(ctx context.Context, db querier, o order) ([]extraPayment, error) {
	// An open order has none. If it has ended since it was read, the next read finds them.
	extras := []extraPayment{}
	if o.State == orderOpen {
		return extras, nil
	}

	const query = `SELECT intent_id, coalesce(state, 'pending')
		FROM extra_payments LEFT JOIN refund_states USING (intent_id) WHERE order_id = $1 ORDER BY intent_id`
	rows, err := db.QueryContext(ctx, query, o.ID)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()

	for rows.Next() {
		var p extraPayment
		if err := rows.Scan(&p.ID, &p.Refund); err != nil {
			return nil, err
		}
		extras = append(extras, p)
	}
	return extras, rows.Err()
}

// readIDs runs a query that selects one column.
func readIDs(ctx context.Context, db querier, query string, args ...any) ([]string, error) {
	rows, err := db.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()

	var ids []string
	for rows.Next() {
		var id string
		if err := rows.Scan(&id); err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, rows.Err()
}
