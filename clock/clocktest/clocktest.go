// Package clocktest provides a manual clock for tests.
//
// The API is stable.
package clocktest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Clock is a clock.Clock whose time moves only in Advance and Sleep. Both return immediately, after
// firing the timeouts that fall due. It is safe for concurrent use.
type Clock struct {
	mu     sync.Mutex
	now    time.Time
	timers []*timer // pending timeouts, in order of creation
}

var _ clock.Clock = (*Clock)(nil)

type timer struct {
	at   time.Time
	stop context.CancelCauseFunc
}

// New returns a clock set to start.
func New(start time.Time) *Clock {
	return &Clock{now: start.UTC().Truncate(clock.Precision)}
}

// Now returns the clock's current virtual time.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

// Advance moves the time forward by d and fires the timeouts that fall due, earliest first.
func (c *Clock) Advance(d time.Duration) {
	_ = c.Sleep(context.Background(), d)
}

// Sleep moves the time forward by d without blocking, like Advance. If ctx ends during that
// interval, the clock stops at that moment and Sleep returns context.Cause(ctx).
func (c *Clock) Sleep(ctx context.Context, d time.Duration) error {
	target := c.Now().Add(d)
	for ctx.Err() == nil {
		t := c.step(target)
		if t == nil {
			return nil
		}
		t.stop(context.DeadlineExceeded)
	}
	return context.Cause(ctx)
}

// step moves the clock to the earliest timer that is due at or before target, and removes and
// returns that timer. If there is none, it moves the clock to target and returns nil.
func (c *Clock) step(target time.Time) *timer {
	c.mu.Lock()
	defer c.mu.Unlock()
	first := -1
	for i, t := range c.timers {
		if !t.at.After(target) && (first < 0 || t.at.Before(c.timers[first].at)) {
			first = i
		}
	}
	if first < 0 {
		if target.After(c.now) {
			c.now = target
		}
		return nil
	}
	t := c.timers[first]
	c.drop(t)
	if t.at.After(c.now) {
		c.now = t.at
	}
	return t
}

func (c *Clock) drop(t *timer) {
	c.timers = slices.DeleteFunc(c.timers, func(have *timer) bool { return have == t })
}

// WithTimeout returns a copy of ctx that ends when the virtual time has advanced by d.
func (c *Clock) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	inner, stop := context.WithCancelCause(ctx)
	t := &timer{stop: stop}
	c.mu.Lock()
	t.at = c.now.Add(d)
	c.timers = append(c.timers, t)
	c.mu.Unlock()
	if d <= 0 {
		stop(context.DeadlineExceeded)
	}
	out := &deadline{Context: inner, at: t.at}
	if outer, ok := ctx.Deadline(); ok && outer.Before(out.at) {
		out.at = outer
	}
	return out, func() {
		c.mu.Lock()
		c.drop(t)
		c.mu.Unlock()
		stop(context.Canceled)
	}
}

// Go calls f in a new goroutine.
func (c *Clock) Go(f func()) { go f() }

// Wait blocks until ctx ends. It does not move the time.
func (c *Clock) Wait(ctx context.Context) { <-ctx.Done() }

// deadline is a context whose Deadline and Err methods report a timeout in the virtual time of a
// [Clock], not in real time.
type deadline struct {
	context.Context
	at time.Time
}

func (d *deadline) Deadline() (time.Time, bool) { return d.at, true }

// Err returns context.DeadlineExceeded after a virtual timeout. The timeout is implemented as a
// cancellation with that cause, so the embedded context would report context.Canceled.
func (d *deadline) Err() error {
	err := d.Context.Err()
	if err != nil && errors.Is(context.Cause(d.Context), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}
