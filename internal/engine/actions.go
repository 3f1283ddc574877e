package engine

import (
	"context"
	"fmt"
	"net/url"

	"github.com/retryproof/retryproof/retrytype"
)

// RetryNow schedules an immediate recovery attempt for an UNKNOWN operation, or a PENDING one whose
// lease has expired, on an operator's request. The parameter by names that operator.
func (r *Resolver) RetryNow(ctx context.Context, id retrytype.ID, by string) error {
	rec, err := r.Records.Find(ctx, id)
	switch {
	case err != nil:
		return err
	case rec == nil || rec.State.Final():
		return notUnknown(rec)
	case rec.State == Scheduled:
		return r.Queue.Retry(ctx, url.PathEscape(string(id)))
	case !r.retryHelps(ctx, *rec):
		return stateChanged("an attempt now could neither repeat the call nor look it up",
			"record the outcome, or call again")
	}
	// Take the lease exclusively, so that no attempt is running. The transition below releases it,
	// and makes the record due.
	if err := r.leaseFor(ctx, id, by, true); err != nil {
		return err
	}

	now := r.Engine.config.Clock.Now()
	params := TransitionParams{
		ID:     id,
		From:   []retrytype.State{Unknown},
		To:     Unknown,
		By:     by,
		Fenced: true,
		Manual: true,
		Now:    now,
	}
	params.NextAt = rec.dueBy(now)
	defer r.Queue.Wake().Notify()
	params.Evidence = NewAction(by, "requested a recovery attempt", params.Now)
	out, err := r.Engine.Transition(ctx, params)
	if err != nil {
		return err
	}
	if !out.Moved {
		return notUnknown(out.Record)
	}
	return nil
}

// retryHelps reports whether an attempt that an operator asks for could advance rec.
func (r *Resolver) retryHelps(ctx context.Context, rec Record) bool {
	e := r.Engine
	rec.Halted = false // the operator has checked its writes
	rec.Restrict(e.config.Repeat)

	if rec.Job || e.canAdvance(&rec, e.config.Clock.Now()) {
		return true
	}

	// An attempt also helps if it would hand the operation to the caller's new home Region.
	f, _ := e.provider.Ready(ctx, rec) // a hand-over comes with an error, so only f matters
	return f.Service != ""
}

// leaseFor gives an operator the lease on an operation before a manual action, provided that the
// previous lease has expired. A PENDING operation is leased and becomes UNKNOWN. An UNKNOWN one is
// leased only if exclusive is set. For a finished operation it does nothing, and the caller must
// reject the action.
func (r *Resolver) leaseFor(ctx context.Context, id retrytype.ID, by string, exclusive bool) error {
	e := r.Engine
	ctx, cancel := e.writeContext(ctx)
	defer cancel()

	rec, err := r.Records.Find(ctx, id)
	if err != nil || rec == nil {
		return err
	}

	needsLease := rec.State == Pending || (rec.State == Unknown && exclusive)
	if !needsLease {
		return nil
	}
	rec, err = e.lease(ctx, *rec, by, r.Queue.Timeout)
	if err != nil || rec == nil {
		return err
	}

	leasedByOther := rec.State == Unknown && rec.Owner != by
	if !exclusive || !leasedByOther {
		return nil
	}
	return &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeInProgress,
		Message:    "a recovery attempt for this operation is in progress",
		Hint:       "nothing was changed; try again",
		RetryAfter: retryDelay(rec.Until, e.config.Clock.Now(), r.Queue.Timeout, e.config.Margin),
	}
}

func notUnknown(rec *Record) error {
	if rec == nil {
		return ErrNotFound
	}
	return retrytype.Reject(retrytype.CodeStateChanged,
		fmt.Sprintf("the operation is %s, not UNKNOWN; nothing was changed", rec.PublicState()), nil)
}
