package sim

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
)

// seam is where one process meets the world. Every call through it is an event of
// the trace, a place where the process may die, and a chance for the world to go
// wrong.
type seam struct {
	w *World
	p *Process
}

// Injection is one fault at one call, for the exhaustive mode.
type Injection struct {
	// Call is the number of the seam call, from 1, counted over the whole run.
	Call int
	// Do is "crash-before", "crash-after", "lose" or "refuse"; or "fail-region", which ends the
	// whole home Region before the call.
	Do string
}

// The errors that a faulty world gives.
func refused(op string) error {
	return &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeUnavailable, Message: op + ": refused"}
}

func noAnswer(op string) error {
	return &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown, Message: op + ": no answer"}
}

func conflict(op string) error {
	return &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeConflict, Message: op + ": a lock is held"}
}

// fate is what the world does to one call.
type fate struct {
	refuse, conflict, lose  bool
	crashBefore, crashAfter bool
	// late is when the effect comes of a call that was not answered; locks says that it
	// holds its record until then.
	late, slow, pause time.Duration
	locks             bool
}

// fate draws what happens to the next call. kind is "store", "queue", "push", …;
// only stores know conflicts and late commits. do is what a script wants of it, if anything.
func (w *World) fate(kind, do string) fate {
	w.calls++
	if in := w.options.Inject; in.Call == w.calls {
		do = in.Do
	}
	if do == "fail-region" {
		w.FailHome()
	}
	f := fate{crashBefore: do == "crash-before", crashAfter: do == "crash-after", lose: do == "lose", refuse: do == "refuse"}
	c := &w.chaos
	switch {
	case w.chance(c.Refuse):
		f.refuse = true
	case w.chance(c.Lose):
		f.lose = true
	case kind == "store" && w.chance(c.Late):
		f.late, f.locks = w.extent(c.MaxLate), w.pick(2) == 0
	case kind == "store" && w.chance(c.Conflict):
		f.conflict = true
	}
	if w.chance(c.Slow) {
		f.slow = w.extent(c.MaxSlow)
	}
	if w.chance(c.Crash) {
		f.crashBefore = w.pick(2) == 0
		f.crashAfter = !f.crashBefore
	}
	if w.chance(c.Pause) {
		f.pause = w.extent(c.MaxPause)
	}
	return f
}

func (w *World) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rand.Int64N(int64(d) + 1))
}

// enter begins a call: the process may stand still or die before it.
func (x *seam) enter(kind, op, about string) fate {
	x.p.resumeAfterPause()
	f := x.w.fate(kind, x.scripted(op))
	if f.crashBefore {
		x.w.crash(x.p, op, about)
	}
	return f
}

// pause lets the process stand still for d.
func (x *seam) pause(d time.Duration) {
	x.w.counts.Pauses++
	x.w.note(x.p.Name, "pause", d.String(), "")
	x.p.Pause(d)
}

// do is call for what has no result.
func (x *seam) do(ctx context.Context, kind, op, about string, do func() error) error {
	_, err := call(x, ctx, kind, op, about, func() (struct{}, error) { return struct{}{}, do() })
	return err
}

// call runs one call of a process through the seam. do must not park while faults are on:
// a late effect has no task.
func call[T any](x *seam, ctx context.Context, kind, op, about string, do func() (T, error)) (T, error) {
	w, p := x.w, x.p
	var zero T
	f := x.enter(kind, op, about)
	if err := w.travel(ctx, kind, f.slow); err != nil {
		w.note(p.Name, op, "cut off", about)
		return zero, errors.Join(noAnswer(op), err)
	}
	locked := kind == "store" && w.locked[about] > 0 && writes(op)
	switch {
	case f.refuse:
		w.counts.Refusals++
		w.note(p.Name, op, "refused", about)
		return zero, refused(op)
	case f.conflict, locked:
		w.note(p.Name, op, "conflict", about)
		return zero, conflict(op)
	case f.late > 0:
		w.counts.LostCommits++
		w.note(p.Name, op, "no answer", about)
		if f.locks && writes(op) {
			w.locked[about]++
		}
		w.After(f.late, func() {
			if f.locks && writes(op) {
				w.locked[about]--
			}
			_, err := do()
			w.note(p.Name, op, "late "+how(err), about)
		})
		return zero, noAnswer(op)
	}
	v, err := do()
	w.note(p.Name, op, how(err), about)
	if f.crashAfter {
		w.crash(p, op, about)
	}
	if f.pause > 0 {
		x.pause(f.pause)
	}
	if f.lose {
		if kind == "store" {
			w.counts.LostCommits++
		} else {
			w.counts.LostReplies++
		}
		w.note(p.Name, op, "answer lost", about)
		v, err = zero, noAnswer(op)
	}
	p.resumeAfterPause()
	return v, err
}

// writes reports an operation on an effect that waits for another one's lock.
func writes(op string) bool {
	return op == "begin" || op == "adopt" || op == "release" || strings.HasPrefix(op, "settle ")
}

func how(err error) string {
	if err == nil {
		return "ok"
	}
	return retryproof.OutcomeOf(err).String()
}

// travel lets the call take its time. Under exploration every call gives the baton
// away, so that others may come between any two; in a story calls to the stores
// take no time.
func (w *World) travel(ctx context.Context, kind string, slow time.Duration) error {
	d := w.latency(kind) + slow
	if d == 0 && w.options.Jitter == 0 {
		return nil
	}
	return w.wait(waitable(ctx), d)
}

// latency draws how long one way to a kind of seam takes.
func (w *World) latency(kind string) time.Duration {
	d := w.options.Latency[kind]
	if w.options.Jitter > 0 {
		d += w.upTo(w.options.Jitter)
	}
	return d
}

// crash kills the process at this call and has it started again later.
func (w *World) crash(p *Process, op, about string) {
	w.counts.Crashes++
	w.note(p.Name, op, "crash", about)
	w.restart(p)
	p.Kill()
}
