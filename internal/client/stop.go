package client

// This file cancels the context of a running call once its work has been canceled or given up.
//
// Only the stored record decides that. A hint hastens the read, and the waiters' poller makes up for a lost
// hint. A lost lease or a failed read stops nothing, because the call's result may still be wanted.

import (
	"context"
	"errors"
	"math"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/retrytype"
)

// stoppable reports whether the call of rec may be interrupted. Under any other rule, that would only leave
// its outcome unknown.
func (r *Runner) stoppable(rec *engine.Record) bool {
	if rec.Job {
		return r.op.interruptible
	}
	return rec.Repeat.Freely
}

// callInBackground is [Runner.call] for the scheduler. If the work is stopped and the call then fails, the
// error is engine.ErrStopped. A reply or Failure that comes in spite of the stop still counts.
func (r *Runner) callInBackground(ctx context.Context, rec *engine.Record, repeat bool) (engine.Finding, error) {
	if !r.stoppable(rec) {
		return r.call(ctx, rec, repeat)
	}

	ctx, done := r.watchForStop(ctx, targetOf(rec.ID, rec.Input))
	defer done()

	f, err := r.call(ctx, rec, repeat)
	if err != nil && errors.Is(context.Cause(ctx), engine.ErrStopped) {
		return f, engine.ErrStopped
	}
	return f, err
}

// watchForStop returns the context for a call of the record t, which ends with the cause engine.ErrStopped
// if the work is stopped before done is called.
func (r *Runner) watchForStop(ctx context.Context, t target) (_ context.Context, done func()) {
	clock := r.client.config.Clock

	// A simulated clock sees only the cancellation of its own contexts, which cannot have a cause.
	ctx, setCause := context.WithCancelCause(ctx)
	ctx, cancel := clock.WithTimeout(ctx, math.MaxInt64)

	stopWatching := worker.After(clock, 0, func(running context.Context) {
		if r.client.waiters.awaitStop(running, t) {
			setCause(engine.ErrStopped)
			cancel()
		}
	})

	return ctx, func() {
		stopWatching()
		cancel()
		setCause(nil)
	}
}

// awaitStop reports whether the record t is stopped before running ends.
func (ws *waiters) awaitStop(running context.Context, t target) bool {
	w := ws.add(running, t, (*engine.Record).Stopped)
	defer func() { ws.remove(w) }()

	// Few calls are stopped, so they get no more polls than a long wait does.
	for waited := longWait; ; {
		waited = ws.wait(w, waited)
		if running.Err() != nil {
			return false
		}

		// Register again before the read, so that a stop right after it is not missed.
		woken := w
		w = ws.add(running, t, w.awaits)
		ws.remove(woken)

		records, err := ws.read(batch{ids: []retrytype.ID{t.id}, large: t.large})
		if err == nil && records[0] != nil && records[0].Stopped() {
			return true
		}
	}
}
