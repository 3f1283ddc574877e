package engine

// This file stores the outcome of an attempt, or its reply if the application's transaction fails.

import (
	"context"
	"errors"

	"github.com/retryproof/retryproof/internal/core"
)

// finish stores an outcome, and runs the application's Commit or Abort with it. A provider's reply
// is evidence, so it counts even if the attempt has lost its lease; see [attempt.failureIsStale] for
// the exception. onlyIf, if set, is a further condition on the stored record of a job.
//
// If the application's transaction fails, finish saves the reply for a later attempt.
func (e *Engine) finish(ctx context.Context, a *attempt, r *result, onlyIf func(*Record) bool) (stored, error) {
	params := e.finishParams(a, r, onlyIf)
	out, err := e.Transition(ctx, params)
	stillUnknown := !out.Moved && out.Record != nil && out.Record.State == Unknown
	claimTakenOver := stillUnknown && params.Complete != nil
	if err == nil && claimTakenOver {
		// A later request holds the key's entry in the key store, so write only the record.
		params.Complete = nil
		out, err = e.Transition(ctx, params)
	}

	// A saga's local step has no effect but its Commit, so after a rollback it has not succeeded.
	rolledBack := isHookError(err) && !errors.Is(err, core.ErrEnded)
	commitWasOnlyEffect := r.State == Succeeded && e.provider.RolledBack != nil
	if rolledBack && commitWasOnlyEffect {
		r.Finding, r.err = e.provider.RolledBack(err)
		r.sent = false
		return e.writeResult(ctx, a, r)
	}

	if isHookError(err) || isPermanent(err) {
		return e.saveReply(ctx, a, r, err)
	}
	if err != nil {
		return stored{}, err
	}
	if out.Record == nil {
		e.config.Logger.Error("the database has lost the record of a call", "id", a.id, "outcome", r.State)
		return stored{ending: endRecordLost}, nil
	}

	if out.Record.savedSuccessRefutes(r.State) {
		refuted := *r
		refuted.Finding = Finding{}
		refuted.err = errors.New("the provider now reports a failure for a call that it earlier reported as successful")
		return e.postpone(ctx, a, &refuted)
	}
	if a.failureIsStale(&r.Finding, out.Record) { // the other call may have succeeded
		stale := *r
		stale.Finding = Finding{}
		stale.err = errors.New("the provider has reported a failure, but another call has begun since")
		stale.reason = ReasonRepeatFailed
		return e.postpone(ctx, a, &stale)
	}

	// If a request has ever held the key, the key store may have an entry that still lacks the result.
	neverRequested := out.Record.API == APIStart && out.Record.Tries == 1 && a.request == nil
	cachedAlready := params.Complete != nil && out.Record.Tries == 0
	if out.Moved && !neverRequested && !cachedAlready {
		_ = e.cacheResult(ctx, out.Record) // on failure, retries read the record
	}
	return stored{ending: endingOf(out, nil), record: out.Record}, nil
}

// awaitConnection waits until a background attempt may run the application's transaction.
func (e *Engine) awaitConnection(a *attempt) (release func()) {
	// The wait ends with the attempt's lease, or when a shutdown runs out of time. Exceeding the budget
	// is better than an unknown outcome.
	maxWait := a.until.Sub(e.config.Clock.Now())
	release, err := e.config.AwaitConnection(e.config.CallContext(), maxWait)
	if err != nil {
		return func() {}
	}
	return release
}

// saveReply handles an outcome whose Commit or Abort has failed with cause. It stores the
// provider's reply in the unfinished record, so that recovery can repeat the transaction without
// contacting the provider. If the reply cannot be stored, the result has replyUnsaved set.
func (e *Engine) saveReply(ctx context.Context, a *attempt, r *result, cause error) (stored, error) {
	failed := *r
	failed.err = cause
	if r.Source == "" {
		failed.Finding = Finding{} // it is not a reply, and the next attempt infers it again
	}

	halted := errors.Is(cause, core.ErrEnded)
	if halted {
		*r = failed // some of its writes may have committed, so it must not run again
	} else {
		e.limited(&e.logs.hooks).Error("Operation.Commit or Abort failed; it will be retried", "id", a.id, "error", cause)
	}

	out, err := e.postpone(ctx, a, &failed)
	if isPermanent(err) { // the reply is too large
		failed.Save = nil
		out, err = e.postpone(ctx, a, &failed)
	}
	rec := out.record
	runsAgain := rec != nil && !rec.Halted
	if runsAgain && isHookError(cause) {
		out.replyUnsaved = rec.SavedState != "" && rec.SavedReply == nil
	}
	return out, err
}
