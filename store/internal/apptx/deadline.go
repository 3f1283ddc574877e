package apptx

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// grace is how long a transaction's function has to return after its context has ended. One that
// watches the context needs far less, and keeps its connection for an ordinary rollback.
const grace = 100 * time.Millisecond

// Watch calls evict on another goroutine if ctx ends and stop is not called soon afterwards. stop waits
// for a running evict, and reports whether evict was called.
//
// Drivers use Watch to take the connection away from a transaction whose function ignores its context.
// That function may be blocked waiting for the very connection that its transaction holds.
func Watch(ctx context.Context, evict func()) (stop func() (evicted bool)) {
	stopped, result := make(chan struct{}), make(chan bool)
	cancel := context.AfterFunc(ctx, func() {
		select {
		case <-stopped:
			result <- false
		case <-time.After(grace):
			evict()
			result <- true
		}
	})

	return func() bool {
		close(stopped)
		// cancel returns false if the callback has started. It then sends exactly one result.
		return !cancel() && <-result
	}
}

// evict rolls back the transaction, whose context has ended, and calls release to give up its
// connection. Nothing uses the connection afterwards.
func (t *transaction) evict(release func()) {
	t.mutex <- struct{}{} // lock
	defer t.unlock()

	// Given an error, finish rolls back. Run reports the result once the application's function
	// returns.
	t.evicted = t.finish(store.Unavailable(context.Cause(t.ctx)))
	t.scopes = nil // Later calls on the transaction fail with ErrClosed.
	release()
}

// bound returns a context that ends with ctx or with the transaction's own context, so that a
// statement cannot keep the connection past the deadline.
func (t *transaction) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Done() == t.ctx.Done() {
		return ctx, func() {}
	}

	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(t.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}
