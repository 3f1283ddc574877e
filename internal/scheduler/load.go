package scheduler

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/retrytype"
)

// load is what one process knows about a queue's running and recent attempts. It is the input of
// the policy, and like that it has no clock, lock or I/O.
type load struct {
	limits
	running int
	started int // counts every attempt

	flows        map[flow]*health
	destinations map[string]*health
	tenants      map[string]usage // only those with running attempts

	sweptAt time.Time

	// Memory that the copies of a load reuse; see [load.copyFor].
	spare          []*health
	ranks          []rank
	fresh, retries []*candidate
}

// usage is what one tenant's attempts hold, at all destinations.
type usage struct{ running, bytes int }

// health is the state of a flow or of a whole destination.
type health struct {
	running  int
	retrying int // how many of the running attempts are retries
	staked   int // how many have a stake

	servedAt time.Time // when an attempt last began or ended
	freshAt  time.Time // the start of the latest attempt at new work

	window  window
	breaker breaker
	slowed  witnesses // of a destination: the flows that were throttled or timed out
}

const (
	// firstWindow is the size at which a window starts, unless the concurrency is fixed.
	firstWindow = 8

	// harmlessFailures is the number of consecutive harmless failures that opens the breaker of a
	// destination. Until then, every tenant finds out for itself whether its calls work.
	harmlessFailures = 250
)

func newLoad(l limits) *load {
	return &load{
		limits:       l,
		flows:        map[flow]*health{},
		destinations: map[string]*health{},
		tenants:      map[string]usage{},
	}
}

func (l limits) newWindow() window {
	if l.fixed {
		return window{size: float64(l.shared())}
	}
	return window{size: float64(min(firstWindow, l.shared()))}
}

// track returns the state of a flow and of its destination, and creates what is missing.
func (l *load) track(of flow) (f, d *health) {
	if l.flows[of] == nil {
		l.flows[of] = l.newHealth()
	}
	if l.destinations[of.destination] == nil {
		l.destinations[of.destination] = l.newHealth()
	}
	return l.flows[of], l.destinations[of.destination]
}

func (l *load) newHealth() *health {
	last := len(l.spare) - 1
	if last < 0 {
		return &health{window: l.newWindow()}
	}

	h := l.spare[last]
	l.spare = l.spare[:last]
	*h = health{window: l.newWindow()}
	return h
}

// copies holds empty loads. Every turn needs a copy, which takes kilobytes even for one tenant.
var copies = sync.Pool{New: func() any { return newLoad(limits{}) }}

// copyFor returns a copy of the state of the candidates' tenants and destinations, with defaults
// for those that have none yet. The policy can try out starts on the copy without changing l.
// Call [load.recycle] on the copy after its last use.
func (l *load) copyFor(candidates []candidate) *load {
	part := copies.Get().(*load)
	part.limits = l.limits
	part.running = l.running
	part.started = l.started

	for _, c := range candidates {
		f, d := part.track(c.flow)
		if known := l.flows[c.flow]; known != nil {
			*f = *known
		}
		if known := l.destinations[c.destination]; known != nil {
			*d = *known
		}
		part.tenants[c.tenant] = l.tenants[c.tenant]
	}
	return part
}

// recycle empties a result of [load.copyFor], and keeps its memory for a later copy.
func (l *load) recycle() {
	for _, h := range l.flows { // order: newHealth overwrites them
		l.spare = append(l.spare, h)
	}
	for _, h := range l.destinations { // order: as above
		l.spare = append(l.spare, h)
	}

	clear(l.flows)
	clear(l.destinations)
	clear(l.tenants)
	copies.Put(l)
}

// start records that an attempt at c begins.
func (l *load) start(c candidate, now time.Time) {
	l.count(c, +1)
	l.started++
	if c.local {
		return // it makes no call, so it is neither paced nor a probe
	}

	f, d := l.track(c.flow)
	for _, h := range []*health{f, d} {
		h.window.start(now)
		h.breaker.start(c, now)
		h.servedAt = now
		if !c.retry {
			h.freshAt = now
		}
	}
}

// end frees the worker of an attempt at c.
func (l *load) end(c candidate, now time.Time) {
	l.count(c, -1)

	// A tenant has not been waiting while it held a worker. Otherwise a call that hangs would earn
	// its tenant the next turn too.
	if !c.local {
		l.flows[c.flow].servedAt = now
	}
}

// count adds n, which is 1 or -1, to every count of running attempts that includes c.
func (l *load) count(c candidate, n int) {
	f, d := l.track(c.flow)
	l.running += n
	f.running += n
	d.running += n
	if c.retry {
		f.retrying += n
		d.retrying += n
	}
	if c.staked {
		f.staked += n
		d.staked += n
	}

	tenant := l.tenants[c.tenant]
	tenant.running += n
	tenant.bytes += n * c.bytes
	l.tenants[c.tenant] = tenant
	if tenant.running == 0 {
		delete(l.tenants, c.tenant)
	}
}

