package saga

// The steps of one leased saga, each recorded before it is tried.
//
// It promises that a call is made only after STARTED is in the log, under the lease, with
// the key that every try of it has. It does not promise one try: the participants' keys and
// barriers make repeats harmless.
//
// A crash after STARTED, before the answer is recorded, leaves a try whose outcome is not
// known: the next runner goes on from there, with the same keys.

import (
	"context"
	"errors"
	"runtime/debug"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/backoff"
)

// advance drives a leased saga until it is final, must wait, or is another's. It
// reports whether the saga got on.
func (r *Runner) advance(ctx context.Context, rec Record) (Record, bool, error) {
	d := r.definitions[rec.Name]
	moved := false
	for rec.Owner != "" {
		now := r.config.Clock.Now()
		next := Next(d, rec, now)
		if ctx.Err() != nil && next.Command == Act { // told to stop: begin nothing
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
			rec, held, err = r.broken(ctx, rec, next, now)
		}
		moved = moved || got
		if err != nil || !held {
			return rec, moved, err
		}
	}
	return rec, moved, nil
}

// move records another state of the saga.
func (r *Runner) move(ctx context.Context, rec Record, d Decision, now time.Time) (Record, bool, error) {
	next := rec
	next.State, next.NextAt, next.Until = d.To, now, now.Add(r.config.Lease)
	if d.Command == Compensate {
		next.Reason = d.Problem
	}
	after, held, err := r.save(ctx, rec, next)
	if held {
		r.observe(map[State]string{Compensating: ObservedCompensating, Completed: ObservedCompleted, Compensated: ObservedCompensated}[d.To], after, Entry{})
	}
	return after, held, err
}

func (r *Runner) release(ctx context.Context, rec Record, nextAt time.Time) (Record, bool, error) {
	next := rec
	next.NextAt, next.Until = nextAt, time.Time{}
	return r.save(ctx, rec, next)
}

// broken tells a person and looks again later: a newer program may know the log.
func (r *Runner) broken(ctx context.Context, rec Record, d Decision, now time.Time) (Record, bool, error) {
	r.observe(ObservedIncompatible, rec, Entry{})
	r.config.Alert(ctx, Alarm{Saga: rec, Cause: errors.New(d.Problem)})
	return r.release(ctx, rec, now.Add(r.config.MaxBackoff))
}

// act records one try, makes it, and records what it told. held is false when
// another owner has the saga, before the call or after it.
func (r *Runner) act(ctx context.Context, d Definition, rec Record, next Decision) (after Record, held, definite bool, err error) {
	now := r.config.Clock.Now()
	started, i := begin(d, rec, next, now)
	if before, again := rec.Entry(started.Log[i].Step, next.Cancel); again && before.State == Started {
		// Whoever began this try ended before recording it, and told nobody.
		r.observe(ObservedInterrupted, rec, before)
		started.Log[i].Alerted = r.alert(ctx, rec, before, errors.New("the try was interrupted"))
	}
	started.Until = now.Add(r.config.Lease)
	rec, held, err = r.save(ctx, rec, started)
	if err != nil || !held {
		return rec, held, false, err
	}
	e := rec.Log[i]
	r.observe(ObservedCalled, rec, e)
	result, callErr := r.call(ctx, d.Steps[next.Step], rec, e)

	now = r.config.Clock.Now()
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

// call makes one try. A panic in it is an outcome that is not known, like an error of no
// class; a runtime.Goexit goes on, and leaves the call STARTED.
func (r *Runner) call(ctx context.Context, s Step, rec Record, e Entry) (result []byte, err error) {
	shown := rec.Clone() // the call may change what it gets
	c := Call{Key: rec.Installation.Name(e.Key), OriginalKey: rec.Installation.Name(s.ActionKey(rec.ID)), SagaID: rec.ID, Saga: rec.Name, Step: s.Name, Cancel: e.Cancel,
		Input: shown.Input, Attempt: e.Attempts, StartedAt: e.StartedAt, log: shown.Log}
	ctx, cancel := r.config.Clock.WithTimeout(ctx, r.config.CallTimeout)
	defer cancel()
	defer func() {
		if value := recover(); value != nil {
			r.observe(ObservedPanicked, rec, e)
			result, err = nil, &retryproof.Error{Code: retryproof.CodeUnknown, Message: "the call's outcome is not known", Err: &Panic{Value: value, Stack: debug.Stack()}}
		}
	}()
	if e.Cancel {
		return s.Cancel(ctx, c)
	}
	return s.Action(ctx, c)
}

func (r *Runner) observeEnd(rec Record, i int) {
	e := rec.Log[i]
	r.observe(map[EntryState]string{Done: ObservedDone, Rejected: ObservedRejected, NotDone: ObservedNotDone, Unknown: ObservedUnknown}[e.State], rec, e)
	if e.ResultDropped {
		r.observe(ObservedDropped, rec, e)
	}
}

// alert tells a person if it is time, and returns what to record of it.
func (r *Runner) alert(ctx context.Context, rec Record, e Entry, cause error) int {
	if !alertDue(e, r.config.AlertAfter) {
		return e.Alerted
	}
	r.config.Alert(ctx, Alarm{Saga: rec, Entry: e, Cause: cause})
	return e.Attempts
}

// wait is the backoff after so many tries, with jitter, and at least what the
// callee asked for, as far as that is not beyond MaxBackoff.
func (r *Runner) wait(attempts int, err error) time.Duration {
	wait := backoff.Doubling{Min: r.config.MinBackoff, Max: r.config.MaxBackoff}.Drawn(attempts, r.config.Rand)
	var e *retryproof.Error
	if errors.As(err, &e) {
		wait = max(wait, min(e.RetryAfter, r.config.MaxBackoff))
	}
	return wait
}
