package scheduler

import (
	"errors"
	"math"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

const (
	// maxPause limits how long one Retry-After pauses other work. The item that received it waits for
	// up to maxRetryAfter.
	maxPause      = time.Minute
	maxRetryAfter = time.Hour

	// pacedFor is how long after a rate limit attempts are spaced evenly.
	pacedFor = time.Minute

	// paceSlack is how far paced attempts may catch up after a delay.
	paceSlack = 50 * time.Millisecond

	// shrink is the factor by which a rate limit or a timeout lowers a window.
	shrink = 0.85
)

// RetryAfter returns the delay that err asks for, or 0.
func RetryAfter(err error) time.Duration {
	e, ok := errors.AsType[*retrytype.Error](err)
	if !ok {
		return 0
	}
	return min(max(e.RetryAfter, RetryAfter(e.Err)), maxRetryAfter)
}

// A window limits concurrent attempts, like TCP's congestion window. After a rate limit it also
// spaces them evenly, so its size can be a fraction.
type window struct {
	size float64

	latency  time.Duration // the moving average of successful calls
	unloaded time.Duration // how long a call takes if it does not queue at the provider

	succeededAt time.Time
	throttledAt time.Time // when a rate limit last lowered the size
	nextAt      time.Time // the earliest start of the next attempt
}

func (w *window) isPaced(now time.Time) bool { return now.Sub(w.throttledAt) < pacedFor }

// workers returns how many attempts may run concurrently.
func (w *window) workers(l limits, now time.Time) int {
	n := int(math.Ceil(w.size))
	if w.isPaced(now) {
		n++ // the pace decides, and one slow call should not lower it
	}
	return min(n, l.shared())
}

// start sets the earliest time of the next attempt, if there was a recent rate limit. It spreads
// w.size attempts over the time that one call takes.
func (w *window) start(now time.Time) {
	if !w.isPaced(now) {
		return
	}
	spacing := min(time.Second, time.Duration(float64(w.latency)/w.size))
	w.pauseUntil(now.Add(-paceSlack))
	w.nextAt = w.nextAt.Add(spacing)
}

func (w *window) pauseUntil(t time.Time) { w.nextAt = latest(w.nextAt, t) }

// succeed updates the latency estimates after a successful call. It raises the concurrency limit
// w.size unless the provider seems saturated, and lowers it if calls are about to time out. running
// is the number of concurrent attempts, including this one.
func (w *window) succeed(r report, running int, l limits, now time.Time) {
	took := now.Sub(r.began)
	if w.succeededAt.IsZero() {
		w.latency, w.unloaded = took, took
	}

	// A call that ran alone did not queue behind our others, so it may also raise the estimate.
	if took < w.unloaded || running <= 1 {
		w.unloaded = took
	}
	w.latency += (took - w.latency) / 8
	w.succeededAt = now

	// A repeated call may have a longer timeout (r.Timeout) than a request's call. Size the window for
	// the shorter one, so that background work does not make requests time out. Use the longer one only
	// if the provider is too slow for requests even without load.
	timeout := l.callTimeout
	if w.unloaded > timeout*3/4 {
		timeout = max(timeout, r.Timeout)
	}

	// Calls that queue at the provider get slower with every worker, until they time out. Growth stops
	// when they take twice as long, or sooner for slow calls: w.unloaded is too high if other replicas
	// have kept the provider busy from the start.
	harmless := l.callTimeout / 8
	allowedDelay := min(w.unloaded, timeout/8)
	queueing := took > max(w.unloaded+allowedDelay, harmless)

	// Before queued calls time out, the window gives back what it has gained. A queue delays every
	// call, so the average must be high too. Otherwise this call is merely one of the slower ones.
	if queueing && min(took, w.latency) > timeout*3/4 {
		floor := min(w.size, l.newWindow().size)
		w.size = max(w.size-1, floor)
		return
	}

	// A success in a mostly empty window does not show that a larger one would work.
	inUse := float64(running) >= w.size/2
	if queueing || !inUse {
		return
	}

	// The size grows by 1% per second for each second since the last rate limit. So it stays near that
	// limit for a while, and then finds a higher one quickly. It doubles per round trip at most.
	perSecond := now.Sub(w.throttledAt).Seconds() / 100
	growth := min(1, perSecond*max(w.latency, time.Microsecond).Seconds())
	w.size = min(w.size+growth, float64(l.shared()))
}

// slowDown lowers the size after a rate limit or a timeout.
func (w *window) slowDown(r report, now time.Time) {
	switch {
	// The call was rate limited although it began after the last reduction. The size may fall below
	// one, which leaves pauses between single calls.
	case r.throttled() && r.began.After(w.throttledAt):
		w.size = max(w.size*shrink, 0.001)
		w.throttledAt = now
		w.pauseUntil(now.Add(paceSlack))

	// Calls that began together fail together, so each failure lowers the size by at most one, and by
	// no more than the factor shrink. It does not take the size below one.
	case r.throttled(), r.timedOut():
		w.size = max(w.size-1, w.size*shrink, min(w.size, 1))
	}
}

func latest(times ...time.Time) time.Time {
	var last time.Time
	for _, t := range times {
		if t.After(last) {
			last = t
		}
	}
	return last
}
