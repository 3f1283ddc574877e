package scheduler

// This file brings the free places of a shared limit to the queues that are waiting for one.
//
// If every queue of every process tried for each free place, the cost of a call would grow with the fleet. So a
// queue that has found the limit full takes no more. The limit's task reads the row for all queues of its process,
// without a lock, and wakes those that can get a place. And a process offers the places that it has freed to the
// others only if its own queues do not take them.

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
)

// mayScan reports whether a turn should look for due work now, as far as the limit is concerned.
//
// A queue that is waiting for a place scans only for work that needs none, such as a request that was given up.
// One process is enough for that: the one that holds the queue's places or keeps its waiting entry. The others
// scan every few seconds, in case that process has stopped.
func (s *share) mayScan(now time.Time, announced bool) bool {
	s.limit.mu.Lock()
	defer s.limit.mu.Unlock()

	if s.fullAt.IsZero() {
		return true
	}
	sinceScan := now.Sub(s.fullAt).Abs()
	isListed := s.held > 0 || now.Sub(s.listedAt).Abs() < waitingLasts

	switch {
	case !isListed && !announced && sinceScan < waitingLasts:
		s.limit.ask(now)
		return false
	case sinceScan < sharedPause, s.returns != s.stored: // a returned place wakes the queue once it is written
		s.wake.Expect(sharedPause)
		return false
	}
	return true
}

// waitsForPlace reports whether all of the due work needs a place, and the queue has found the limit full. It then
// has the limit's task look for one.
func (q *Queue[T]) waitsForPlace(ctx context.Context, due []candidate) bool {
	if q.share == nil || !worker.Loops(ctx) { // a caller that takes single steps has no such task running
		return false
	}
	if slices.ContainsFunc(due, func(c candidate) bool { return c.local }) {
		return false
	}

	l, now := q.share.limit, q.Clock.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	if q.share.fullAt.IsZero() {
		return false
	}
	q.share.fullAt = now
	l.ask(now)
	return true
}

// ask has the limit's task look for free places, unless it has just done so: one poll wakes all of the queues.
// The caller holds l.mu.
func (l *sharedLimit) ask(now time.Time) {
	if now.Sub(l.lookedAt).Abs() >= sharedPause {
		l.asked = true
		l.wake.Notify()
	}
}

// isFull reports whether the queue is waiting for a place.
func (s *share) isFull() bool {
	if s == nil {
		return false
	}
	s.limit.mu.Lock()
	defer s.limit.mu.Unlock()
	return !s.fullAt.IsZero()
}

// PlacesFreed reports that another process has freed places of the named limit.
func (s *Scheduler) PlacesFreed(name string) {
	s.registry.Lock()
	limit := s.limits[name]
	s.registry.Unlock()
	if limit == nil {
		return
	}

	limit.mu.Lock()
	defer limit.mu.Unlock()
	for _, share := range limit.shares {
		share.freed = true
		if !share.fullAt.IsZero() {
			limit.asked = true
			limit.wake.Notify()
		}
	}
}

// lookIfAsked reads the limit's row, and wakes the queues that can get a place.
func (l *sharedLimit) lookIfAsked(ctx context.Context) error {
	l.mu.Lock()
	asked := l.asked
	if asked {
		l.asked, l.lookedAt = false, l.Clock.Now()
	}
	l.mu.Unlock()
	if !asked {
		return nil
	}

	// A slow read must not make this task late for a renewal.
	ctx, cancel := l.Clock.WithTimeout(ctx, renewPlacesEvery/2)
	defer cancel()

	rows, err := l.DB.Read(ctx, l.settingsKey(l.id()))
	l.noteFailure(err)
	if err != nil {
		return err // the next poll asks again
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.wakeWaiting(l.holdersOf(l.decode(l.id(), rows[0]), l.Clock.Now()))
	return nil
}

// wakeWaiting wakes the waiting queues whose take would change list, and reports whether one of them can get a
// place. The caller holds l.mu.
func (l *sharedLimit) wakeWaiting(list holders) (wanted bool) {
	now := l.Clock.Now()
	for _, s := range l.shares {
		if s.fullAt.IsZero() {
			continue
		}
		if _, free := s.placesIn(list, s.held); free > 0 || list.needsWaiting(s.queue, now) {
			wanted = wanted || free > 0
			s.fullAt = time.Time{}
			s.wake.Notify()
		}
	}
	return wanted
}

// passOn gives the places that w has freed to the queues of this process, and decides when to offer what those
// leave to the other processes.
func (l *sharedLimit) passOn(ctx context.Context, w write) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, s := range l.shares {
		s.freed = true
	}
	l.spare += w.freed
	wantedHere := l.wakeWaiting(w.list) && worker.Loops(ctx)

	switch {
	case !l.offerAt.IsZero(): // the queues that an earlier write has woken are about to take places
	case wantedHere:
		l.offerAt = l.Clock.Now().Add(sharedPause)
	default:
		l.offerAt = l.Clock.Now()
	}
}

// offerIfDue offers the spare places, once the queues of this process have had their time to take them.
func (l *sharedLimit) offerIfDue() {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.offerAt.IsZero() {
		return
	}
	if wait := l.offerAt.Sub(l.Clock.Now()); wait > 0 && wait <= sharedPause {
		l.wake.Expect(wait)
		return
	}

	if l.spare > 0 {
		l.offer()
	}
	l.spare, l.offerAt = 0, time.Time{}
}

func (l *sharedLimit) offer() {
	if l.OfferPlaces != nil {
		l.OfferPlaces(l.name)
	}
}
