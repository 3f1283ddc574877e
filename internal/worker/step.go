package worker

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

type runnerKey struct{}

func (r *runner) attach(ctx context.Context) context.Context {
	return context.WithValue(ctx, runnerKey{}, r)
}

// runnerOf panics unless ctx is that of a step, which [Group.Run] or [Once] has called.
func runnerOf(ctx context.Context) *runner { return ctx.Value(runnerKey{}).(*runner) }

// Go calls f concurrently, with a context that outlives the step. Its error is reported as the
// loop's. f must limit its own time, because [Once] and a shutdown wait for it.
func Go(ctx context.Context, f func(context.Context) error) {
	r := runnerOf(ctx)
	r.running.start(func() {
		growStack(0)
		err := errGoexit // unless f returns
		defer func() { r.callEnded(err) }()
		err = f(r.attach(r.calls))
	})
}

// callEnded reports the error of a function that a step has started with [Go], or the first success
// after such an error.
func (r *runner) callEnded(err error) {
	if err == nil {
		if r.callFailed.Load() {
			r.callFailed.Store(false)
			r.report(1, nil)
		}
		return
	}
	r.callFailed.Store(true)
	r.report(0, err)

	// Wake the loop, so that a step without an error can follow. A Loop.Passive loop would otherwise
	// count as failing until it next has work.
	r.Wake.Notify()
}

// Stopping reports whether a step should start no more work, because ctx has ended or a shutdown
// has begun.
func Stopping(ctx context.Context) bool {
	return ctx.Err() != nil || runnerOf(ctx).accepting.Err() != nil
}

// UntilShutdown returns a context with which a step waits for new work. It has the values of ctx, and
// ends as soon as a shutdown begins.
func UntilShutdown(ctx context.Context) context.Context {
	accepting := runnerOf(ctx).accepting
	return core.WithValuesOf(accepting, accepting, ctx)
}

// The values of [MaxWait]. A loop waits long, because it has nothing else to do and long polls cost a
// broker less. [Once] waits briefly, because its caller has other steps to call.
const (
	longWait  = 10 * time.Second
	shortWait = 250 * time.Millisecond
)

// MaxWait returns how long a step may wait for new work.
func MaxWait(ctx context.Context) time.Duration { return runnerOf(ctx).maxWait }

// Help starts one more concurrent step, up to Loop.Concurrency, for a step that has left work behind.
func Help(ctx context.Context) { runnerOf(ctx).startHelper() }

// HelpWhileSlow keeps one slow item from delaying the others. At each interval until stop is called,
// one more concurrent step starts, up to Loop.Concurrency.
func HelpWhileSlow(ctx context.Context, interval time.Duration) (stop func()) {
	return Repeat(ctx, runnerOf(ctx).config.Clock, interval, Help)
}

// Substitute keeps a slow step from holding up its loop. Once delay has passed, another copy of the
// loop runs until stop is called.
func Substitute(ctx context.Context, delay time.Duration) (stop func()) {
	r := runnerOf(ctx)
	needed, stop := WithCancel(r.accepting, r.config.Clock)

	r.start(func() {
		if !WaitFor(needed, r.config.Clock, delay) {
			return
		}
		if !r.substitutes.take() {
			return
		}
		defer r.substitutes.release()

		r.run(needed)
		r.Wake.Notify() // the copy may have consumed a notification
	})
	return stop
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

	// fits is how many items take target at the last batch's speed. The divisor is at least 1 ns.
	fits := time.Duration(n) * target / cmp.Or(max(elapsed, 0), 1)
	return int(max(1, min(int64(size), int64(fits))))
}

// Loops reports whether a loop that can be woken has called the step, so that another call will follow.
// It is false under [Once].
func Loops(ctx context.Context) bool {
	r, _ := ctx.Value(runnerKey{}).(*runner)
	return r != nil && r.Wake != nil
}

// growStack gives a new goroutine the stack that an attempt needs. The runtime would otherwise copy the
// stack several times on the way down, each time with more frames on it.
//
//go:noinline
func growStack(i int) byte {
	var frame [10 << 10]byte
	return frame[i]
}
