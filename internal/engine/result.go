package engine

import (
	"context"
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

	if a.request != nil && !r.sent {
		return e.freeOrPostpone(ctx, a, r)
	}
	return e.postpone(ctx, a, r)
}
