package repair

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/seal"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// comparison is the stored progress of the passes that list the processor's new charges and refunds,
// and rebuild those that the database lacks. A restore rewinds this row too, so the next pass covers
// exactly the period that was lost.
type comparison struct {
	service string

	// from is the creation time, by the processor's clock, at which the next pass begins. Earlier records
	// are known to be in the database.
	from time.Time
	// checkedAt is when the last completed pass started. startedAt is that of the current one, or zero.
	checkedAt, startedAt time.Time

	// lostFrom is the start of a period whose commits were lost, and lostAt is when that was last
	// noticed. Both are zero once the period is repaired.
	lostFrom, lostAt time.Time
	// hasMissing reports that the missingRecords table has rows.
	hasMissing bool
}

var comparisons = store.NewTable("comparisons", func(r *comparison, c *store.Columns) {
	store.Text(c, "operation", &r.service)
	c.Key()
	c.Changes()
	c.Time("list_from", &r.from)
	c.Time("checked_at", &r.checkedAt)
	c.Time("started_at", &r.startedAt)
	c.Time("lost_from", &r.lostFrom)
	c.Time("lost_at", &r.lostAt)
	c.Bool("has_missing", &r.hasMissing)
})

const (
	// compareBusy is the interval between passes while the service is handling payments. compareIdle
	// is longer because processors limit reads in proportion to the number of transactions.
	compareBusy = 10 * time.Second
	compareIdle = 10 * time.Minute

	// compareOverlap is how far consecutive listings of the processor's records overlap, because a
	// record can appear in the list later than its creation time suggests.
	compareOverlap = 15 * time.Second
	// processorSkew is the assumed maximum difference between the processor's clock and ours. Time
	// ranges that are compared across the two clocks are widened by it.
	processorSkew = time.Hour

	// replayAfterLoss is how long events keep being replayed after a loss. That gives recovery time to
	// finish the payments that were in flight when the backup was taken.
	replayAfterLoss = time.Minute

	sourceList = "comparison"
)

// Initialize stores the two values needed to rebuild payments after a database restore: the key
// that encrypts the request copies kept at the processor, and the time from which to list the
// processor's records. A [Service] does this on first use. Call Initialize right after creating the
// tables, so that every database backup contains both.
func Initialize(ctx context.Context, db store.DB, now time.Time) error {
	keyring := seal.Keyring{DB: db}
	if _, err := keyring.Key(ctx); err != nil {
		return err
	}
	_, err := updateComparison(ctx, db, now, func(*comparison) {})
	return err
}

// updateComparison applies change to the stored progress of the comparison with the processor, and
// returns the result. It creates the row on first use, and otherwise writes only if something has
// changed.
func updateComparison(
	ctx context.Context,
	db store.DB,
	now time.Time,
	change func(*comparison),
) (comparison, error) {
	db = store.Named(db, "payments.compare")
	return store.UpdateResult(ctx, db, now, func(tx *store.Tx) (comparison, error) {
		stored := comparisons.Get(tx, store.S(payments.ServiceName))
		c := comparison{service: payments.ServiceName, from: now.Add(-processorSkew), checkedAt: now}
		if stored != nil {
			c = *stored
		}

		change(&c)
		if stored == nil || c != *stored {
			comparisons.Put(tx, &c)
		}
		return c, nil
	})
}

// update applies change to the stored progress of the comparison with the processor, and returns
// the result. It caches hasMissing, so that requests can check that flag without a query.
func (s *Service) update(ctx context.Context, change func(*comparison)) (comparison, error) {
	c, err := updateComparison(ctx, s.deps.DB, s.deps.Clock.Now(), change)
	if c.hasMissing {
		s.hasMissing.Store(true)
	}
	return c, err
}

// progress returns the stored progress of the comparison with the processor. It goes through an
// update that changes nothing, because that creates the row on first use.
func (s *Service) progress(ctx context.Context) (comparison, error) {
	return s.update(ctx, func(*comparison) {})
}