// A report is the result of one attempt.
type report struct {
	Result
	flow   flow
	due    time.Time
	began  time.Time
	retry  bool
	staked bool
}

func (r report) throttled() bool { return retrytype.CodeOf(r.Cause) == retrytype.CodeRateLimited }
func (r report) timedOut() bool  { return errors.Is(r.Cause, context.DeadlineExceeded) }

// probePause returns the backoff between the probes of a breaker that failures like r have opened. It
// is longer after a timeout, because a call that hangs holds a worker.
//
// This backoff also delays lookups. So the much longer pauses for calls that cannot simply be repeated
// are kept separately, in [doubts].
func (r report) probePause() backoff.Doubling {
	if r.timedOut() {
		return harmfulPause
	}
	return harmlessPause
}

// record learns from the result of an attempt.
func (l *load) record(r report, now time.Time) {
	l.sweep(now)
	switch {
	case r.Cause != nil:
		l.recordFailure(r, now)
	case r.Succeeded:
		l.recordSuccess(r, now)
	}
}

// recordSuccess closes the breakers of the tenant and the destination that had the successful call,
// and lets their concurrency grow.
func (l *load) recordSuccess(r report, now time.Time) {
	for _, h := range []*health{l.flows[r.flow], l.destinations[r.flow.destination]} {
		if h == nil { // a request's call, for a tenant without background work
			continue
		}

		// What a window has learned during an outage says nothing about the provider's capacity.
		if h.breaker.probes > breakAfter {
			h.window = l.newWindow()
		}
		h.breaker.succeed(now)
		h.window.succeed(r, h.running, l.limits, now)
	}
}

// recordFailure slows down the flow that had the failure, which is one tenant's work for one
// destination. It slows down the whole destination only if the failure is widespread among its
// tenants, so that one tenant's revoked API key does not delay the others.
func (l *load) recordFailure(r report, now time.Time) {
	own, dest := l.track(r.flow)

	overloaded := r.throttled() || r.timedOut() || RetryAfter(r.Cause) > 0
	if overloaded {
		resumeAt := now.Add(min(RetryAfter(r.Cause), maxPause))
		own.window.slowDown(r, now)
		own.window.pauseUntil(resumeAt)

		dest.slowed.add(r.flow, now)
		if dest.slowed.widespreadSince(now.Add(-pacedFor)) {
			dest.window.slowDown(r, now)

			// A few items that are always rejected would otherwise renew everyone's pause.
			if !r.retry {
				dest.window.pauseUntil(resumeAt)
			}
		}
	}

	// An item that keeps failing says nothing about its destination. A retry does count if it has
	// just put its work in doubt, as when earlier attempts were rejected and this one got a 500.
	// Each such call may leave work to an operator, so the breaker must stop a series of them.
	if r.retry && !r.Unrepeatable {
		return
	}

	if r.Unrepeatable {
		l.recordDoubt(r, now)
	}

	// Rejections return sooner than successes, so a few in a row are normal near a rate limit.
	if r.throttled() && now.Sub(own.window.succeededAt) < 2*time.Second {
		return
	}

	pause := r.probePause()
	own.breaker.fail(r.flow, now)
	own.breaker.tripped = own.breaker.failures >= breakAfter
	if own.breaker.tripped {
		own.breaker.open(pause, now)
	}

	shared := &dest.breaker
	shared.fail(r.flow, now)
	shared.tripped = shared.failing.widespread()

	// A harmless failure, such as a refused connection, holds no worker and can be retried. It
	// takes many of those to hold back the tenants that have not failed themselves.
	harmless := pause == harmlessPause
	tolerable := harmless && shared.failures < harmlessFailures
	if shared.tripped && !tolerable {
		shared.open(pause, now)
	}
}

// isProbing reports whether any breaker holds back the work of a flow.
func (l *load) isProbing(of flow, now time.Time) bool {
	for _, h := range []*health{l.flows[of], l.destinations[of.destination]} {
		if h == nil {
			continue
		}
		if h.breaker.isOpen(now) || h.breaker.doubts.isOpen() {
			return true
		}
	}
	return false
}

// sweep deletes the state that no longer affects any decision, so that memory does not grow with the
// number of tenants.
func (l *load) sweep(now time.Time) {
	if now.Sub(l.sweptAt) < recent {
		return
	}
	l.sweptAt = now

	maps.DeleteFunc(l.flows, func(_ flow, h *health) bool { return h.unused(now) })
	maps.DeleteFunc(l.destinations, func(_ string, h *health) bool { return h.unused(now) })
}

// unused reports whether nothing is running, and every pause or preference that h could cause has
// ended.
func (h *health) unused(now time.Time) bool {
	neededUntil := latest(
		h.servedAt.Add(recent),
		h.window.succeededAt.Add(recent),
		h.window.nextAt.Add(pacedFor),
		h.breaker.failedAt.Add(keepFailuresFor),
		h.breaker.doubts.lastAt.Add(keepDoubtsFor),
	)
	return h.running == 0 && now.After(neededUntil)
}
