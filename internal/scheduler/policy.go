package scheduler

import (
	"cmp"
	"slices"
	"time"
)

// A candidate is a due row, as the policy sees it.
type candidate struct {
	flow
	row   int // identifies it to the caller
	due   time.Time
	bytes int  // the size of its input, if that is large
	retry bool // it has been attempted before
	local bool // its attempt makes no call
}

// A flow is the work of one tenant for one destination.
type flow struct{ destination, tenant string }

// limits are the settings of a queue that the policy needs.
type limits struct {
	concurrency int // for each destination
	fixed       bool
	callTimeout time.Duration
}

// reserved is the number of a destination's workers that only tenants with nothing running may use.
func (l limits) reserved() int { return min(1+l.concurrency/8, 4, l.concurrency-1) }

// shared is the number of a destination's other workers, and so its largest window.
func (l limits) shared() int { return l.concurrency - l.reserved() }

// total is the number of workers for all destinations together.
func (l limits) total() int { return 4 * max(l.concurrency, 64) }

const (
	// maxClaim is the number of rows per claim. They fit in one transaction on every store, unless
	// they are large.
	maxClaim = 48

	// retryShare means that one start in this many is offered to a retry.
	retryShare = 4

	// recent is how long work counts as newly arrived.
	recent = 10 * time.Second

	// byteBudget limits the large inputs that a process works on at once. An attempt holds about ten
	// copies of its input while it decodes and stores it.
	byteBudget = 8 << 20
	largeInput = 16 << 10

	// bytesPause is the time between two looks at a budget that another queue may be using.
	bytesPause = 100 * time.Millisecond
)

// choose returns the candidates that may start now, most deserving first. bytes is how much of
// [byteBudget] the process is using. If some only have to wait, wait is the time until one may start.
//
// It changes none of its arguments.
func choose(current *load, due []candidate, bytes int, now time.Time) (chosen []candidate, wait time.Duration) {
	l := current.copyFor(due)
	fresh, retries := l.order(due, now)

	for len(chosen) < maxClaim && len(fresh)+len(retries) > 0 {
		retrysTurn := l.started%retryShare == retryShare-1 || len(fresh) == 0

		var c candidate
		if retrysTurn && len(retries) > 0 {
			c, retries = retries[0], retries[1:]
		} else {
			c, fresh = fresh[0], fresh[1:]
		}

		if !l.hasWorker(c, now) {
			continue
		}
		if at := l.readyAt(c, now); at.After(now) {
			wait = sooner(wait, at.Sub(now))
			continue
		}
		if c.bytes > 0 && bytes >= byteBudget {
			wait = sooner(wait, bytesPause)
			continue
		}

		l.start(c, now)
		bytes += c.bytes
		chosen = append(chosen, c)
	}
	return chosen, wait
}

// sooner returns the shorter of two waits. Zero means that there is nothing to wait for.
func sooner(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return a + b
	}
	return min(a, b)
}

// order returns the new work and the retries, each in the order in which they get workers.
func (l *load) order(due []candidate, now time.Time) (fresh, retries []candidate) {
	type place struct {
		*candidate
		round  int           // lower goes first
		waited time.Duration // within a round, longer goes first
	}

	// Within a flow the oldest work goes first, unless that is what keeps failing.
	places := make([]place, len(due))
	for i, c := range due {
		places[i] = place{candidate: &due[i], waited: now.Sub(c.due)}
		if l.prefersNewest(c, now) {
			places[i].waited *= -1
		}
	}
	byPlace := func(a, b place) int {
		return cmp.Or(cmp.Compare(a.round, b.round), cmp.Compare(b.waited, a.waited))
	}
	slices.SortStableFunc(places, byPlace)

	// Flows take turns: the nth attempt of each is in round n.
	ahead := map[int64]int{}
	for i := range places {
		p := &places[i]
		f, d := l.flows[p.flow], l.destinations[p.destination]
		if !p.retry && d.breaker.prefersNewest(now) {
			p.round = f.breaker.failures // the best probe comes from a tenant that has not failed
			continue
		}

		lane := p.lane(p.retry)
		p.round = f.running + ahead[lane]
		p.waited = now.Sub(latest(p.due, f.startedAt))
		ahead[lane]++
	}
	slices.SortStableFunc(places, byPlace)

	for _, p := range places {
		if p.retry {
			retries = append(retries, *p.candidate)
		} else {
			fresh = append(fresh, *p.candidate)
		}
	}
	return fresh, retries
}

// prefersNewest reports whether c should go before the older work of its flow.
func (l *load) prefersNewest(c candidate, now time.Time) bool {
	f, d := l.flows[c.flow], l.destinations[c.destination]
	return !c.retry && (f.breaker.prefersNewest(now) || d.breaker.prefersNewest(now))
}

// hasWorker reports whether the running attempts leave room for c.
func (l *load) hasWorker(c candidate, now time.Time) bool {
	f, d, tenant := l.flows[c.flow], l.destinations[c.destination], l.tenants[c.tenant]

	// However many destinations hang, a tenant gets half of the queue, and half is kept for
	// destinations that have nothing running.
	half := l.total() / 2
	switch {
	case l.running >= l.total(), tenant.running >= half:
		return false
	case l.running >= half && d.running > 0:
		return false
	case c.bytes > 0 && tenant.bytes >= byteBudget/2:
		return false
	case d.running >= l.concurrency, f.running >= max(1, l.concurrency-1):
		return false
	case c.local:
		return true
	}

	workers := d.window.workers(l.limits, now)
	inWindow := d.running < workers && f.running < f.window.workers(l.limits, now)
	probing := f.breaker.isOpen(now)

	if c.retry {
		// Retries that hang would otherwise collect every worker that new work frees.
		overShare := now.Sub(d.freshAt) < recent && 2*d.retrying >= workers
		if overShare || probing && f.retrying > 0 {
			return false
		}
		return inWindow
	}

	if f.running > f.retrying {
		return inWindow && !probing
	}

	// The tenant has no new work running, so it may use a reserved worker. Those are not spent on the
	// backlog of a failing destination.
	if d.breaker.prefersNewest(now) && now.Sub(c.due) > recent {
		return d.running < workers
	}

	// If even the reserved workers hang, one more tenant gets a try each second.
	stalled := now.Sub(latest(d.freshAt, d.window.succeededAt)) > time.Second
	return d.running < workers+l.reserved() || d.running == d.retrying || stalled
}

// readyAt returns the earliest time at which rate limits and breakers let c start.
func (l *load) readyAt(c candidate, now time.Time) time.Time {
	if c.local {
		return now
	}

	f, d := l.flows[c.flow], l.destinations[c.destination]
	return latest(
		f.window.nextAt,
		d.window.nextAt,
		f.breaker.readyAt(c, now),
		d.breaker.readyAt(c, now),
		l.panics.readyAt(c, now),
	)
}
