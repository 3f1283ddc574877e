package scheduler

import (
	"cmp"
	"slices"
	"time"
)

// A candidate is a due row, as the policy sees it.
type candidate struct {
	flow
	row    int // identifies it to the caller
	due    time.Time
	bytes  int  // the size of its input, if that is large
	retry  bool // it has been attempted before
	local  bool // its attempt makes no call
	staked bool // see Queue.HasStake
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
func (l limits) reserved() int { return min(1+l.concurrency/8, maxReserved, l.concurrency-1) }

// shared is the number of a destination's other workers, and so its largest window.
func (l limits) shared() int { return l.concurrency - l.reserved() }

// total is the number of workers for all destinations together.
func (l limits) total() int { return 4 * max(l.concurrency, 64) }

const (
	// maxClaim is the number of rows per claim. They fit in one transaction on every store, unless
	// they are large.
	maxClaim = 48

	// maxReserved is the highest value of [limits.reserved].
	maxReserved = 4

	// retryShare means that one start in this many is offered to a retry.
	retryShare = 4

	// recent is how long work counts as newly arrived.
	recent = 10 * time.Second

	// byteBudget limits the large inputs that a process works on at a time. An attempt holds about ten
	// copies of its input while it decodes and stores it.
	byteBudget = 8 << 20
	largeInput = 16 << 10

	// sharedPause is the time between two looks at what the other queues have in flight.
	sharedPause = 100 * time.Millisecond
)

// choose returns the candidates that may start now, most deserving first. bytes is how much of
// [byteBudget] the process is using. If some only have to wait, wait is the time until one may start.
//
// It changes none of its arguments.
func choose(current *load, due []candidate, bytes int, now time.Time) (chosen []candidate, wait time.Duration) {
	planned := current.copyFor(due)
	defer planned.recycle()

	fresh, retries := planned.order(due, now)
	chosen = slices.Grow(chosen, min(len(due), maxClaim, current.concurrency))

	for len(chosen) < maxClaim && len(fresh)+len(retries) > 0 {
		retrysTurn := planned.started%retryShare == retryShare-1 || len(fresh) == 0

		var c candidate
		if retrysTurn && len(retries) > 0 {
			c, retries = *retries[0], retries[1:]
		} else {
			c, fresh = *fresh[0], fresh[1:]
		}

		if !planned.hasWorker(c, now) {
			continue
		}
		if at := planned.readyAt(c, now); at.After(now) {
			wait = sooner(wait, at.Sub(now))
			continue
		}
		if c.bytes > 0 && bytes >= byteBudget {
			wait = sooner(wait, sharedPause)
			continue
		}

		planned.start(c, now)
		bytes += c.bytes
		chosen = append(chosen, c)
	}
	return chosen, wait
}

// sooner returns the shorter of two waits. Zero means that there is nothing to wait for.
func sooner(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return a + b // the one that is set, if any
	}
	return min(a, b)
}

// A rank is the position of a candidate in [load.order].
type rank struct {
	*candidate
	round  int           // lower goes first
	waited time.Duration // within a round, longer goes first
}

// order splits the due candidates into new work and retries, each in the order in which they get
// workers. Flows, each the work of one tenant for one destination, alternate, and the one with the
// fewest running attempts goes first. During an outage, new work of the tenants with the fewest
// failures goes first instead.
//
// The results are valid until l is recycled.
func (l *load) order(due []candidate, now time.Time) (fresh, retries []*candidate) {
	// Within a flow the oldest work goes first, unless that is what keeps failing.
	l.ranks = l.ranks[:0]
	for i, c := range due {
		r := rank{candidate: &due[i], waited: now.Sub(c.due)}
		if l.prefersNewest(c, now) {
			r.waited *= -1
		}
		l.ranks = append(l.ranks, r)
	}
	byRank := func(a, b rank) int {
		return cmp.Or(cmp.Compare(a.round, b.round), cmp.Compare(b.waited, a.waited))
	}
	slices.SortStableFunc(l.ranks, byRank)

	// Flows take turns: the nth attempt of each is in round n.
	ahead := map[int64]int{}
	for i := range l.ranks {
		r := &l.ranks[i]
		own, dest := l.flows[r.flow], l.destinations[r.destination]
		outage := dest.breaker.prefersNewest(now) || dest.breaker.doubts.flows.widespread()
		if !r.retry && outage {
			r.round = own.breaker.failures // the best probe comes from a tenant that has not failed
			continue
		}

		lane := r.lane(r.retry)
		r.round = own.running + ahead[lane]
		r.waited = now.Sub(latest(r.due, own.servedAt))
		ahead[lane]++
	}
	slices.SortStableFunc(l.ranks, byRank)

	l.fresh, l.retries = l.fresh[:0], l.retries[:0]
	for _, r := range l.ranks {
		if r.retry {
			l.retries = append(l.retries, r.candidate)
		} else {
			l.fresh = append(l.fresh, r.candidate)
		}
	}
	return l.fresh, l.retries
}

