package saga

// This file executes the steps of a leased saga. Each attempt is logged as STARTED, under the
// lease, before the call is made. After a crash, the next runner retries with the same key;
// participants deduplicate by key or barrier.

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// advance runs a leased saga until it is final, must wait, or loses its lease. It reports whether
// the saga made progress.
func (r *Runner) advance(ctx context.Context, row *sagaRow) (Record, bool, error) {
	if _, err := row.record(); err != nil {
		return row.Record, false, err
	}

	rec, d, moved := row.Record, r.definitions[row.Name], false
	rec.NextAt = r.client.Clock.Now() // it was due, or an operator has made it so
	for rec.Owner != "" {
		now := r.client.Clock.Now()
		next := Next(d, rec, now)
		if next.Command == Act && r.client.Tasks.Stopping(ctx) {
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
			rec, held, err = r.release(ctx, rec, next.Until, nil)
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
	next.State, next.NextAt = d.To, now
	if d.Command == Compensate {
		next.Reason = d.Problem
	}

	after, held, err := r.save(ctx, rec, next, nil)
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

func (r *Runner) release(ctx context.Context, rec Record, nextAt time.Time, cause error) (Record, bool, error) {
	next := rec
	next.NextAt, next.Owner = nextAt, ""
	return r.save(ctx, rec, next, cause)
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
	return r.release(ctx, rec, now.Add(r.config.MaxBackoff), errors.New(d.Problem))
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

	rec, held, err = r.save(ctx, rec, started, nil)
	if err != nil || !held {
		return rec, held, false, err
	}

	e := rec.Log[i]
	r.observe(ObservedCalled, rec, e)
	result, callErr := r.call(ctx, d.Steps[next.Step], rec, e)

	now = r.client.Clock.Now()
	ended, definite := conclude(rec, i, result, callErr, now)
	r.observeEnd(ended, i)
	ended.NextAt = now
	if !definite {
		ended.Log[i].Alerted = r.alert(ctx, ended, ended.Log[i], callErr)
		if Next(d, ended, now).Command != Compensate {
			wait := r.queues[rec.Name].Backoff.Drawn(ended.Log[i].Attempts, r.client.Rand)
			ended.NextAt, ended.Owner = now.Add(max(wait, min(scheduler.RetryAfter(callErr), r.config.MaxBackoff))), ""
		}
	}

	after, held, err = r.save(ctx, rec, ended, callErr)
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

	ctx, cancel := r.client.Clock.WithTimeout(core.WithValuesOf(ctx), r.config.CallTimeout)
	defer cancel()
	defer func() {
		if value := recover(); value != nil {
			r.observe(ObservedPanicked, rec, e)
			err = &retrytype.Error{Code: retrytype.CodeUnknown, Message: "saga: the call panicked: " + clip.Panic(value)}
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
