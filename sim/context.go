package sim

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// simContext is a context whose deadline is virtual. It is found again through
// Value, below any number of standard contexts, so that a parked task can be woken
// in the scheduler's order and without a goroutine.
type simContext struct {
	// Context is the parent. A standard one may end by itself.
	context.Context
	above    *simContext
	deadline time.Time
	// at is the deadline in true time. A timer is set only when somebody may wait
	// beyond it: most contexts are over long before.
	at      time.Duration
	timer   *timer
	s       *Scheduler
	waiting []waiter
	over    bool
	why     error
	// standard is what standard children attach to, made when the first one asks.
	standard context.Context
	stop     context.CancelCauseFunc
}

// waiter is who is told of the end of a context: a child, or a parked task.
type waiter struct {
	child *simContext
	task  *task
}

type contextKey struct{}

// Value finds the context itself.
func (c *simContext) Value(key any) any {
	if key == (contextKey{}) {
		return c
	}
	if c.isOver() || c.standard != nil { // context.Cause asks this way, and must not find a parent's
		return c.std().Value(key)
	}
	return c.Context.Value(key)
}

// Deadline is in the clock of the process that set it.
func (c *simContext) Deadline() (time.Time, bool) { return c.deadline, true }

// Done is for standard children; whoever waits in the simulator is a waiter.
func (c *simContext) Done() <-chan struct{} { return c.std().Done() }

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

// Err is the cause: a virtual deadline is DeadlineExceeded.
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

// isOver reports whether the context has ended, which it may find out now.
func (c *simContext) isOver() bool {
	if !c.over && c.s.now >= c.at {
		c.end(context.DeadlineExceeded)
	}
	return c.over
}

// arm lets the context end by itself at its deadline.
func (c *simContext) arm() {
	if c.timer == nil && !c.over {
		c.timer = c.s.at(c.at, nil, func() { c.end(context.DeadlineExceeded) })
	}
}

// armUntil arms what ends within a wait.
func (c *simContext) armUntil(wake time.Duration) {
	for ; c != nil; c = c.above {
		if c.at <= wake {
			c.arm()
		}
	}
}

// leave cancels a waiter's notification.
func (c *simContext) leave(w waiter) { c.waiting = remove(c.waiting, w) }

func (c *simContext) end(cause error) {
	if c.over {
		return
	}
	if c.Context.Err() != nil { // the parent was faster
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
	told := c.waiting
	c.waiting = nil
	for _, w := range told {
		if w.child != nil {
			w.child.end(cause)
		} else {
			c.s.wakeEarly(w.task, cause)
		}
	}
}

// processClock is the clock.Clock that a process is handed.
type processClock struct{ p *Process }

// Clock is the process's clock.
func (p *Process) Clock() clock.Clock { return processClock{p} }

func (c processClock) Now() time.Time { return c.p.clockNow() }

// real is how much true time passes while the process's clock counts d.
func (c processClock) real(d time.Duration) time.Duration {
	return time.Duration(float64(d) / (1 + c.p.drift))
}

func (c processClock) Sleep(ctx context.Context, d time.Duration) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	err := c.p.scheduler.wait(waitable(ctx), c.real(d))
	c.p.resumeAfterPause()
	return err
}

// waitable is the nearest context of the simulator, nil when there is none or when it
// cannot end this one: context.WithoutCancel hides deadlines, and every one of ours has one.
func waitable(ctx context.Context) *simContext {
	if _, bounded := ctx.Deadline(); !bounded {
		return nil
	}
	c, _ := ctx.Value(contextKey{}).(*simContext)
	return c
}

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
