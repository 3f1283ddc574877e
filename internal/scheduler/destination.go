package scheduler

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

const (
	// firstLimit is the concurrency with which a destination starts.
	firstLimit = 8

	// breakAfter is the number of consecutive failures that opens the breaker.
	breakAfter = 5

	// maxPause limits how long one Retry-After pauses a whole destination. The item that received it
	// waits for up to maxRetryAfter.
	maxPause      = time.Minute
	maxRetryAfter = time.Hour

	// paceSlack is how far paced attempts may catch up after a delay.
	paceSlack = 50 * time.Millisecond
)

// RetryAfter returns the delay that err asks for, or 0.
func RetryAfter(err error) time.Duration {
	e, ok := errors.AsType[*retrytype.Error](err)
	if !ok {
		return 0
	}
	return min(max(e.RetryAfter, RetryAfter(e.Err)), maxRetryAfter)
}

// Destination is the failure policy for one provider or endpoint, in one process. It is safe for
// concurrent use.
//
// Concurrency grows with successes and falls with rate limits and timeouts. After a rate limit,
// attempts are also spaced evenly, so the limit can be a fraction.
//
// Consecutive failures open a breaker, which admits one real attempt at a time, a second or more apart.
// Any success closes it. If one of the first attempts succeeds, the failures were due to bad items
// rather than an outage, so more are needed to open it again.
type Destination struct {
	// Max is the highest concurrency.
	Max int

	mu        sync.Mutex
	running   int
	limit     float64       // zero stands for firstLimit
	latency   time.Duration // the moving average of successful attempts
	limitedAt time.Time     // when a rate limit last lowered the concurrency
	nextAt    time.Time     // the earliest start of the next attempt

	succeededAt time.Time
	failures    int
	tolerance   int       // failures in addition to breakAfter that do not open the breaker
	openedAt    time.Time // zero while the breaker is closed
	probes      int       // attempts started since then
}

func (d *Destination) window() float64 {
	if d.limit == 0 {
		d.limit = float64(min(firstLimit, d.Max))
	}
	return d.limit
}

// spacing returns the time between the starts of two attempts.
func (d *Destination) spacing(now time.Time) time.Duration {
	if now.Sub(d.limitedAt) > time.Minute {
		return 0
	}
	return min(time.Second, time.Duration(float64(d.latency)/d.window()))
}

// Room returns how many attempts may start. If that is zero only because it is too early, wait is
// the time until one may.
func (d *Destination) Room(now time.Time) (n int, wait time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()

	spacing := d.spacing(now)
	switch n = int(math.Ceil(d.window())) - d.running; {
	case now.Before(d.nextAt):
		return 0, d.nextAt.Sub(now)
	case !d.openedAt.IsZero():
		n = 1 - d.running
	case spacing > 0:
		n = min(n+1, d.Max-d.running, 1+int(min(now.Sub(d.nextAt), paceSlack)/spacing))
	}
	return max(n, 0), 0
}

// stalled reports whether one more attempt may start although there is no room, because none has
// started for a second. The running ones may hang for reasons of their own.
func (d *Destination) stalled(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.running < d.Max && now.Sub(d.nextAt) > time.Second
}

// Start records the start of an attempt. Call [Destination.End] after it.
func (d *Destination) Start(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.running++
	d.probes++
	d.pause(now.Add(-paceSlack))
	d.nextAt = d.nextAt.Add(d.spacing(now))
}

// End records that an attempt is over, whatever its result.
func (d *Destination) End() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.running--
}

// Open reports whether the breaker is open.
func (d *Destination) Open() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.openedAt.IsZero()
}

// Record records the result of an attempt that was made at began.
func (d *Destination) Record(began, now time.Time, result Result) {
	if result.Cause != nil {
		d.Failed(began, now, result.Cause, result.Unrepeatable)
	} else if result.Done && !result.Local {
		d.Succeeded(began, now)
	}
}

// Succeeded records that the destination has handled a call that was made at began.
func (d *Destination) Succeeded(began, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if !d.openedAt.IsZero() {
		if d.tolerance = 4 * (d.tolerance + breakAfter); d.probes > breakAfter {
			d.tolerance, d.limit, d.limitedAt = 0, 0, time.Time{}
		}
		d.openedAt, d.nextAt = time.Time{}, now
	}
	d.failures, d.tolerance, d.succeededAt = 0, max(d.tolerance-1, 0), now

	if d.latency == 0 {
		d.latency = now.Sub(began)
	}
	d.latency += (now.Sub(began) - d.latency) / 8

	// The limit grows by 1% per second for each second since the last rate limit, so it stays near that
	// limit for a while, and then finds a higher one quickly. It doubles per round trip at most.
	if limit := d.window(); float64(d.running) >= limit/2 {
		growth := min(1, max(d.latency, time.Microsecond).Seconds()*now.Sub(d.limitedAt).Seconds()/100)
		d.limit = min(limit+growth, float64(d.Max))
	}
}

// Failed records that a call that was made at began has failed. unrepeatable is as in [Result].
func (d *Destination) Failed(began, now time.Time, cause error, unrepeatable bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	limit, limited := d.window(), retrytype.CodeOf(cause) == retrytype.CodeRateLimited
	switch {
	case limited && began.After(d.limitedAt): // calls that began together lower it once
		d.limit, d.limitedAt = max(limit*0.85, 0.001), now
		d.pause(now.Add(paceSlack))
	case limited || errors.Is(cause, context.DeadlineExceeded):
		d.limit = max(limit-1, limit*0.85, min(limit, 1))
	}
	if wait := RetryAfter(cause); wait > 0 {
		d.pause(now.Add(min(wait, maxPause)))
	}

	// Rejections return sooner than successes, so a few in a row are normal near a rate limit.
	if !limited || now.Sub(d.succeededAt) > 2*time.Second {
		d.failures++
	}
	if d.openedAt.IsZero() && d.failures >= breakAfter+d.tolerance {
		d.openedAt, d.probes = now, 0
	}
	if !d.openedAt.IsZero() {
		d.pause(now.Add(time.Second))

		// Each of these may need an operator, so they are made less often.
		if unrepeatable && retrytype.OutcomeOf(cause) == retrytype.Unknown {
			d.pause(now.Add(time.Second << min(d.probes, 3)))
		}
	}
}

func (d *Destination) pause(until time.Time) {
	if until.After(d.nextAt) {
		d.nextAt = until
	}
}

// unused reports whether the destination has no state that is worth keeping.
func (d *Destination) unused(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.running == 0 && now.Sub(d.nextAt) > time.Minute
}
