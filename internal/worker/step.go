package worker

// The functions in this file give concurrency to a step that Run called. A step that is called
// directly, as in a test or a serverless function, runs sequentially on its caller's goroutine.

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"
)

type runnerKey struct{}

func runnerOf(ctx context.Context) *runner {
	c, _ := ctx.Value(runnerKey{}).(*runner)
	return c
}

// Running reports whether ctx belongs to a Loop.Step call made by [Run], rather than to a direct
// call.
func Running(ctx context.Context) bool { return runnerOf(ctx) != nil }

// OnShutdown calls f when the context of [Run] is canceled, so that a running Loop.Step can stop
// waiting for new work. Calling stop unregisters f.
func OnShutdown(ctx context.Context, f func()) (stop func() bool) {
	if c := runnerOf(ctx); c != nil {
		return context.AfterFunc(c.ctx, f)
	}
	return func() bool { return true }
}

// Stopping reports whether a step should start no more work, because ctx has ended or [Run] is
// shutting down.
func Stopping(ctx context.Context) bool {
	c := runnerOf(ctx)
	return ctx.Err() != nil || c != nil && c.ctx.Err() != nil
}

// Repeat calls f at the given interval in a goroutine, until stop is called. Outside [Run], it does
// nothing.
func Repeat(ctx context.Context, interval time.Duration, f func(context.Context)) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	if c := runnerOf(ctx); c != nil {
		c.running.Go(func() {
			for c.config.Clock.Sleep(ctx, interval) == nil {
				f(ctx)
			}
		})
	}
	return stop
}

// Expect calls [Signal.Expect] for the loop that runs the step, if there is one.
func Expect(ctx context.Context, d time.Duration) {
	if c := runnerOf(ctx); c != nil {
		c.Wake.Expect(d)
	}
}

// Each calls f for every item, up to limit at a time, and waits for the calls.
func Each[T any](ctx context.Context, items []T, limit int, f func(T)) {
	if len(items) < 2 || !Running(ctx) {
		for _, item := range items {
			f(item)
		}
		return
	}

	var calls sync.WaitGroup
	busy := make(chan struct{}, limit)
	for _, item := range items {
		busy <- struct{}{}
		calls.Go(func() {
			defer func() { <-busy }()
			f(item)
		})
	}
	calls.Wait()
}

// Go calls f in a goroutine, with a context that outlives the current Loop.Step call. [Run] waits
// for f on shutdown. Outside Run, Go calls f synchronously.
func Go(ctx context.Context, f func(context.Context) error) {
	if c := runnerOf(ctx); c != nil {
		c.running.Go(func() { c.logHealth(0, f(c.stepCtx)) })
	} else {
		_ = f(ctx)
	}
}

// HelpWhileSlow keeps one slow item from delaying the others: at each interval until stop is called, one
// more concurrent call of Loop.Step starts, up to Loop.Concurrency.
func HelpWhileSlow(ctx context.Context, interval time.Duration) (stop func()) {
	return Repeat(ctx, interval, func(context.Context) { runnerOf(ctx).startHelper() })
}

// maxSubstitutes limits the extra copies of a loop that may run at once to cover for its slow
// Loop.Step calls; see [Substitute].
const maxSubstitutes = 16

// Substitute lets a slow Loop.Step call, identified by ctx, avoid holding up other work. Once delay
// has passed, it runs another copy of the same loop in a goroutine, until stop is called.
func Substitute(ctx context.Context, delay time.Duration) (stop func()) {
	c := runnerOf(ctx)
	if c == nil {
		return func() {}
	}

	needed, stop := context.WithCancel(c.ctx)
	c.running.Go(func() {
		timer, cancel := c.config.Clock.WithTimeout(needed, delay)
		defer cancel()
		<-timer.Done()

		defer c.substitutes.Add(-1)
		if c.substitutes.Add(1) <= maxSubstitutes && needed.Err() == nil {
			c.run(needed)
			c.Wake.Notify() // the copy may have consumed a notification
		}
	})
	return stop
}

// The errors that [Supervise] returns for a function that does not return normally.
var (
	ErrHung   = errors.New("the callback ignored its deadline and is still running")
	ErrGoexit = errors.New("the callback called runtime.Goexit instead of returning")
)

// hangGrace is how long [Supervise] waits for a function to return after its context has ended.
const hangGrace = 2 * time.Second

// Supervise returns the result of f. If f does not return soon after ctx ends, Supervise leaves it
// running and returns [ErrHung].
func Supervise(ctx context.Context, f func() error) error {
	c := runnerOf(ctx)
	if c == nil {
		return f()
	}

	result := make(chan error, 1)
	go func() {
		err := ErrGoexit
		defer func() { result <- err }()
		err = f()
	}()

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}

	grace, cancel := c.config.Clock.WithTimeout(context.WithoutCancel(ctx), hangGrace)
	defer cancel()
	select {
	case err := <-result:
		return err
	case <-grace.Done():
		return ErrHung
	}
}

// NextBatch adapts a batch size limit so that a batch takes at most target. size is the current
// limit; the last batch had n items and took elapsed. The returned limit grows only after a full
// batch.
func NextBatch(size, n int, elapsed, target time.Duration) int {
	if n >= size {
		size *= 4
	} else if elapsed <= target {
		return size
	}
	fits := time.Duration(n) * target / cmp.Or(max(elapsed, 0), 1)
	return int(max(1, min(int64(size), int64(fits))))
}
