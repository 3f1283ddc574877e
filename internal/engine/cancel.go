package engine

// This file cancels or moves work that has not been called. Its updates run in the application's transaction,
// under the rule at the top of schedule.go.

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var errAttempted = stateChanged("the operation may have been called already", "")

// errCannotCancel is [errAttempted] for an operation whose further calls can still be stopped.
var errCannotCancel = stateChanged("the operation may have been called already",
	"to stop further calls, use Runner.GiveUp or 'retryproof admin give-up'")

// checkUncalled returns an error unless the operation has certainly not been called, and this Region
// may change it. lostBefore is the time of the latest restore or failover, or zero.
func (c *change) checkUncalled(lostBefore time.Time) error {
	switch {
	case !c.isThisOperation(c.row) || c.row.record.State == Released:
		return ErrNotFound
	case c.row.record.State == Void:
		return errCanceled
	case c.row.record.State.Final():
		return c.row.record.endedError()
	case c.row.inOtherRegion(c.Service):
		return errOtherRegion
	case c.row.record.State != Scheduled:
		return errAttempted
	}

	// The row says SCHEDULED, but if it was already due when the database lost commits, the record of
	// its call may be among them.
	var facts Facts
	if c.row.record.firstDue().Before(lostBefore) {
		facts.LostUntil = lostBefore
	}
	if c.row.record.Effect(facts) != EffectNone {
		return errAttempted
	}
	return nil
}

var errCanceled = stateChanged("the operation was canceled", "start it with a new key")

// Cancel voids an operation in records that has never been called, or an unfinished job. Repeating it
// is not an error.
func (r *Resolver) Cancel(ctx context.Context, records Records, id retrytype.ID, by, reason string) error {
	pinned := core.PinLineage(ctx, r.Records.DB)
	lostBefore, err := r.lostBefore(ctx, records.DB)
	if err != nil {
		return err
	}

	now := r.Queue.Clock.Now()
	op := opOn("operation.cancel", id, now)
	check := func(c *change) (*Record, error) {
		// Canceling a job only stops its retries, and does not claim that it has had no effect.
		// A running attempt finds the record ended, so its result changes nothing.
		err := c.checkUncalled(lostBefore)
		stopsRetries := errors.Is(err, errAttempted) && c.row.record.CancelableJob()
		if errors.Is(err, errAttempted) && c.row.record.CanGiveUp() {
			return nil, errCannotCancel
		}
		if err != nil && !stopsRetries {
			return nil, err
		}

		// A saga that began before a loss of commits may have run this step, even if it is not due.
		if _, inDoubt := r.Engine.provider.InDoubtSince(&c.row.record); inDoubt {
			return nil, errAttempted
		}
		if r.Abort != nil {
			c.hooked = c.row.out()
		}
		return c.row.out(), c.checkRules()
	}

	opts := store.TxOptions{Name: op.Name, Now: now, Reads: op.Reads}
	err = records.Transact(ctx, opts, func(ctx context.Context, db store.DB) error {
		within := records
		within.DB = db

		if r.Abort != nil {
			rec, err := update(ctx, &within, op, id, nil, check) // this locks the record
			if err != nil {
				return err
			}
			if err := r.Abort(ctx, rec); err != nil {
				return hookFailed(err)
			}
		}

		_, err := update(ctx, &within, op, id, nil, func(c *change) (bool, error) {
			if _, err := check(c); err != nil {
				return false, err
			}
			c.cancel(by, reason)
			return true, nil
		})
		if err != nil {
			return err
		}

		// After a failover, lostBefore is out of date, and the record may lack its call.
		return core.CheckLineage(pinned)
	})

	// Canceling twice succeeds. The same error from Abort is about some other operation.
	if errors.Is(err, errCanceled) && !isHookError(err) {
		return nil
	}
	return err
}

// cancel writes the row as VOID, with an audit trail entry.
func (c *change) cancel(by, reason string) {
	c.move(cancelParams(by, reason, c.now))
	c.put()
}

// Reschedule replaces the times of an operation in records that has never been called.
func (r *Resolver) Reschedule(ctx context.Context, records Records, b BeginParams) error {
	lostBefore, err := r.lostBefore(ctx, records.DB)
	if err != nil {
		return err
	}

	op := opOn("operation.reschedule", b.RecordID, b.Now)
	_, err = update(ctx, &records, op, b.RecordID, nil, func(c *change) (bool, error) {
		err := c.checkUncalled(lostBefore)
		if c.Job && errors.Is(err, errCanceled) {
			return false, c.row.record.endedError()
		}
		if err != nil {
			return false, err
		}

		rec := &c.row.record
		if rec.GivenUp() {
			return false, errGivenUp
		}
		rec.StartAt = micro(b.StartAt)
		rec.GiveUpAt = b.GiveUpAt
		rec.FirstCallBy = time.Time{}
		rec.UpdatedAt = micro(b.Now)
		rec.Age = b.Age
		rec.Release(b.Now, b.DueAt, nil)
		c.put()
		return true, nil
	})
	return err
}
