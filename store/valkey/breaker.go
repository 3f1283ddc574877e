package valkey

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/retryproof/retryproof/clock"
)

// breaker is a circuit breaker. Without it, every request to an unresponsive server would wait for
// a timeout and then reconnect. While it is open, one call per second probes the server.
type breaker struct {
	// until is the time at which the open breaker next lets a call through, in Unix microseconds. It
	// is 0 while the breaker is closed.
	until atomic.Int64
	// failures counts consecutive calls without a response.
	failures atomic.Int64
}

const (
	failureThreshold = 5
	probeInterval    = time.Second
)

var errBreakerOpen = errors.New("valkey: circuit breaker is open because the server is not responding")

// begin returns errBreakerOpen while the breaker is open, except for one call per second, which
// tests whether the server is back.
func (b *breaker) begin() error {
	until, now := b.until.Load(), clock.System().Now()
	if until == 0 { // closed
		return nil
	}

	// Reject calls until the pause is over. After that, concurrent callers race to move b.until one
	// second ahead. Only the caller whose CompareAndSwap succeeds may call the server.
	if now.UnixMicro() < until || !b.until.CompareAndSwap(until, now.Add(probeInterval).UnixMicro()) {
		return errBreakerOpen
	}
	return nil
}

// end records a call's result and reports whether the server responded, even if with an error.
func (b *breaker) end(err error) (responded bool) {
	var serverError redis.Error
	switch {
	case err == nil || errors.As(err, &serverError):
		b.failures.Store(0)
		b.until.Store(0)
		return true
	case errors.Is(err, context.Canceled): // Not the server's fault.
	case b.failures.Add(1) >= failureThreshold:
		b.until.Store(clock.System().Now().Add(probeInterval).UnixMicro())
	}
	return false
}
