package client

// This file waits for the end of a record. Wait does only that, and Ensure starts the request first.

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
)

// Wait implements retryproof.Runner.Wait and retryproof.Job.Wait.
func (r *Runner) Wait(ctx context.Context, ref retrytype.ID, out any) error {
	if core.InTransaction(ctx) {
		return &retrytype.Error{
			Outcome: retrytype.NotDone,
			Code:    retrytype.CodePermanent,
			Message: "retryproof: Wait inside a database transaction",
			Hint:    "call it after the commit; the work cannot begin before that, and the wait would hold a connection",
		}
	}

	rec, err := r.locateAndAwait(ctx, ref)
	switch {
	case err != nil:
		return r.waitError(ctx, err)
	case r.records.Job && rec.State == engine.Succeeded: // it has no result that could have expired
		return nil
	case r.records.Job && rec.State == engine.Void:
		return errJobCanceled
	}
	return r.storedResult(ctx, rec, out)
}

var errJobCanceled = retrytype.Reject(retrytype.CodeVoid,
	"the job was canceled; an attempt that had begun may still have taken effect", nil)

// locateAndAwait returns the record that ref stands for, once that is final.
func (r *Runner) locateAndAwait(ctx context.Context, ref retrytype.ID) (*engine.Record, error) {
	if err := r.client.passGate(ctx); err != nil {
		return nil, err
	}

	rec, err := r.readOnce(ctx, func(ctx context.Context) (*engine.Record, error) { return r.locate(ctx, ref) })
	if err != nil || rec.State.Final() {
		return rec, err
	}

	t := targetOf(rec.ID, rec.Input) // hints name the record itself, and not the request in which it was started
	records := r.polled(t)
	find := func(ctx context.Context) (*engine.Record, error) { return records.Find(ctx, t.id) }
	return r.await(ctx, t, func(ctx context.Context) (*engine.Record, error) { return r.readOnce(ctx, find) })
}

// readOnce makes one read of a wait, which fails if there is no record.
func (r *Runner) readOnce(ctx context.Context, read func(context.Context) (*engine.Record, error)) (*engine.Record, error) {
	// The deadline of ctx is that of the whole wait, which may be hours away.
	config := &r.client.config
	ctx, cancel := config.Clock.WithTimeout(ctx, config.Timeout)
	defer cancel()

	rec, err := read(ctx)
	switch {
	case err != nil && retrytype.CodeOf(err) != retrytype.CodeNotFound:
		return nil, engine.DatabaseFailed(err)
	case rec == nil:
		return nil, engine.ErrNotFound
	}
	return rec, nil
}

// polled returns the records through which a wait reads t. They may omit its input.
func (r *Runner) polled(t target) *engine.Records {
	records := r.records
	records.DB = engine.ForPolls(records.DB, t.large)
	return &records
}

// await returns the record t once it is final. It calls read at first, and whenever the record may have
// changed. read returns nil if it has only just stored the record.
func (r *Runner) await(
	ctx context.Context, t target, read func(context.Context) (*engine.Record, error),
) (*engine.Record, error) {
	c := r.client

	// The error of a wait that ends early names what the record is waiting for. So the poller also wakes the
	// waiter when that changes.
	var awaitsOperator atomic.Bool
	hasChanged := func(rec *engine.Record) bool {
		return rec.AwaitsOperator(c.config.Clock.Now()) != awaitsOperator.Load()
	}

	inProgress := func(cause error) error {
		hint := hintNeedsRun
		if awaitsOperator.Load() {
			hint = hintNeedsOperator
		}

		// The ID leads from another engine's failed step to the log and the console, which have the reason.
		message := "operation " + string(t.id) + " has not ended yet"
		return notEnded(retrytype.CodeInProgress, message, hint, c.withoutFailure(cause))
	}

	waited := 0 // in ticks of the poller
	round := func() (*engine.Record, error) {
		if err := c.passGate(ctx); err != nil {
			return nil, err
		}

		// Register before the read, so that an end right after it is not missed.
		w := c.waiters.add(ctx, t, hasChanged)
		defer c.waiters.remove(w)

		rec, err := read(ctx)
		if err != nil {
			return nil, err
		}
		if rec != nil && rec.State.Final() {
			return rec, nil
		}
		awaitsOperator.Store(rec != nil && rec.AwaitsOperator(c.config.Clock.Now()))

		if c.control.NoWaiting {
			return nil, inProgress(nil)
		}
		waited = c.waiters.wait(w, waited)
		if ctx.Err() != nil {
			return nil, inProgress(context.Cause(ctx))
		}
		return nil, nil
	}

	for {
		if rec, err := round(); rec != nil || err != nil {
			return rec, err
		}
	}
}

// storedResult decodes the result of the final record rec into out, or returns its failure.
func (r *Runner) storedResult(ctx context.Context, rec *engine.Record, out any) error {
	status := r.engine.Status(engine.Snapshot{Record: rec})
	return r.result(ctx, status, out, &core.Info{ID: rec.ID})
}

// waitError returns the error of Ensure or Wait for a wait that has ended with err.
func (r *Runner) waitError(ctx context.Context, err error) error {
	// The end of ctx can interrupt any step, and not every step's error invites a retry.
	code := retrytype.CodeOf(err)
	interrupted := ctx.Err() != nil && (code == retrytype.CodeUnavailable || code == "")
	if interrupted {
		return notEnded(retrytype.CodeUnavailable, "the request was canceled", hintWaitAgain, r.client.withoutFailure(err))
	}
	return r.client.asInner(err)
}

const (
	hintWaitAgain     = "call again with the same key or ID"
	hintNeedsRun      = hintWaitAgain + "; Client.Run must be running"
	hintNeedsOperator = hintWaitAgain + "; its outcome is unknown, and an operator must resolve it in the admin console"
)

// notEnded returns the error of a call that returns while its operation may still succeed.
func notEnded(code retrytype.Code, message, hint string, cause error) error {
	return &retrytype.Error{
		Code:       code,
		Message:    message,
		Hint:       hint,
		RetryAfter: time.Second,
		Err:        cause,
	}
}