// recordLoss notes that the database has lost commits, so that [Service.repairLoss] repairs the
// period since the last completed comparison. If a loss is already noted, it keeps that start.
func (s *Service) recordLoss(ctx context.Context) error {
	now := s.deps.Clock.Now()
	_, err := s.update(ctx, func(c *comparison) {
		c.lostFrom = cmp.Or(c.lostFrom, c.from)
		c.lostAt = now
	})
	return err
}

// AfterCall implements [payments.Restorer]. It notes the time of a charge or refund call, so that
// the next comparison runs sooner, and records a loss that the call has revealed.
func (o *operation) AfterCall(ctx context.Context, lost bool) {
	o.s.calledAt.Store(o.s.deps.Clock.Now().UnixMicro())
	if o.s.deps.Lister != nil && lost {
		_ = o.s.recordLoss(ctx) // on failure, ReplayOnce applies the event later
	}
}

// check compares the database with the processor, in case the database has lost commits. It must
// succeed before the service takes payments; see [restore.RequireCheck]. lost reports that commits are
// known to be lost.
//
// It rebuilds the charges and refunds that the database lacks. It also records recent adjustments,
// such as refunds made in the processor's dashboard, because the processor does not resend a
// webhook that was acknowledged.
func (s *Service) check(ctx context.Context, lost bool) error {
	progress, err := s.progress(ctx)
	if err != nil {
		return err
	}
	if lost {
		if err := s.recordLoss(ctx); err != nil {
			return err
		}
	}
	if err := s.compare(ctx); err != nil {
		return err
	}

	run := s.booking(sourceList)
	lister := s.deps.Lister
	from := progress.from.Add(-processorSkew)
	to := s.deps.Clock.Now().Add(processorSkew)
	if err := compareListed(ctx, run, from, to, lister.ListRefunds, s.readRefund); err != nil {
		return err
	}

	// The disputes hold back payments for one timeout at most. A lost dispute cannot make money
	// move twice, and has the same effect as a dispute whose webhook is late. CompareOnce tries again
	// from s.disputesFrom, and the daily reconciliation checks disputes too.
	s.disputesFrom.CompareAndSwap(nil, &from)
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, payments.RecoveryTimeout)
	defer cancel()
	if err := s.compareDisputes(ctx); err != nil {
		s.deps.Logger.Warn("cannot check for lost disputes yet; payments go on", "error", err)
	}
	return nil
}

// compareDisputes records the processor's disputes that the database lacks, from the time that
// [Service.check] has left in s.disputesFrom. It clears that time on success, and does nothing if
// none is set.
func (s *Service) compareDisputes(ctx context.Context) error {
	from := s.disputesFrom.Load()
	if from == nil {
		return nil
	}

	to := s.deps.Clock.Now().Add(processorSkew)
	err := compareListed(ctx, s.booking(sourceList), *from, to, s.deps.Lister.ListDisputes, s.readDispute)
	if err != nil {
		return err
	}
	s.disputesFrom.CompareAndSwap(from, nil)
	return nil
}

// CompareOnce lists the processor's new charges and refunds, if a pass is due, and rebuilds those
// that the database lacks. After a loss of commits, it also repairs the events and totals of the
// lost period. To compare amounts and outcomes too, use [Service.Reconcile].
//
// It does nothing without Deps.Lister, or until the database has passed its check for lost commits.
// The returned count is always 0.
func (s *Service) CompareOnce(ctx context.Context) (int, error) {
	if s.deps.Lister == nil {
		return 0, nil
	}
	passedCheck := s.checked(ctx)
	progress, err := s.progress(ctx) // in any case, because it also refreshes s.hasMissing
	if err != nil {
		return 0, err
	}
	if !passedCheck {
		return 0, nil
	}

	age := s.deps.Clock.Now().Sub(progress.checkedAt)
	repairing := !progress.lostAt.IsZero()
	calledSinceLastPass := s.calledAt.Load() >= progress.checkedAt.UnixMicro()
	interval := compareIdle
	if repairing || calledSinceLastPass {
		interval = compareBusy
	}

	// A failed pass must not delay the repair of a loss that is already known.
	if age >= interval {
		err = s.compare(ctx)
	}
	return 0, errors.Join(err, s.compareDisputes(ctx), s.repairLoss(ctx, progress))
}

