package saga

// This file executes the steps of a leased saga. Each attempt is logged as STARTED, under the
// lease, before the call is made. After a crash, the next runner retries with the same key;
// participants deduplicate by key or barrier.

import (
	"context"
	"errors"
	"runtime/debug"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/retrytype"
)

// advance runs a leased saga until it is final, must wait, or loses its lease. It reports whether
// the saga made progress.
func (r *Runner) advance(ctx context.Context, rec Record) (Record, bool, error) {
	d := r.definitions[rec.Name]
	moved := false
	for rec.Owner != "" {
		now := r.client.Clock.Now()
		next := Next(d, rec, now)
		if ctx.Err() != nil && next.Command == Act { // shutting down: start no new call
			next = Decision{Command: Wait, Until: rec.NextAt}
		}

		var held, got bool
		var err error
		switch next.Command {
		case Act:
			rec, held, got, err = r.act(ctx, d, rec, next)
		case Compensate, Finish:
			rec, held, err = r.move(ctx, rec, next, now)
			got = held
		case Wait:
			rec, held, err = r.release(ctx, rec, next.Until)
		default:
			rec, held, err = r.incompatible(ctx, rec, next, now)
		}

		moved = moved || got
		if err != nil || !held {
			return rec, moved, err
		}
	}
	return rec, moved, nil
}

// move stores the saga's new state, d.To. It returns the updated record, and false if the state was
// not stored because another [Runner] took over the saga or the write failed.
func (r *Runner) move(ctx context.Context, rec Record, d Decision, now time.Time) (Record, bool, error) {
	next := rec
	next.State, next.NextAt, next.Until = d.To, now, now.Add(r.config.Lease)
	if d.Command == Compensate {
		next.Reason = d.Problem
	}

	after, held, err := r.save(ctx, rec, next)
	if held {
		events := map[State]string{
			Compensating: ObservedCompensating,
			Completed:    ObservedCompleted,
			Compensated:  ObservedCompensated,
		}
		r.observe(events[d.To], after, Entry{})
	}
	return after, held, err
}

func (r *Runner) release(ctx context.Context, rec Record, nextAt time.Time) (Record, bool, error) {
	next := rec
	next.NextAt, next.Until = nextAt, time.Time{}
	return r.save(ctx, rec, next)
}

// incompatible handles a saga whose stored log does not match its definition. It alerts an operator
// and reschedules the saga, because a later deployment may have a matching definition.
func (r *Runner) incompatible(
	ctx context.Context,
	rec Record,
	d Decision,
	now time.Time,
) (Record, bool, error) {
	_ = r.reportStranded(ctx, rec, errors.New(d.Problem)) // it is logged, and reported again when next due
	return r.release(ctx, rec, now.Add(r.config.MaxBackoff))
}

// act makes one attempt at an action or compensation, and records it in the saga's log before and
// after the call. held is false if another [Runner] took over the saga or a write failed.
// definite is true if the call succeeded or an action was permanently rejected.
func (r *Runner) act(
	ctx context.Context,
	d Definition,
	rec Record,
	next Decision,
) (after Record, held, definite bool, err error) {
	now := r.client.Clock.Now()
	started, i := begin(d, rec, next, now)
	if before, again := rec.Entry(started.Log[i].Step, next.Cancel); again && before.State == Started {
		// The previous runner stopped before it could record an outcome or raise an alert.
		r.observe(ObservedInterrupted, rec, before)
		started.Log[i].Alerted = r.alert(ctx, rec, before,
			errors.New("the process that ran the step's previous attempt stopped before recording its outcome"))
	}

	started.Until = now.Add(r.config.Lease)
	rec, held, err = r.save(ctx, rec, started)
	if err != nil || !held {
		return rec, held, false, err
	}

	e := rec.Log[i]
	r.observe(ObservedCalled, rec, e)
	result, callErr := r.call(ctx, d.Steps[next.Step], rec, e)

	now = r.client.Clock.Now()
	ended, definite := conclude(rec, i, result, callErr, now)
	r.observeEnd(ended, i)
	ended.NextAt, ended.Until = now, now.Add(r.config.Lease)
	if !definite {
		ended.Log[i].Alerted = r.alert(ctx, ended, ended.Log[i], callErr)
		if Next(d, ended, now).Command != Compensate {
			ended.NextAt, ended.Until = now.Add(r.wait(ended.Log[i].Attempts, callErr)), time.Time{}
		}
	}

	after, held, err = r.save(ctx, rec, ended)
	return after, held, definite && held, err
}

// call invokes the step's action or compensation once, as the log entry e specifies. A panic is
// returned as an error with an unknown outcome. runtime.Goexit is not intercepted and leaves the
// entry STARTED.
func (r *Runner) call(ctx context.Context, s Step, rec Record, e Entry) (result []byte, err error) {
	clone := rec.Clone() // the call may modify its arguments
	c := Call{
		Key:         retrytype.KeyCompact.Derive(rec.Installation.Name(e.Key)),
		OriginalKey: retrytype.KeyCompact.Derive(rec.Installation.Name(s.ActionKey(rec.ID))),
		SagaID:      rec.ID,
		Saga:        rec.Name,
		Step:        s.Name,
		Cancel:      e.Cancel,
		Input:       clone.Input,
		Attempt:     e.Attempts,
		StartedAt:   e.StartedAt,
		log:         clone.Log,
	}

	ctx, cancel := r.client.Clock.WithTimeout(ctx, r.config.CallTimeout)
	defer cancel()
	defer func() {
		if value := recover(); value != nil {
			r.observe(ObservedPanicked, rec, e)
			result, err = nil, &retrytype.Error{
				Code:    retrytype.CodeUnknown,
				Message: "saga: unknown outcome",
				Err:     &Panic{Value: value, Stack: debug.Stack()},
			}
		}
	}()

	if e.Cancel {
		return s.Cancel(ctx, c)
	}
	return s.Action(ctx, c)
}

func (r *Runner) observeEnd(rec Record, i int) {
	e := rec.Log[i]
	events := map[EntryState]string{
		Done:     ObservedDone,
		Rejected: ObservedRejected,
		NotDone:  ObservedNotDone,
		Unknown:  ObservedUnknown,
	}
	r.observe(events[e.State], rec, e)
	if e.ResultDropped {
		r.observe(ObservedDropped, rec, e)
	}
}

// alert calls Config.Alert if the action or compensation in the log entry e has been attempted
// often enough to need an alert. It returns the attempt count at the latest alert, to be stored in
// Entry.Alerted.
func (r *Runner) alert(ctx context.Context, rec Record, e Entry, cause error) int {
	if !alertDue(e, r.config.AlertAfter) {
		return e.Alerted
	}
	r.config.Alert(ctx, Alarm{Saga: rec, Entry: e, Cause: cause})
	return e.Attempts
}

// wait returns the jittered delay before the next attempt of a call. It honors the error's
// RetryAfter up to MaxBackoff.
func (r *Runner) wait(attempts int, err error) time.Duration {
	policy := backoff.Doubling{Min: r.config.MinBackoff, Max: r.config.MaxBackoff}
	wait := policy.Drawn(attempts, r.client.Rand)
	var e *retrytype.Error
	if errors.As(err, &e) {
		wait = max(wait, min(e.RetryAfter, r.config.MaxBackoff))
	}
	return wait
}
