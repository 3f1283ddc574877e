package engine

// This file keeps an outage from using up the last call that settled searches allow a record.
//
// The scheduler's breaker spaces out the calls of a backlog, but each process has its own, and a few
// records never open it. So the record also waits, from a time that every replica can read.

import (
	"maps"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
)

// The pause before the last call is the short one if the provider has since handled another call.
const (
	shortLastCallPause = 3 * time.Minute
	longLastCallPause  = time.Hour
)

// lastCallAt returns the earliest time of the last extra call that empty lookups can allow rec (see
// maxSearchGrants), or zero if its next call is not that one. The wait keeps an outage from using
// up that call, so it is shorter if the destination has since handled another call.
func (e *Engine) lastCallAt(rec *Record) time.Time {
	if rec.SearchGrants != maxSearchGrants-1 {
		return time.Time{}
	}

	// The doubt about a call lasts until the end of its lease.
	calledAt := rec.DoubtUntil.Add(-scheduler.Lease(e.config.RecoveryTimeout))
	if e.successes.latest(rec.Destination).After(calledAt) {
		return calledAt.Add(shortLastCallPause)
	}
	return calledAt.Add(longLastCallPause)
}

// successes holds, for each destination, when this process began the latest call that it handled.
type successes struct {
	mu       sync.Mutex
	beganAt  map[string]time.Time
	prunedAt time.Time
}

// add notes that destination has handled a call that began at the given time, and occasionally
// deletes the entries that are too old to matter.
func (s *successes) add(destination string, began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.beganAt == nil {
		s.beganAt = map[string]time.Time{}
	}
	s.beganAt[destination] = began

	// An older success cannot shorten any pause.
	oldest := began.Add(-longLastCallPause)
	if s.prunedAt.Before(oldest) {
		maps.DeleteFunc(s.beganAt, func(_ string, at time.Time) bool { return at.Before(oldest) })
		s.prunedAt = began
	}
}

func (s *successes) latest(destination string) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.beganAt[destination]
}
