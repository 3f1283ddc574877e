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

	e := r.Engine
	now := e.config.Clock.Now()
	defer r.Queue.Wake().Notify()
	out, err := e.Transition(ctx, e.retryParams(rec, by, now))
	if err != nil || out.Moved {
		return err
	}
	if out.Record == nil || out.Record.State != Unknown {
		return notUnknown(out.Record)
	}
	return &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeInProgress,
		Message:    "a recovery attempt for this operation is in progress",
		Hint:       "nothing was changed; try again",
		RetryAfter: retryDelay(out.Record.Until, now, r.Queue.Timeout, e.config.Margin),
	}
}

// retryHelps reports whether an attempt that an operator asks for could advance rec.
func (r *Resolver) retryHelps(ctx context.Context, rec Record) bool {
	e := r.Engine
	rec.Halted = false // the operator has checked its writes
	rec.Restrict(e.config.Repeat)

	if !e.Plan(&rec, e.config.Clock.Now()).Step.Idle() {
		return true
	}

	// An attempt also helps if it would hand the operation to the caller's new home Region.
	f, _ := e.provider.Ready(ctx, &rec) // a hand-over comes with an error, so only f matters
	return f.Service != ""
}

func notUnknown(rec *Record) error {
	if rec == nil {
		return ErrNotFound
	}
	return retrytype.Reject(retrytype.CodeStateChanged,
		fmt.Sprintf("the operation is %s, not UNKNOWN; nothing was changed", rec.PublicState()), nil)
}
