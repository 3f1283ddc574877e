package sim

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// background is the context for calls that have reached their server. They run to completion even
// if the caller gives up.
var background = context.Background()

// link connects a simulated process to external systems. Each call over it is recorded in the trace
// and is subject to fault injection.
type link struct {
	w *World
	p *Process
}

// The faults that an [Injection] or a [ScriptedFault] can request.
const (
	CrashBefore  = "crash-before" // kill the process before the call is sent
	CrashAfter   = "crash-after"  // kill the process before it receives the response
	LoseResponse = "lose"         // execute the call, but report an unknown outcome
	Reject       = "reject"       // fail the call without executing it
	FailRegion   = "fail-region"  // take down the primary Region before the call

	// PauseBefore, CommitLate and Outage are faults that need a duration, so only a [ScriptedFault]
	// can request them. CommitLate and Outage apply to database updates.
	PauseBefore = "pause-before" // suspend the process before the call
	CommitLate  = "commit-late"  // report an unknown outcome, hold the row locks and commit later
	Outage      = "outage"       // commit, lose the response, then fail the process's database calls
)

// Injection is one fault to inject at one call of a simulation. [Exhaust] uses it to inject a fault
// at every call in turn.
type Injection struct {
	// Call selects the call that gets the fault. Calls to external systems are numbered from 1
	// across all processes.
	Call int
	// Do is the kind of fault to inject, such as [CrashBefore].
	Do string
}

// callFaults holds the faults chosen for one call to an external system.
type callFaults struct {
	reject, lose            bool
	crashBefore, crashAfter bool
	slow, pause             time.Duration

	// These faults apply only to database calls. conflict causes a lock conflict, late is how long
	// the commit is delayed, lateMode is how it behaves meanwhile, and outage is how long the
	// database stays unavailable.
	conflict     bool
	late, outage time.Duration
	lateMode     lateMode
}

// drawFaults chooses the faults for the next call, by combining the scripted fault, Options.Inject
// and the random faults of Options.Chaos.
func (w *World) drawFaults(kind string, script ScriptedFault) callFaults {
	w.calls++
	if inject := w.options.Inject; inject.Call == w.calls {
		script.Do = inject.Do
	}

	var f callFaults
	switch script.Do {
	case CrashBefore:
		f.crashBefore = true
	case CrashAfter:
		f.crashAfter = true
	case LoseResponse:
		f.lose = true
	case Reject:
		f.reject = true
	case CommitLate:
		f.late = script.For
	case Outage:
		f.lose, f.outage = true, script.For
	case FailRegion:
		w.FailHome()
	}

	if w.faulty {
		w.addRandomFaults(&f, kind == "store")
	}
	return f
}

// addRandomFaults adds to f the faults that Options.Chaos chooses for one call. Late commits, lock
// conflicts and outages apply only if it is a database call.
func (w *World) addRandomFaults(f *callFaults, database bool) {
	c := &w.chaos
	switch {
	case w.chance(c.Reject):
		f.reject = true
	case w.chance(c.Lose):
		f.lose = true
	case database && w.chance(c.Late):
		f.late, f.lateMode = w.extent(c.MaxLate), pick(w, lateLocked, lateConditional, lateQueued)
	case database && w.chance(c.Conflict):
		f.conflict = true
	}

	if database && (f.lose || f.late > 0) && w.chance(c.Outage) {
		f.outage = w.extent(c.MaxOutage)
	}
	if w.chance(c.Slow) {
		f.slow = w.extent(c.MaxSlow)
	}
	if w.chance(c.Crash) {
		f.crashBefore = pick(w, true, false)
		f.crashAfter = !f.crashBefore
	}
	if w.chance(c.Pause) {
		f.pause = w.extent(c.MaxPause)
	}
}

// upTo returns a random duration in [0, d].
func (w *World) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rand.Int64N(int64(d) + 1))
}

// remoteCall is a call to an external system that is in progress, with the faults chosen for it.
// op and subject label it in the trace.
type remoteCall struct {
	*link
	callFaults
	op, subject string
}

