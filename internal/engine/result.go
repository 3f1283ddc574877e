package engine

// This file decides how an attempt ends. [Engine.writeResult] chooses a write from what the attempt has
// learned, and [endingOf] names what that write has done. testdata/endings.txt shows each ending.

import (
	"context"
)

// An ending is the way in which an attempt has ended.
type ending int

const (
	// The write has failed, so this ending comes with an error. Unless the database will never accept the
	// result, that waits in memory and later takes another ending; see [Engine.storeOrKeep].
	endDatabaseDown ending = iota

	endFinished     // the outcome has committed, together with the application's Commit or Abort
	endCommitFailed // the provider has replied, and only Commit or Abort has to be repeated
	endKeyFreed     // the request had no effect, and its key is unused again
	endUncalled     // no call is counted, so the work waits for its first call again
	endInDoubt      // a call may have taken effect, and [plan] decides what follows
	endRerun        // a job has returned nil, but runs again because its commits may be lost
	endLeaseLost    // another attempt, a webhook or an operator has changed the record first
	endRecordLost   // there is no record, as after a failover
)

// endingOf returns the ending of an attempt from the result of its last transition. The record decides,
// because other attempts may have added to it. The first rule that applies wins.
func endingOf(out TransitionResult, err error) ending {
	switch rec := out.Record; {
	case err != nil:
		return endDatabaseDown
	case rec == nil:
		return endRecordLost
	case !out.Moved:
		return endLeaseLost
	case rec.State.Final():
		return endFinished
	case rec.SucceededOnce:
		return endRerun
	case rec.State == Scheduled:
		return endUncalled
	case rec.hasOutcome():
		return endCommitFailed
	}
	return endInDoubt
}

// stored is what storing an attempt's result has done to the record.
type stored struct {
	ending ending
	record *Record // after the write; nil if the key is free, the record lost or the database down
	cause  error   // why the operation has not finished, if the attempt knows

	// replyUnsaved reports that the application's transaction has failed, and that the provider's
	// reply exists only in this process. It is no ending, because the lease may be lost as well.
	replyUnsaved bool
}

// superseded reports whether the attempt has found its record changed by others, or gone.
func (s stored) superseded() bool { return s.ending == endLeaseLost || s.ending == endRecordLost }

// storeResult writes an attempt's result. It may be called again after an error.
func (e *Engine) storeResult(ctx context.Context, a *attempt, r *result) (stored, error) {
	out, err := e.writeResult(ctx, a, r)
	if out.ending != endRecordLost || !r.sent { // without an effect, there is nothing to guard
		return out, err
	}

	// A failover has lost the record during the call. The application's check goes first, because it
	// usually rebuilds the record.
	if err := e.provider.FreshGate(ctx); err != nil {
		return stored{}, perhapsRecorded(err)
	}

	// Without a record, the client's retry would call again.
	err = e.retry(ctx, a.id, func(ctx context.Context) error { return a.reinsert(ctx, r) })
	if err != nil {
		return stored{}, perhapsRecorded(err)
	}
	return e.writeResult(ctx, a, r)
}

// writeResult chooses the write that ends the attempt a. The first rule that applies decides.
func (e *Engine) writeResult(ctx context.Context, a *attempt, r *result) (stored, error) {
	switch {
	// A job commits its own transactions, so its success counts only if no failover has lost them.
	case r.conclusive() && a.job != nil:
		return e.finishJob(ctx, a, r)

	// An outcome commits together with Commit or Abort. If that fails, the reply is saved instead, so
	// that the provider is not called again.
	case r.conclusive():
		return e.finish(ctx, a, r, nil)

	// The client of a request without an effect can retry or move on, so its key is freed if no other
	// call may have been made.
	case a.request != nil && !r.sent:
		return e.freeOrPostpone(ctx, a, r)
	}

	// Anything else needs another attempt. The call stays counted only if it may have had an effect.
	return e.postpone(ctx, a, r)
}