// checked reports whether the database has passed its check.
func (s *Service) checked(ctx context.Context) bool {
	return restore.Checked(ctx, s.system.Client()) == nil
}

// compare lists the processor's new charges and refunds once, and rebuilds the lost ones.
//
// A failover during a pass could lose a request that the pass has already found in the database. The
// pass must then not be saved, or later passes would skip that request. So the start time is committed
// before anything is listed, and the progress is saved only if the row still has that start time. A
// failover that loses an earlier request loses the start time too.
func (s *Service) compare(ctx context.Context) error {
	now := s.deps.Clock.Now()
	pass, err := s.update(ctx, func(c *comparison) { c.startedAt = cmp.Or(c.startedAt, now) })
	if err != nil {
		return err
	}

	newest, err := s.charges.rebuildSince(ctx, pass.from)
	if err != nil {
		return err
	}
	if _, err := s.refunds.rebuildSince(ctx, pass.from); err != nil {
		return err
	}

	// The next pass resumes near the newest listed charge, but not later than this pass's start. The
	// two times come from the processor's clock and from ours, and either clock may be ahead.
	if newest.After(pass.startedAt) {
		newest = pass.startedAt
	}
	_, err = s.update(ctx, func(c *comparison) {
		if c.startedAt.Equal(pass.startedAt) {
			c.from = later(c.from, newest.Add(-compareOverlap))
			c.checkedAt = c.startedAt
			c.startedAt = time.Time{}
		}
	})
	return err
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// repairLoss repairs the events and totals of a period whose commits the database has lost. It does
// nothing unless loss, the stored progress of the comparison, shows such a period. It applies the
// events of the lost period again and schedules a recount of its daily totals. Republishing the events
// would not work, because the queue would drop them as duplicates.
//
// Each call repeats that until replayAfterLoss has passed. It then also records missing
// adjustments, flags payments that may have been made or refunded twice, and clears the loss.
func (s *Service) repairLoss(ctx context.Context, loss comparison) error {
	if loss.lostAt.IsZero() {
		return nil
	}

	now := s.deps.Clock.Now()
	// Start replayMinAge early, because those events may still have been in the queue. Replay
	// rejects anything older than the retention period, so stay an hour inside it.
	oldestReplayable := now.Add(time.Hour - s.config.HistoryRetention)
	from := later(loss.lostFrom.Add(-replayMinAge), oldestReplayable)
	to := now.Add(processorSkew)
	if _, err := s.Replay(ctx, from, to); err != nil {
		return err
	}
	if err := s.totals.MarkStale(ctx, from); err != nil {
		return err
	}
	if now.Sub(loss.lostAt) < replayAfterLoss {
		return nil
	}

	// An older dispute or refund may have been reversed during the lost period.
	bookErr := s.bookAdjustments(ctx, sourceList, loss.lostFrom.Add(-reversalPeriod), to)
	reviewErr := s.review(ctx, loss.lostFrom.Add(-processorSkew), to)
	if err := errors.Join(bookErr, reviewErr); err != nil {
		return err
	}

	_, err := s.update(ctx, func(c *comparison) {
		if c.lostAt.Equal(loss.lostAt) { // otherwise another loss was noticed meanwhile
			c.lostFrom, c.lostAt = time.Time{}, time.Time{}
		}
	})
	return err
}

// review calls [payments.System.Review] for the payments that were made or refunded in [from, to).
func (s *Service) review(ctx context.Context, from, to time.Time) error {
	err := s.charges.eachSuccess(ctx, from, to, func(id retrytype.ID) error { return s.system.Review(ctx, id) })
	if err != nil {
		return err
	}
	return s.refunds.eachSuccess(ctx, from, to, func(id retrytype.ID) error {
		refund, err := s.system.Reader().Refund(ctx, id)
		if err != nil {
			return err
		}
		return s.system.Review(ctx, refund.PaymentID)
	})
}
