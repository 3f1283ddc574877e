package scheduler

// This file applies the policy within the limits that all queues of a process share.

import (
	"slices"
	"sync"
	"time"
)

// inFlight describes the attempts of all of a client's queues.
type inFlight struct {
	mu sync.Mutex // guards every field; lock it after a queue's mu

	// Written by the turns of every queue, and by their attempts as they end.
	bytes  int // how much of [byteBudget] they use
	staked int // how many have a stake

	// Written by the attempts that run in isolation; see [Queue.isolate].
	suspects  int       // how many those are
	suspectAt time.Time // when the latest of those began
}

// add counts each of the attempts n times, where n is 1 or -1.
func (f *inFlight) add(n int, attempts ...candidate) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.addLocked(n, attempts)
}

func (f *inFlight) addLocked(n int, attempts []candidate) {
	for _, c := range attempts {
		f.bytes += n * c.bytes
		if c.staked {
			f.staked += n
		}
	}
}

// choose returns the due candidates that may start now, and how long until another may, if that is
// only a matter of time. The chosen ones count against the limits that all queues of the process
// share until unreserve is called, and must not be modified before that.
func (q *Queue[T]) choose(due []candidate) (chosen []candidate, wait time.Duration, unreserve func()) {
	now := q.Clock.Now()
	process := &q.root().inFlight

	q.mu.Lock()
	defer q.mu.Unlock()
	process.mu.Lock()
	defer process.mu.Unlock()

	allowed := due
	if process.suspects > 0 && now.Sub(process.suspectAt) < maxIsolation {
		allowed = slices.DeleteFunc(slices.Clone(due), func(c candidate) bool { return c.staked })
	}

	// While the limit is full or the rate used up, calls would be chosen again and again, and keep out the rest.
	onlyLocal := q.rateAt.Sub(now) > maxRateSleep
	if q.share != nil || onlyLocal {
		local := slices.DeleteFunc(slices.Clone(allowed), func(c candidate) bool { return !c.local })
		chosen, wait = choose(q.load, local, process.bytes, now)
	}
	if len(chosen) == 0 && !onlyLocal {
		chosen, wait = choose(q.load, allowed, process.bytes, now)
	}
	if len(allowed) < len(due) {
		wait = sooner(wait, sharedPause)
	}

	process.addLocked(+1, chosen)
	return chosen, wait, func() { process.add(-1, chosen...) }
}
