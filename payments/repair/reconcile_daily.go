package repair

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const (
	dailyActor = "daily reconciliation"

	// reversalPeriod is how long after a dispute or refund is created the daily reconciliation
	// keeps checking whether it was reversed, that is, whether its funds came back.
	reversalPeriod = 120 * 24 * time.Hour
)

// reconcileDay compares the database with the processor for one day. It repairs the differences that
// it can, and flags the others as conflicts for an operator. Every repair is a conditional write, so it
// is safe to repeat.
func (s *Service) reconcileDay(ctx context.Context, from, to time.Time) error {
	result, err := s.Reconcile(ctx, dailyActor, from, to, reconcile.Config{Settle: true})
	if err != nil {
		return err
	}

	// Older disputes and refunds may have been reversed since their day was reconciled.
	if err := s.bookAdjustments(ctx, dailyActor, from.Add(-reversalPeriod), from); err != nil {
		return err
	}

	differences := slices.Concat(result.Payments.Differences, result.Refunds.Differences)
	for _, d := range differences {
		if err := s.flagDifference(ctx, d); err != nil {
			return err
		}
	}
	s.deps.Logger.Info("day reconciled", "day", from.Format(time.DateOnly),
		"differences", len(differences), "settled", result.Payments.Settled+result.Refunds.Settled)
	return nil
}

// bookAdjustments records the missing movements of the disputes and refunds created in [from, to).
func (s *Service) bookAdjustments(ctx context.Context, actor string, from, to time.Time) error {
	return s.booking(actor).reconcile(ctx, from, to)
}

// booking returns an adjustmentRun that records missing adjustments, such as disputes, in the name of
// actor. It is for callers that do not read the run's report.
func (s *Service) booking(actor string) adjustmentRun {
	return adjustmentRun{
		Service:   s,
		actor:     actor,
		settle:    true,
		report:    &AdjustmentReport{},
		explained: map[string]bool{},
	}
}

// flagDifference records a conflict for an operator to review, if a difference found by the daily
// reconciliation needs one. It skips unknown outcomes, which have their own alert. It also skips
// charges and refunds that only the processor has: those made by this service were flagged when
// they could not be rebuilt, and the rest may belong to another application on the same account.
func (s *Service) flagDifference(ctx context.Context, d reconcile.Difference) error {
	harmless := []reconcile.Kind{reconcile.SettledLate, reconcile.Resolvable, reconcile.Unresolved}
	onlyAtProcessor := d.Local == nil
	needsReview := !d.Settled && !slices.Contains(harmless, d.Kind)
	if onlyAtProcessor || !needsReview {
		return nil
	}

	id := retrytype.ID(d.Local.Reference)
	return s.recordConflict(ctx, id, dailyActor, string(d.Kind)+": "+conv.Printable(d.Detail))
}

// Checked reports how far the database has been checked against the processor. Each field is zero
// until the background task that sets it has first run.
type Checked struct {
	// Compared is the time up to which the database is known to have every charge and refund that the
	// processor has; see [Service.CompareOnce].
	Compared time.Time
	// Reconciled is the start of the first UTC day that has not been reconciled with the processor.
	Reconciled time.Time
}

// Progress returns how far [Service.CompareOnce] and the daily reconciliation have checked the database
// against the processor.
func Progress(ctx context.Context, db store.DB) (checked Checked, err error) {
	c, err := comparisons.Find(ctx, db, store.S(payments.ServiceName))
	if c == nil {
		return checked, err
	}
	checked.Compared = c.checkedAt

	checked.Reconciled, err = reconcile.NextDay(ctx, db, payments.ServiceName)
	return checked, err
}
