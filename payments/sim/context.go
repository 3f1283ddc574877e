package sim

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// simContext is a context with a deadline in virtual time. The scheduler finds it through Value,
// even if standard contexts wrap it, and so needs no goroutine to wake a waiting task when the
// deadline passes.
type simContext struct {
	// Context is the parent context. A parent from the standard context package can be canceled
	// without the scheduler being notified.
	context.Context
	above    *simContext
	deadline time.Time
	// at is the deadline on the scheduler's virtual clock. Most contexts are canceled well before
	// their deadline, so a timer is set only when a task might wait until the deadline.
	at      time.Duration
	timer   *timer
	s       *Scheduler
	waiting []waiter
	over    bool
	why     error
	// standard is a context from context.WithCancelCause that ends when this one does, so that
	// package context can derive children from it. It is created on first use.
	standard context.Context
	stop     context.CancelCauseFunc
}

// waiter is a child context or a blocked task to notify when a context ends.
type waiter struct {
	child *simContext
	task  *task
}

type contextKey struct{}

// Value returns c itself for contextKey, which is how the scheduler finds the nearest simContext.
// Other keys are looked up in the parent.
func (c *simContext) Value(key any) any {
	if key == (contextKey{}) {
		return c
	}

	// context.Cause calls Value to find the nearest cancelable context. It must find c's own standard
	// context. If it reached the parent, it would report the parent's cause instead of c's.
	if c.isOver() || c.standard != nil {
		return c.std().Value(key)
	}
	return c.Context.Value(key)
}

// Deadline returns the deadline on the clock of the process that set it.
func (c *simContext) Deadline() (time.Time, bool) { return c.deadline, true }

// Done returns a channel that is closed when c ends, which package context needs for derived
// contexts. Simulated tasks do not block on it; they register a waiter instead.
func (c *simContext) Done() <-chan struct{} { return c.std().Done() }

// std returns a standard context that ends when c does, and creates it on first use. Its Done
// channel has to close on time, so std also starts the timer for c's deadline.
func (c *simContext) std() context.Context {
	if c.standard == nil {
		c.standard, c.stop = context.WithCancelCause(c.Context)
		if c.isOver() {
			c.stop(c.why)
		} else {
			c.arm()
		}
	}
	return c.standard
}

// Err returns DeadlineExceeded once the virtual deadline has passed.
func (c *simContext) Err() error {
	switch {
	case !c.isOver():
		return c.Context.Err()
	case errors.Is(c.why, context.DeadlineExceeded):
		return context.DeadlineExceeded
	}
	return context.Canceled
}

func (c *simContext) cause() error {
	if c.isOver() {
		return c.why
	}
	return context.Cause(c.Context)
}

// isOver reports whether the context has ended, ending it first if its deadline has passed.
func (c *simContext) isOver() bool {
	if !c.over && c.s.now >= c.at {
		c.end(context.DeadlineExceeded)
	}
	return c.over
}

// arm sets a scheduler timer that cancels c at its deadline.
func (c *simContext) arm() {
	if c.timer == nil && !c.over {
		c.timer = c.s.at(c.at, nil, func() { c.end(context.DeadlineExceeded) })
	}
}

// armUntil starts the deadline timers of c and its ancestors before a task waits until the time
// wake. It skips deadlines that are later than wake.
func (c *simContext) armUntil(wake time.Duration) {
	for ; c != nil; c = c.above {
		if c.at <= wake {
			c.arm()
		}
	}
}

// leave removes w from the tasks and child contexts that are notified when c ends.
func (c *simContext) leave(w waiter) { c.waiting = remove(c.waiting, w) }

// end cancels c with the given cause, unless it has already ended. It also ends c's child contexts
// and wakes the tasks that wait on it.
func (c *simContext) end(cause error) {
	if c.over {
		return
	}
	if c.Context.Err() != nil { // the parent ended first
		cause = context.Cause(c.Context)
	}
	c.over, c.why = true, cause
	c.s.drop(c.timer)
	if c.above != nil {
		c.above.leave(waiter{child: c})
	}
	if c.stop != nil {
		c.stop(cause)
	}

	waiters := c.waiting
	c.waiting = nil
	for _, w := range waiters {
		if w.child != nil {
			w.child.end(cause)
		} else {
			c.s.wakeEarly(w.task, cause)
		}
	}
}

// processClock implements clock.Clock for a simulated process, whose clock may be offset from true
// time and may drift.
type processClock struct{ p *Process }

// Clock returns the process's virtual clock.
func (p *Process) Clock() clock.Clock { return processClock{p} }

func (c processClock) Now() time.Time { return c.p.clockNow() }

// forever outlasts any simulation, and can be added to a virtual time without overflow.
const forever = 100 * 365 * 24 * time.Hour

// real converts a duration on the process's clock to one on the scheduler's clock, which does not
// drift.
func (c processClock) real(d time.Duration) time.Duration {
	return time.Duration(float64(min(d, forever)) / (1 + c.p.drift))
}

// Sleep blocks the current task for d on the process's clock, or until ctx ends. It does not return
// while the process is paused, and unwinds the task if the process is killed.
func (c processClock) Sleep(ctx context.Context, d time.Duration) error {
	c.p.unwindIfDead()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	err := c.p.scheduler.wait(waitable(ctx), c.real(d))
	c.p.resumeAfterPause()
	return err
}

// Go starts f as another task of the process. The seed decides when it runs among the tasks that
// are ready.
func (c processClock) Go(f func()) {
	s := c.p.scheduler
	c.p.unwindIfDead()

	child := s.start(c.p, 0, func() {
		c.p.resumeAfterPause()
		f()
	})
	if s.current != nil {
		child.root = s.current.root
	}
}

func (c processClock) Wait(ctx context.Context) { _ = c.Sleep(ctx, forever) }

// waitable returns the nearest simContext that can cancel ctx, or nil.
func waitable(ctx context.Context) *simContext {
	c, _ := ctx.Value(contextKey{}).(*simContext)
	if _, bounded := ctx.Deadline(); bounded || c == nil {
		return c
	}

	// ctx has no deadline, although it derives from c and every simContext has one. If ctx has no Done
	// channel either, context.WithoutCancel has detached it from c. Otherwise a wrapper only hides the
	// deadline, and c can still cancel ctx.
	if ctx.Done() == nil {
		return nil
	}
	return c
}

// WithTimeout returns a context that ends after d in virtual time. It registers with the nearest
// simulated ancestor, if any, so that it also ends when that ancestor does.
func (c processClock) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	deadline := c.p.clockNow().Add(d)
	if above, ok := ctx.Deadline(); ok && above.Before(deadline) {
		deadline = above
	}
	s := c.p.scheduler
	child := &simContext{Context: ctx, s: s, deadline: deadline, at: s.now + max(c.real(d), 0)}
	if above := waitable(ctx); above != nil && ctx.Err() == nil {
		child.above = above
		above.waiting = append(above.waiting, waiter{child: child})
	}
	return child, func() { child.end(context.Canceled) }
}
