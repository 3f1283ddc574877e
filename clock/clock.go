// Package clock abstracts time. The library reads it only through a [Clock], so that tests and
// simulations can run the same code in virtual time.
//
// The API is stable.
package clock

import (
	"context"
	"time"
)

// Precision is the resolution of stored times. Every store truncates to it, so that deadlines
// compare equally on all of them.
const Precision = time.Microsecond

// Clock provides the current time, sleeps and timeouts, and starts concurrent work.
type Clock interface {
	// Now is the current time in UTC, truncated to Precision.
	Now() time.Time

	// Sleep waits for d. If ctx ends first, it returns context.Cause(ctx).
	Sleep(ctx context.Context, d time.Duration) error

	// WithTimeout is like context.WithTimeout, but measures d on this clock. Use context.Cause to
	// detect the timeout: with a virtual clock, the context's Err may report a cancellation
	// instead.
	WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc)

	// Go calls f concurrently, like a go statement. A simulator decides when it runs.
	Go(f func())

	// Wait blocks until ctx ends. Unlike Sleep, it never moves a manual clock. ctx must come from
	// WithTimeout, because a simulator sees no other cancellation.
	Wait(ctx context.Context)
}

// System returns the machine's clock.
func System() Clock { return system{} }

type system struct{}

func (system) Now() time.Time { return time.Now().UTC().Truncate(Precision) }

func (system) Sleep(ctx context.Context, d time.Duration) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (system) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, d)
}

func (system) Go(f func()) { go f() }

func (system) Wait(ctx context.Context) { <-ctx.Done() }

// AfterFunc lets the library set a timer without a goroutine that waits for it.
func (system) AfterFunc(d time.Duration, f func()) (stop func() bool) {
	return time.AfterFunc(d, f).Stop
}
