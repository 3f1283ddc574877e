package repair

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// dailyRun is the stored progress of the daily reconciliation. A database restore rewinds it too,
// so the lost days are reconciled again.
type dailyRun struct {
	name        string
	next        time.Time // the start of the first UTC day that has not been reconciled
	leasedUntil time.Time
}

var dailyRuns = store.NewTable("reconciliations", func(r *dailyRun, c *store.Columns) {
	store.Text(c, "name", &r.name)
	c.Key()
	c.Changes()
	c.Time("next_day", &r.next)
	c.Time("leased_until", &r.leasedUntil)
})

const (
	dailyName  = "daily"
	dailyActor = "daily reconciliation"
	dayLength  = 24 * time.Hour

	// reversalPeriod is how long after a dispute or refund is created the daily reconciliation
	// keeps checking whether it was reversed, that is, whether its funds came back.
	reversalPeriod = 120 * dayLength

	// dailyDelay is how long the daily reconciliation waits after a day ends, so that the day's
	// requests have finished. It equals the default of reconcile.Config.Slack.
	dailyDelay = time.Hour
	// dailyLease is how long other processes are kept from reconciling a day after one has started to.
	// It is also the delay before a failed reconciliation is retried. It is shorter than dailyTimeout
	// so that a crash costs little time. If a slow run outlasts it, a second run repeats its work,
	// which is safe because every repair is a conditional write.
	dailyLease = time.Hour
	// dailyTimeout limits one daily reconciliation. It is long enough to list several million
	// records.
	dailyTimeout = 6 * time.Hour
)

// ReconcileOnce compares the database with the processor for the next UTC day that ended over an
// hour ago, and returns 1 if there was such a day. It repairs the differences that it can, and
// flags the others as conflicts for an operator. The first day reconciled is the day of its first
// call. It returns 0 and does nothing without Deps.Lister, or while another run holds the lease.
func (s *Service) ReconcileOnce(ctx context.Context) (int, error) {
	if s.deps.Lister == nil {
		return 0, nil
	}
	from, err := s.leaseDay(ctx)
	if err != nil || from.IsZero() {
		return 0, err
	}

	to := from.Add(dayLength)
	result, err := s.Reconcile(ctx, dailyActor, from, to, reconcile.Config{Settle: true})
	if err != nil {
		return 0, err
	}

	// Older disputes and refunds may have been reversed since their day was reconciled.
	late := adjustmentRun{s, dailyActor, true, &result.Adjustments, map[string]bool{}}
	if err := late.reconcile(ctx, from.Add(-reversalPeriod), from); err != nil {
		return 0, err
	}

	differences := slices.Concat(result.Payments.Differences, result.Refunds.Differences)
	for _, d := range differences {
		if err := s.flagDifference(ctx, d); err != nil {
			return 0, err
		}
	}
	s.deps.Logger.Info("day reconciled", "day", from.Format(time.DateOnly),
		"differences", len(differences), "settled", result.Payments.Settled+result.Refunds.Settled)

	return 1, s.deps.DB.Update(ctx, store.Op{Name: "payments.reconcile", Decide: func(tx *store.Tx) error {
		if run := dailyRuns.Get(tx, store.S(dailyName)); run != nil && run.next.Equal(from) {
			dailyRuns.Put(tx, &dailyRun{name: dailyName, next: to})
		}
		return nil
	}})
}

// leaseDay takes the lease on the next day to reconcile and returns the start of that day. It
// returns the zero time if no day is due or the lease is already held.
func (s *Service) leaseDay(ctx context.Context) (time.Time, error) {
	now, db := s.deps.Clock.Now(), store.Named(s.deps.DB, "payments.reconcile")
	return store.UpdateResult(ctx, db, now, func(tx *store.Tx) (time.Time, error) {
		switch run := dailyRuns.Get(tx, store.S(dailyName)); {
		case run == nil:
			dailyRuns.Put(tx, &dailyRun{name: dailyName, next: now.UTC().Truncate(dayLength)})
		case !now.Before(run.next.Add(dayLength+dailyDelay)) && !now.Before(run.leasedUntil):
			run.leasedUntil = now.Add(dailyLease)
			dailyRuns.Put(tx, run)
			return run.next, nil
		}
		return time.Time{}, nil
	})
}

// flagDifference records a conflict for an operator to review, if a difference found by the daily
// reconciliation needs one. It skips unknown outcomes, which have their own alert. It also skips
// charges and refunds that only the processor has: those made by this service were flagged when
// they could not be rebuilt, and the rest may belong to another application on the same account.
func (s *Service) flagDifference(ctx context.Context, d reconcile.Difference) error {
	harmless := []reconcile.Kind{reconcile.SettledLate, reconcile.Resolvable, reconcile.Unresolved}
	if d.Settled || d.Local == nil || slices.Contains(harmless, d.Kind) {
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
	// Reconciled is the start of the first UTC day that has not been reconciled with the processor;
	// see [Service.ReconcileOnce].
	Reconciled time.Time
}

// Progress returns how far [Service.CompareOnce] and [Service.ReconcileOnce] have checked the database
// against the processor.
func Progress(ctx context.Context, db store.DB) (checked Checked, err error) {
	err = comparisons.Each(ctx, db, store.List{}, func(c *comparison) bool {
		if checked.Compared.IsZero() || c.checkedAt.Before(checked.Compared) {
			checked.Compared = c.checkedAt
		}
		return true
	})
	if err != nil {
		return checked, err
	}

	run, err := dailyRuns.Find(ctx, db, store.S(dailyName))
	if run != nil {
		checked.Reconciled = run.next
	}
	return checked, err
}
