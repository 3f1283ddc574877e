package sim

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/sim/topic"
)

// What stories need of a world: faults at named calls, other programs at the seams, and
// a look at what lies outside.

// ScriptedFault is one fault at one named call of one process.
type ScriptedFault struct {
	// Node is the process's name, Op the call as the trace names it: "psp charge", "queue
	// send"; or "set deadline": the clock is asked for a deadline, which is no seam call
	// and can only be paused at.
	Node, Op string
	// Nth is which of the node's calls, from 1, counted from when the fault was
	// added. Defaults to 1.
	Nth int
	// Do is one of an Injection's, or "pause-before".
	Do string
	// For is how long a pause lasts.
	For time.Duration
}

// Script adds faults.
func (w *World) Script(faults ...ScriptedFault) { w.script = append(w.script, faults...) }

// Unscript forgets the faults of a node that did not happen yet.
func (w *World) Unscript(node string) {
	w.script = slices.DeleteFunc(w.script, func(f ScriptedFault) bool { return f.Node == node })
}

// scripted counts a call and says what the script does to it, "" for nothing. A pause is
// over when it returns.
func (x *seam) scripted(op string) string {
	w := x.w
	i := slices.IndexFunc(w.script, func(f ScriptedFault) bool { return f.Node == x.p.Name && f.Op == op })
	if i < 0 {
		return ""
	}
	if w.script[i].Nth--; w.script[i].Nth > 0 {
		return ""
	}
	f := w.script[i]
	w.script = slices.Delete(w.script, i, i+1)
	if f.Do == "pause-before" {
		x.pause(f.For)
		x.p.resumeAfterPause()
	}
	return f.Do
}

// scriptedClock lets a process meet the script when it sets a deadline.
type scriptedClock struct {
	clock.Clock
	x *seam
}

func (c scriptedClock) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	c.x.scripted("set deadline")
	return c.Clock.WithTimeout(ctx, d)
}

// Through runs one call of a process through its seam: it is an event of the trace,
// and the process may die at it. kind is "store" or another kind of Options.Latency.
// do must not wait.
func Through[T any](ctx context.Context, w *World, p *Process, kind, op, about string, do func() (T, error)) (T, error) {
	return call(&seam{w, p}, ctx, kind, op, about, do)
}

// Calm makes restarts prompt and clocks right: a story's only faults are its own.
func (w *World) Calm() { w.healed = true }

// Running names the process that has the baton, "" when none has.
func (w *World) Running() string {
	if w.current == nil {
		return ""
	}
	return w.current.process.Name
}

// RunningTask identifies the task that has the baton: one request, or one step of a loop.
func (w *World) RunningTask() any { return w.current }

// KillRunning crashes the process that has the baton, in the middle of a call.
func (w *World) KillRunning(op string) {
	w.crash(w.current.process, op, "")
}

// Enter adds a process that runs some other program than payments, and what a
// node would be handed, for the naive programs that stories compare with.
func (w *World) Enter(name string) (*Process, payments.Deps) {
	p := w.NewProcess(name)
	return p, w.deps(p)
}

// LoseReplies loses the next n replies of the processor to an operation: "psp
// charge".
func (w *World) LoseReplies(op string, n int) { w.losing[op] += n }

// Core is the processor.
func (w *World) Core() *emulator.Core { return w.core }

// Phones are the push provider and the screens.
func (w *World) Phones() *pushemulator.Emulator { return w.phones }

// QueueStats is what the queues in memory hold and have seen, one for each Region.
func (w *World) QueueStats() queuememory.Stats {
	var all queuememory.Stats
	for _, at := range w.places {
		s := at.queue.Stats()
		all.Sent, all.Dropped, all.Delivered, all.Depth = all.Sent+s.Sent, all.Dropped+s.Dropped, all.Delivered+s.Delivered, all.Depth+s.Depth
	}
	return all
}

// ReadLog returns what a new reader of the log sees now, partition by partition; nothing
// without Options.Log.
func (w *World) ReadLog(level topic.Isolation) []topic.Record {
	var out []topic.Record
	for i := range w.read {
		if w.log != nil {
			seen, _ := w.log.Read(i, 0, level, w.outside.clockNow())
			out = append(out, seen...)
		}
	}
	return out
}

// Harm is the first harm that the auditor saw, nil when there was none.
func (w *World) Harm() *Violation { return w.audit.violation }