// enter begins a call. It applies the faults that come before the request is sent: a pause or a
// crash.
func (x *link) enter(kind, op, subject string) *remoteCall {
	x.p.resumeAfterPause()
	c := &remoteCall{x, x.w.drawFaults(kind, x.scripted(op)), op, subject}
	if c.crashBefore {
		x.w.crash(x.p, op, subject)
	}
	return c
}

// request simulates a call's trip to the server, with its latency and faults. If it returns an
// error, the request did not arrive and the call must not be executed.
func (x *link) request(ctx context.Context, kind, op, subject string) (*remoteCall, error) {
	w := x.w
	c := x.enter(kind, op, subject)

	// With jitter, every call yields, so other tasks can run between any two calls.
	if d := w.latency(kind) + c.slow; d > 0 || w.options.Jitter > 0 {
		if err := w.wait(waitable(ctx), d); err != nil {
			return c, errors.Join(c.unknown(OutcomeTimedOut), err)
		}
	}

	if c.reject {
		return c, c.rejected()
	}
	return c, nil
}

func (c *remoteCall) record(outcome string) { c.w.record(c.p.Name, c.op, outcome, c.subject) }

// rejected records that the call failed without taking effect, and returns the caller's error.
func (c *remoteCall) rejected() error {
	c.w.counts.Rejections++
	c.record(OutcomeRejected)
	return retrytype.Reject(retrytype.CodeUnavailable, c.op+": connection refused", nil)
}

// unknown records why the caller gets no response, and returns an error with an unknown outcome.
func (c *remoteCall) unknown(why string) error {
	c.record(why)
	return &retrytype.Error{Outcome: retrytype.Unknown, Code: retrytype.CodeUnknown, Message: c.op + ": no response"}
}

// respond simulates the response's trip back from the server, for a call whose result was err. It
// returns the error that the caller sees, which has an unknown outcome if the response is lost.
func (c *remoteCall) respond(err error) error {
	c.record(outcomeOf(err))
	if c.crashAfter {
		c.w.crash(c.p, c.op, c.subject)
	}
	if c.pause > 0 {
		c.w.pause(c.p, c.pause)
	}
	if c.lose {
		err = c.unknown(OutcomeResponseLost)
	}

	c.p.resumeAfterPause()
	return err
}

// pause suspends process p for d.
func (w *World) pause(p *Process, d time.Duration) {
	w.counts.Pauses++
	w.record(p.Name, OpPause, d.String(), "")
	p.pause(d)
}

// do simulates one call to an external system, with latency and faults. execute is the server's
// work, and must not block.
func (x *link) do(ctx context.Context, kind, op, subject string, execute func() error) error {
	c, err := x.request(ctx, kind, op, subject)
	if err != nil {
		return err
	}
	if c.lose {
		x.w.counts.LostReplies++
	}
	return c.respond(execute())
}

// Call runs do as a call from process p to an external system, with tracing and fault injection.
// kind, such as "psp", selects the latency in Options.Latency. op and subject label the call in the
// trace. The function do must not block.
func Call[T any](ctx context.Context, w *World, p *Process, kind, op, subject string, do func() (T, error)) (T, error) {
	var result, zero T
	x := &link{w, p}
	err := x.do(ctx, kind, op, subject, func() (err error) {
		result, err = do()
		return err
	})
	if err != nil {
		return zero, err
	}
	return result, nil
}

// outcomeOf describes a call's result for the trace.
func outcomeOf(err error) string {
	switch {
	case err == nil:
		return OutcomeOK
	case retrytype.CodeOf(err) == retrytype.CodeConflict:
		return OutcomeConflict
	}
	return retrytype.OutcomeOf(err).String()
}

// latency returns the one-way latency for a kind of call, such as "store" or "psp", including
// random jitter.
func (w *World) latency(kind string) time.Duration {
	d := w.options.Latency[kind]
	if w.options.Jitter > 0 {
		d += w.upTo(w.options.Jitter)
	}
	return d
}

// crash kills the process and schedules its restart.
func (w *World) crash(p *Process, op, subject string) {
	w.counts.Crashes++
	w.record(p.Name, op, OutcomeCrash, subject)
	w.restart(p)
	p.Kill()
}
