package serve

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/worker"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// emulators holds the embedded payment and push provider emulators. Each stores its state in a
// separate SQLite file (its journal) and is called over HTTP, so that state survives a crash of
// this process as a real provider's would.
type emulators struct {
	// webhooks is the URL that receives the payment emulator's webhooks.
	webhooks     string
	wakeWebhooks worker.Signal
	// core is the emulated payment provider, and pspControl and pspAPI are its HTTP handlers; all
	// are nil with a real provider. pspControl allows fault injection without an API key; pspAPI
	// always requires one. sharedKey is true if that key came from STRIPE_API_KEY instead of being
	// random, so that other processes can call the emulator too.
	core               *loader[*pspemulator.Core]
	pspControl, pspAPI http.Handler
	sharedKey          bool
	// phones is the emulated push notification provider, or nil if it is not in use. webPushKey is
	// the public VAPID key that browsers subscribe with, or empty unless Web Push is enabled.
	phones     *loader[*pushemulator.Emulator]
	webPushKey string
}

// loadTimeout is how long startup waits for the provider emulators to load their saved state. After
// that, loading continues in the background, and calls get a retryable error until it ends.
const loadTimeout = time.Second

// awaitEmulators waits up to loadTimeout for the emulators to load.
func (s *service) awaitEmulators(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	return s.emulators.wait(ctx)
}

// wait blocks until all emulators have loaded, one has failed, or ctx is done.
func (o *emulators) wait(ctx context.Context) error {
	if err := o.core.wait(ctx); err != nil {
		return err
	}
	return o.phones.wait(ctx)
}

// loader holds a provider emulator that is being restored in the background from its saved state.
type loader[T any] struct {
	ready  chan struct{} // closed when loading ends, after value or err is set
	cancel context.CancelFunc
	value  T
	err    error
}

// startLoader calls read in a goroutine to load a provider emulator, and returns the loader that
// will hold the result.
func startLoader[T any](ctx context.Context, read func(context.Context) (T, error)) *loader[T] {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx)) //nolint:gosec // called by stop
	c := &loader[T]{ready: make(chan struct{}), cancel: cancel}
	go func() {
		defer close(c.ready)
		c.value, c.err = read(ctx)
	}()
	return c
}

// stop cancels the loading of the emulator's saved state, and waits for its goroutine to exit.
func (c *loader[T]) stop() error {
	c.cancel()
	<-c.ready
	return nil
}

// loaded reports, without blocking, whether the emulator's saved state has loaded successfully.
func (c *loader[T]) loaded() bool {
	select {
	case <-c.ready:
		return c.err == nil
	default:
		return false
	}
}

// wait blocks until the emulator has loaded, and returns any error from loading it. It returns nil
// if c is nil or ctx is done first.
func (c *loader[T]) wait(ctx context.Context) error {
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

// handler returns a handler that calls fallback until the emulator has loaded its saved state, and
// from then on the handler that newHandler creates for the emulator.
func (c *loader[T]) handler(newHandler func(T) http.Handler, fallback http.HandlerFunc) http.Handler {
	made := sync.OnceValue(func() http.Handler { return newHandler(c.value) })
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !c.loaded() {
			fallback(w, r)
			return
		}
		made().ServeHTTP(w, r)
	})
}

// stillLoading responds with a retryable problem+json error, in place of an emulator that has not
// finished loading its saved state.
func stillLoading(w http.ResponseWriter, _ *http.Request) {
	idempotency.ProblemOf(&retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeUnavailable,
		RetryAfter: time.Second,
		Message:    "the provider emulator is still loading its saved state",
	}).Write(w)
}

// stillLoadingStripe responds in place of the payment emulator while it loads. It uses Stripe's
// rate limit error, which guarantees to a Stripe client that the request was not executed.
func stillLoadingStripe(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Retry-After", "1")
	w.WriteHeader(http.StatusTooManyRequests)
	_, _ = w.Write([]byte(`{"error":{"type":"invalid_request_error","code":"rate_limit","message":"The emulator is still loading its journal."}}`))
}
