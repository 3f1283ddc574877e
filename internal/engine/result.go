package engine

import (
	"context"
	"errors"

	"github.com/retryproof/retryproof/internal/core"
)

// stored is what storing an attempt's result has done to the record.
type stored struct {
	TransitionResult
	freed bool  // the key is unused again
	cause error // why the operation has not finished, if the attempt knows

	// replyUnsaved reports that the application's transaction has failed, and that the provider's
	// reply exists only in this process.
	replyUnsaved bool
}

// conditionFailed reports whether [Engine.finish] has left an unfinished record as it was.
func (s stored) conditionFailed() bool {
	return s.cause == nil && s.Record != nil && !s.Record.State.Final()
}

// storeResult writes an attempt's result. It may be called again after an error.
func (e *Engine) storeResult(ctx context.Context, a *attempt, r *result) (stored, error) {
	out, err := e.writeResult(ctx, a, r)
	recordLost := err == nil && out.Record == nil && r.sent
	if !recordLost {
		return out, err
	}

	// A failover has lost the record during the call. The application's check goes first, because it
	// usually rebuilds the record.
	if err := e.provider.Gate(ctx); err != nil {
		return stored{}, perhapsRecorded(err)
	}

	// Without a record, the client's retry would call again.
	err = e.retry(ctx, a.id, func(ctx context.Context) error { return a.reinsert(ctx, r) })
	if err != nil {
		return stored{}, perhapsRecorded(err)
	}
	return e.writeResult(ctx, a, r)
}

// writeResult finishes the operation, frees its key or schedules another attempt.
func (e *Engine) writeResult(ctx context.Context, a *attempt, r *result) (stored, error) {
	if r.conclusive() && a.job != nil {
		return e.finishJob(ctx, a, r)
	}
	if r.conclusive() {
		return e.finish(ctx, a, r, nil)
	}

	requestHadNoEffect := a.request != nil && !r.sent
	if requestHadNoEffect && e.mayFreeKey(a, r) {
		freed, err := e.release(ctx, a)
		if freed && err == nil {
			e.observe(ObservedReleased, a.id)
			return stored{freed: true, cause: r.err}, nil
		}

		// If Abort fails, the operation stays, and the scheduler makes the call after all.
		leftToScheduler := isHookError(err) && !e.needsRequest()
		if err != nil && !leftToScheduler {
			return stored{}, perhapsRecorded(err)
		}
	}

	out, err := e.postpone(ctx, a, r)
	if err != nil || !requestHadNoEffect || !e.withdrewLast(a, out.Record) {
		return out, err
	}

	freed, err := e.release(ctx, a)
	if err != nil {
		return stored{}, perhapsRecorded(err)
	}
	if !freed {
		return out, nil
	}
	e.observe(ObservedReleased, a.id)
	return stored{freed: true, cause: r.err}, nil
}

// withdrewLast reports whether the attempt a, which had no effect, is the only one that rec still
// counts, and so must free the key. That happens when several retries of an inline call (one that
// needs the client's request) overlap and all have no effect: none could free the key while another
// was counted.
//
// It reports false if the count may be incomplete, because of another Region or lost commits.
func (e *Engine) withdrewLast(a *attempt, rec *Record) bool {
	if !e.config.Inline || e.config.StrongClaims || rec == nil {
		return false
	}
	return rec.countsOnly(a.owner) && !e.LossFor(rec).MayHaveRun(rec.FirstCallAt)
}

// needsRequest reports whether the scheduler cannot make the first call for a request: the call
// needs the request itself, or the claim that only a request takes.
func (e *Engine) needsRequest() bool { return e.config.Inline || e.config.StrongClaims }

// mayFreeKey reports whether a request that had no effect should try to free its key. After a takeover
// it must not, because the earlier attempt may have called.
//
// If the database may have lost commits (r.gated), the record may be the only trace of a
// lost call. The key is then freed only if the scheduler could not finish the operation.
func (e *Engine) mayFreeKey(a *attempt, r *result) bool {
	if a.inherited {
		return false
	}
	return e.needsRequest() || !r.gated
}

// MayBeFreed reports whether an attempt that has lost its lease could still free the key of rec. That
// attempt frees the key if its process has survived, and its call has had no effect. The operation
// would then never finish, so the client has to keep retrying.
func (e *Engine) MayBeFreed(rec *Record) bool {
	if rec == nil || rec.providerHasIt() {
		return false
	}
	if rec.State == Pending { // nothing has marked it as unknown yet; see [Records.ReleaseRecord]
		return true
	}
	return e.needsRequest() && rec.Reason == ReasonInterrupted
}

func isHookError(err error) bool {
	_, ok := errors.AsType[*HookError](err)
	return ok
}

// finish stores an outcome, and runs the application's Commit or Abort with it. A provider's reply
// is evidence, so it counts even if the attempt has lost its lease. onlyIf, if set, is a further
// condition on the stored record of a job.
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
		return stored{TransitionResult: out}, nil
	}

	if out.Record.savedSuccessRefutes(r.State) {
		refuted := *r
		refuted.Finding = Finding{}
		refuted.err = errors.New("the provider now reports a failure for a call that it earlier reported as successful")
		return e.postpone(ctx, a, &refuted)
	}

	// If a request has ever held the key, the key store may have an entry that still lacks the result.
	neverRequested := out.Record.API == APIStart && out.Record.Tries == 1 && a.request == nil
	cachedAlready := params.Complete != nil && out.Record.Tries == 0
	if out.Moved && !neverRequested && !cachedAlready {
		_ = e.cacheResult(ctx, out.Record) // on failure, retries read the record
	}
	return stored{TransitionResult: out}, nil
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
	rec := out.Record
	runsAgain := rec != nil && !rec.Halted
	if runsAgain && isHookError(cause) {
		out.replyUnsaved = rec.SavedState != "" && rec.SavedReply == nil
	}
	return out, err
}

// postpone stores what the attempt a has learned without finishing the operation. In the same
// update, it schedules the next attempt and raises an alert if one is due.
func (e *Engine) postpone(ctx context.Context, a *attempt, r *result) (stored, error) {
	out, err := e.Transition(ctx, e.postponeParams(a, r))
	return stored{TransitionResult: out, cause: r.err}, err
}
