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

// lastCallAt returns the earliest time at which rec may make its last extra call. Empty lookups can
// allow a record up to maxSearchGrants extra calls. lastCallAt returns zero unless exactly one is left.
//
// The wait keeps an outage from using up that call. It is shorter if the destination has handled some
// other call since the previous call of rec.
func (e *Engine) lastCallAt(rec *Record) time.Time {
	if rec.SearchGrants != maxSearchGrants-1 {
		return time.Time{}
	}

	calledAt := e.calledAt(rec)
	if e.successes.latest(rec.Destination).After(calledAt) {
		return calledAt.Add(shortLastCallPause)
	}
	return calledAt.Add(longLastCallPause)
}

// calledAt estimates when the latest call of rec began that may have taken effect. rec.DoubtUntil is
// normally the end of the lease for that call, so calledAt subtracts the length of a lease.
func (e *Engine) calledAt(rec *Record) time.Time {
	return rec.DoubtUntil.Add(-scheduler.Lease(e.config.RecoveryTimeout))
}

// limitLastCallPause shortens the pause between two attempts at rec while rec waits for its last extra
// call; see [Engine.lastCallAt]. That wait drops to shortLastCallPause as soon as a process sees the
// destination handle another call, which can happen at any time. So one attempt is due when
// shortLastCallPause ends, and further attempts follow at that interval.
func (e *Engine) limitLastCallPause(rec *Record, pause time.Duration, now time.Time) time.Duration {
	untilLastCall := e.lastCallAt(rec).Sub(now)
	if untilLastCall <= 0 {
		return pause
	}

	untilShortPauseEnds := e.calledAt(rec).Add(shortLastCallPause).Sub(now)
	if untilShortPauseEnds > 0 {
		return min(pause, untilShortPauseEnds)
	}
	return min(pause, untilLastCall, shortLastCallPause)
}

// lacksSuccessFor reports whether this process would delay the last extra call of rec only because it
// has not seen the destination handle another call; see [Engine.lastCallAt]. Another replica may have
// seen such a success, and could then make the call now.
func (e *Engine) lacksSuccessFor(rec *Record, now time.Time) bool {
	switch {
	case !now.Before(e.lastCallAt(rec)):
		return false
	case rec.Calls < rec.Granted: // an operator has requested a call
		return false
	case rec.GivesUp(now), rec.CancelRequested, rec.UnconfirmedFailure != nil: // the attempt may end it
		return false
	case !e.awaitsSettledSearch(rec, now), !e.wouldSettle(rec, now):
		return false
	}
	return now.Sub(e.calledAt(rec)) >= shortLastCallPause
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
