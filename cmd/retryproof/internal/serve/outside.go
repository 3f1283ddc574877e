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

// outside are the companies beyond our walls: the card processor and the push
// provider with its phones. Each keeps a file of its own and is called over HTTP,
// so that killing this process takes nothing from them.
type outside struct {
	// webhooks is the URL to which the embedded processor sends them.
	webhooks string
	// core is nil with a real processor, and so are its HTTP sides: pspControl, where
	// faults are set without a key, and pspAPI, where everything needs it. named says
	// that others know the key too, from the environment.
	core               *company[*pspemulator.Core]
	pspControl, pspAPI http.Handler
	named              bool
	// phones is nil without the embedded push provider, and webPushKey empty without browsers.
	phones     *company[*pushemulator.Emulator]
	webPushKey string
	loops      []worker.Loop
}

// wakeUp is how long serve waits for the outside companies to read their files before
// it says that it is ready. A file that grew for long takes longer; then they go on
// reading, and who asks them meanwhile is told to come again.
const wakeUp = time.Second

// awaitOutside waits for the companies, for wakeUp at most.
func (s *site) awaitOutside(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, wakeUp)
	defer cancel()
	return s.outside.wait(ctx)
}

// wait waits until every company has read its file, or one could not, or ctx ends.
func (o *outside) wait(ctx context.Context) error {
	if err := o.core.wait(ctx); err != nil {
		return err
	}
	return o.phones.wait(ctx)
}

// company is an outside company that reads its file.
type company[T any] struct {
	ready  chan struct{} // closed when value or err is there
	cancel context.CancelFunc
	value  T
	err    error
}

// wake starts a company.
func wake[T any](ctx context.Context, read func(context.Context) (T, error)) *company[T] {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx)) //nolint:gosec // the company keeps cancel
	c := &company[T]{ready: make(chan struct{}), cancel: cancel}
	go func() {
		defer close(c.ready)
		c.value, c.err = read(ctx)
	}()
	return c
}

// stop ends its reading and waits for the end.
func (c *company[T]) stop() error {
	c.cancel()
	<-c.ready
	return nil
}

// awake reports that the company has read its file.
func (c *company[T]) awake() bool {
	select {
	case <-c.ready:
		return c.err == nil
	default:
		return false
	}
}

// wait waits until the company, if there is one, is awake or has failed, or ctx ends. Its error is the company's.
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

// handler serves what the company serves, and asleep until it is awake.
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

// stillReading tells callers that speak our problems to come again.
func stillReading(w http.ResponseWriter, _ *http.Request) {
	idempotency.ProblemOf(&retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeUnavailable, RetryAfter: time.Second,
		Message: "the outside company is still reading its file"}).Write(w)
}

// stillReadingStripe tells them in Stripe's words, which mean that nothing was done.
func stillReadingStripe(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Retry-After", "1")
	w.WriteHeader(http.StatusTooManyRequests)
	_, _ = w.Write([]byte(`{"error":{"type":"invalid_request_error","code":"rate_limit","message":"The processor is still reading its file."}}`))
}
