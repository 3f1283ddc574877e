package valkey

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/retryproof/retryproof/clock"
)

// breaker is a circuit breaker.
// It leaves a server alone that does not answer: without it each request would wait for a timeout and
// then make a connection anew, and a busy process would do little else. One call a second finds out
// whether the server is back.
type breaker struct {
	// until is when the next call may find out, in microseconds since 1970; 0 while the server answers.
	until atomic.Int64
	// unanswered counts calls since the last answer.
	unanswered atomic.Int64
}

const (
	patience = 5
	pause    = time.Second
)

var errResting = errors.New("valkey: the server did not answer lately and is left alone for a second")

// begin refuses a call while the server is left alone.
func (b *breaker) begin() error {
	until, now := b.until.Load(), clock.System().Now()
	if until != 0 && (now.UnixMicro() < until || !b.until.CompareAndSwap(until, now.Add(pause).UnixMicro())) {
		return errResting
	}
	return nil
}

// end takes the result of a call, and reports whether the server gave one: a refusal is an answer.
func (b *breaker) end(err error) (answered bool) {
	var refused redis.Error
	switch {
	case err == nil || errors.As(err, &refused):
		b.unanswered.Store(0)
		b.until.Store(0)
		return true
	case errors.Is(err, context.Canceled): // the caller went away
	case b.unanswered.Add(1) >= patience:
		b.until.Store(clock.System().Now().Add(pause).UnixMicro())
	}
	return false
}
