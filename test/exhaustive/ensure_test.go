package exhaustive

// This file lets Ensure wait. It and its poller run as coroutines, so only one thing runs at a time.

import (
	"context"
	"iter"
	"slices"
	"time"
)

const (
	pollTick = 100 * time.Millisecond
	maxTicks = 20 // Ensure reads its record at least every 1.6 seconds
)

// A coroutine is a goroutine of a process that runs only when the world resumes it.
type coroutine struct {
	p      *process
	resume func() (context.Context, bool)
	yield  func(context.Context) bool
	until  context.Context // what it waits for

	hangUp context.CancelFunc // set if it is a client's request
}

// spawn runs f in c until it returns or waits.
func (w *world) spawn(c *coroutine, f func()) {
	c.resume, _ = iter.Pull(func(yield func(context.Context) bool) { // [world.stopWaiting] lets it return
		c.yield = yield
		f()
	})
	w.switchTo(c)
}

func (w *world) switchTo(c *coroutine) {
	outer := w.running
	w.running = c
	until, waits := c.resume()
	w.running = outer

	if waits {
		c.until = until
		w.waiting = append(w.waiting, c)
	}
}

// wake resumes each coroutine whose wait is over, unless its process is frozen.
func (w *world) wake() {
	for {
		i := slices.IndexFunc(w.waiting, func(c *coroutine) bool { return !c.p.frozen && c.until.Err() != nil })
		if i < 0 {
			return
		}
		c := w.waiting[i]
		w.waiting = slices.Delete(w.waiting, i, i+1)
		w.switchTo(c)
	}
}

// ensure calls Ensure in p. If another request is waiting already, this one times out instead of waiting too.
func (w *world) ensure(p *process) {
	ctx, cancel := context.WithCancel(context.Background())
	duplicate := w.waiter() != nil
	failovers := w.had[failover]

	w.spawn(&coroutine{p: p, hangUp: cancel}, func() {
		defer cancel()
		reply, err := p.op.Ensure(ctx, scope, "ann")
		p.touched = true
		if !p.dead {
			w.noteAnswer(reply, err, w.had[failover] > failovers)
		}
	})
	if duplicate {
		cancel()
		w.wake()
	}
}

// withoutThoseOfStart removes from menu each last fault that the same setting tries through Start. Ensure
// stores the same record, and then only reads it, unless a failover erases that.
func (w *world) withoutThoseOfStart(menu []fault) []fault {
	if w.setting.entry != viaEnsure || !w.addsLast || w.unlikeStart || w.running != nil {
		return menu
	}

	failovers := w.failovers()
	return slices.DeleteFunc(menu, func(f fault) bool { return len(failovers) == 0 || f != failovers[len(failovers)-1] })
}

// waiter returns the request that is waiting in Ensure, or nil.
func (w *world) waiter() *coroutine {
	for _, c := range w.waiting {
		if c.hangUp != nil && !c.p.dead {
			return c
		}
	}
	return nil
}

// owesAnswer reports whether a request is waiting for a record that has ended or gone, and can notice that.
func (w *world) owesAnswer() bool {
	c := w.waiter()
	if c == nil || c.p.frozen || w.unanswered {
		return false
	}
	state := w.record().State
	return state == "" || state.Final()
}

// awaitAnswer lets time pass until the waiting request has returned, or has stored its record again.
func (w *world) awaitAnswer() {
	for range maxTicks {
		w.act(func(*process) { w.wake() })
		if !w.owesAnswer() {
			return
		}
		w.clock.Advance(pollTick)
	}
	w.unanswered = true
}

// stopWaiting ends the waiting requests of the processes that have crashed or, if all is set, of every process.
func (w *world) stopWaiting(all bool) {
	stopped := false
	for _, c := range w.waiting {
		if c.hangUp != nil && (all || c.p.dead) {
			c.hangUp()
			stopped = true
		}
	}
	if stopped {
		w.wake()
	}
}