// prefersNewest reports whether c should go before older work of the same tenant and destination. That
// applies to new work while calls are failing, because the older items may be the cause.
func (l *load) prefersNewest(c candidate, now time.Time) bool {
	f, d := l.flows[c.flow], l.destinations[c.destination]
	failing := f.breaker.prefersNewest(now) || d.breaker.prefersNewest(now) || len(l.rationedBy(c)) > 0
	return !c.retry && failing
}

// hasWorker reports whether the running attempts leave room for c. Besides the fixed limits, it
// applies the adaptive concurrency (window) of c's tenant and of its destination, with exceptions
// that keep retries and hanging calls from starving new work.
func (l *load) hasWorker(c candidate, now time.Time) bool {
	if !l.withinFixedLimits(c) {
		return false
	}
	if c.local {
		return true // it makes no call, so the health of its destination does not matter
	}

	own, dest := l.flows[c.flow], l.destinations[c.destination]
	workers := dest.window.workers(l.limits, now)
	inWindow := dest.running < workers && own.running < own.window.workers(l.limits, now)
	probing := own.breaker.isOpen(now)

	if c.retry {
		// While new work is arriving, retries get half of the workers. Retries that hang would
		// otherwise collect every worker that new work frees.
		hasNewWork := now.Sub(dest.freshAt) < recent
		if hasNewWork && 2*dest.retrying >= workers {
			return false
		}
		if probing && own.retrying > 0 {
			return false // an open breaker allows one retry at a time
		}
		return inWindow
	}

	runsNewWork := own.running > own.retrying
	if runsNewWork {
		return inWindow && !probing
	}

	// The tenant has no new work running, so it may use a reserved worker. Those are not spent on
	// the backlog of a failing destination.
	isBacklog := now.Sub(c.due) > recent
	if isBacklog && dest.breaker.prefersNewest(now) {
		return dest.running < workers
	}
	if dest.running < workers+l.reserved() {
		return true
	}
	if dest.running == dest.retrying {
		return true // retries alone must not keep new work out
	}

	// If even the reserved workers hang, one more tenant gets a try each second.
	lastProgress := latest(dest.freshAt, dest.window.succeededAt)
	return now.Sub(lastProgress) > time.Second
}

// withinFixedLimits reports whether c fits the limits that do not depend on the results of calls.
func (l *load) withinFixedLimits(c candidate) bool {
	own, dest := l.flows[c.flow], l.destinations[c.destination]
	tenant := l.tenants[c.tenant]

	if l.running >= l.total() || dest.running >= l.concurrency {
		return false
	}

	// However many of its destinations hang, a tenant gets half of the workers and of the memory.
	half := l.total() / 2
	if tenant.running >= half {
		return false
	}
	if c.bytes > 0 && tenant.bytes >= byteBudget/2 {
		return false
	}

	// Half of the workers are kept for destinations that have nothing running.
	if l.running >= half && dest.running > 0 {
		return false
	}

	// A tenant leaves one of a destination's workers to the others, unless there is only one.
	return own.running < max(1, l.concurrency-1)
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
		l.stakeAt(c, now),
	)
}
