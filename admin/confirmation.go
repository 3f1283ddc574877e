package admin

// An operator checks the provider or the standby, and then confirms a form. That check says nothing
// about a call or a failover that came after the page was shown, so the form is then rejected.

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
)

// Shown returns the value of a form's field "shown".
func (v *view) Shown() string { return v.shownAt.UTC().Format(time.RFC3339Nano) }

// checkUnchanged returns an error if c rests on facts that have changed since its page was shown, at
// the time that [view.Shown] has returned.
func (a *Admin) checkUnchanged(ctx context.Context, c Command, shown string) error {
	if err := c.validate(); err != nil {
		return err
	}
	shownAt, err := time.Parse(time.RFC3339Nano, shown)
	if err != nil {
		return invalid("the form is malformed; reload the page")
	}

	rulesOutEffect := c.Kind == Resolve && c.Outcome != retrytype.StateSucceeded
	switch {
	case c.Kind == NothingLost:
		return a.checkNoLossSince(ctx, shownAt)
	case c.Kind == Cancel:
		return a.checkEach(ctx, c.Targets, a.checkNotCanceled)
	case c.Kind == CallAgain || rulesOutEffect:
		return a.checkEach(ctx, c.Targets, func(_ context.Context, id string, rec *engine.Record) error {
			return checkNoCallSince(id, rec, shownAt)
		})
	}
	return nil
}

func (a *Admin) checkNoLossSince(ctx context.Context, shownAt time.Time) error {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	loss, err := a.service.Scheduler.Restore.ReadLoss(ctx)
	if err != nil {
		return err
	}
	if loss.RestoredAt().After(shownAt) {
		return invalid("the database has failed over since this page was shown; " +
			"nothing was changed, so check the latest failover before you submit this again")
	}
	return nil
}

// checkEach returns the first error of check for the records of targets. It skips a missing record, because
// the action on that fails when it runs.
func (a *Admin) checkEach(
	ctx context.Context, targets []string, check func(ctx context.Context, id string, rec *engine.Record) error,
) error {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	for _, id := range targets {
		rec, err := a.service.IDs.Find(ctx, a.service.DB, retrytype.ID(id))
		if err != nil {
			return err
		}
		if rec == nil {
			continue
		}
		if err := check(ctx, id, rec); err != nil {
			return err
		}
	}
	return nil
}

// checkNotCanceled rejects a form that cancels work for the second time. That action would succeed, and the
// audit log would credit it to an operator who has changed nothing.
func (a *Admin) checkNotCanceled(ctx context.Context, id string, rec *engine.Record) error {
	// The request to cancel a saga is stored with its current step.
	var r Request
	if rec.SagaStatus != "" {
		if err := a.addSaga(ctx, &r, rec); err != nil {
			return err
		}
	}

	sagaCanceled := r.Saga != nil && r.Saga.CancelRequested
	if sagaCanceled || rec.CancelRequested || rec.State == engine.Void {
		return invalid("%s has been canceled since this page was shown, so nothing was changed", id)
	}
	return nil
}

func checkNoCallSince(id string, rec *engine.Record, shownAt time.Time) error {
	if rec.Retries() { // a job or a free operation may run twice
		return nil
	}
	if rec.CallingUntil.After(shownAt) || rec.DoubtUntil.After(shownAt) {
		return invalid("%s has had a call that may have taken effect since this page was shown; "+
			"nothing was changed, so check the provider once more before you submit this again", id)
	}
	return nil
}
