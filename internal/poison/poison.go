// Package poison decides when the relay and the subscriptions stop retrying a message. It tells a bad
// message from an outage by whether other work has succeeded since the message began to fail. An
// earlier success proves nothing, because every outage is preceded by one.
package poison

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	// maxOutage is how long a message is retried while its failures look like an outage. The elapsed
	// time is estimated from the attempts, so time in which nothing ran is excluded, and the real time
	// may be twice as long.
	maxOutage = 24 * time.Hour

	// recent is how long a success counts as evidence. It is twice the longest backoff.
	recent = 2 * time.Minute
)

// Policy is the failure policy of one outbox or subscription. It is safe for concurrent use.
type Policy struct {
	// MaxAttempts is the number of attempts before a message may be dead-lettered. Defaults to 20.
	MaxAttempts int

	succeededAt atomic.Int64 // Unix microseconds
}

// Succeeded records the success of an attempt that began at the given time.
func (p *Policy) Succeeded(began time.Time) { p.succeededAt.Store(began.UnixMicro()) }

// Exhausted reports whether attempts has reached the limit.
func (p *Policy) Exhausted(attempts int) bool { return attempts >= cmp.Or(p.MaxAttempts, 20) }

// GivesUp reports whether a message has used up its attempts, and no outage explains its failures.
// They are in item's history, and were spaced by waits.
func (p *Policy) GivesUp(item *scheduler.Item, attempts int, waits backoff.Doubling, cause error, now time.Time) bool {
	succeededAt := time.UnixMicro(p.succeededAt.Load())

	// The message is to blame if another one has succeeded recently, and after this one's oldest
	// recorded failure. Without that evidence, it is retried for as long as an outage may last.
	bad := !IsOutage(cause) &&
		p.succeededAt.Load() > item.History()[0].At.UnixMicro() &&
		now.Sub(succeededAt) < recent
	return p.Exhausted(attempts) && (bad || waits.AtLeast(attempts) >= maxOutage)
}

// IsOutage reports whether err indicates an unavailable or overloaded dependency rather than a bad
// message. This holds even if other messages succeed, since they may not need that dependency.
func IsOutage(err error) bool {
	switch retrytype.CodeOf(err) {
	case retrytype.CodeUnavailable, retrytype.CodeReadOnly, retrytype.CodeConflict, retrytype.CodeRateLimited,
		retrytype.CodeMisconfigured:
		return true
	}
	return false
}
