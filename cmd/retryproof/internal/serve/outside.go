package serve

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/worker"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// outside holds the embedded payment and push provider emulators. Each has a separate journal and
// is called over HTTP, so its state survives a crash of this process as a real provider's would.
type outside struct {
	// webhooks is the URL that receives the payment emulator's webhooks.
	webhooks string
	// core, pspControl and pspAPI are nil with a real provider. pspControl allows fault injection
	// without an API key; pspAPI always requires one. sharedKey is true if the key came from the
	// environment, so other processes can use it.
	core               *company[*pspemulator.Core]
	pspControl, pspAPI http.Handler
	named              bool
	// phones is nil unless the push emulator runs. webPushKey is empty unless Web Push is enabled.
	phones     *company[*pushemulator.Emulator]
	webPushKey string
	loops      []worker.Loop
}

// wakeUp is how long startup waits for the emulators to load their journals. Larger journals
// continue loading in the background, and calls get a retryable error until then.
const wakeUp = time.Second

// awaitOutside waits up to wakeUp for the emulators to load.
func (s *site) awaitOutside(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, wakeUp)
	defer cancel()
	return s.outside.wait(ctx)
}

// wait blocks until all emulators have loaded, one has failed, or ctx is done.
func (o *outside) wait(ctx context.Context) error {
	if err := o.core.wait(ctx); err != nil {
		return err
	}
	return o.phones.wait(ctx)
}

// company is an emulator that loads its journal in the background.
type company[T any] struct {
	ready  chan struct{} // closed once value or err is set
	cancel context.CancelFunc
	value  T
	err    error
}

// wake calls read in a goroutine.
func wake[T any](ctx context.Context, read func(context.Context) (T, error)) *company[T] {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx)) //nolint:gosec // called by stop
	c := &company[T]{ready: make(chan struct{}), cancel: cancel}
	go func() {
		defer close(c.ready)
		c.value, c.err = read(ctx)
	}()
	return c
}

// stop cancels loading and waits for it to return.
func (c *company[T]) stop() error {
	c.cancel()
	<-c.ready
	return nil
}

// awake reports whether loading has succeeded.
func (c *company[T]) awake() bool {
	select {
	case <-c.ready:
		return c.err == nil
	default:
		return false
	}
}

// wait returns the load error. It returns nil if c is nil or ctx is done first.
func (c *company[T]) wait(ctx context.Context) error {
	if c == nil {
		return nil
	}
	select {
	case <-c.ready:
		return c.err
	case <-ctx.Done():
		return nil
	}
}

// handler serves the emulator once it has loaded, and the fallback until then.
func (c *company[T]) handler(of func(T) http.Handler, asleep http.HandlerFunc) http.Handler {
	made := sync.OnceValue(func() http.Handler { return of(c.value) })
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !c.awake() {
			asleep(w, r)
			return
		}
		made().ServeHTTP(w, r)
	})
}

// stillReading responds with a retryable problem+json error.
func stillReading(w http.ResponseWriter, _ *http.Request) {
	idempotency.ProblemOf(&retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeUnavailable, RetryAfter: time.Second,
		Message: "the provider emulator is still loading its journal"}).Write(w)
}

// stillReadingStripe responds with Stripe's rate limit error, which guarantees that the request was
// not executed.
func stillReadingStripe(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Retry-After", "1")
	w.WriteHeader(http.StatusTooManyRequests)
	_, _ = w.Write([]byte(`{"error":{"type":"invalid_request_error","code":"rate_limit","message":"The emulator is still loading its journal."}}`))
}
