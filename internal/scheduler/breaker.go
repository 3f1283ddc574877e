package scheduler

import (
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
)

const (
	// breakAfter is the number of consecutive failures that opens a breaker.
	breakAfter = 5

	// lapseAfter is how long a breaker stays open after a probe was due. Without new work there may
	// never be a success to close it.
	lapseAfter = 30 * time.Second

	// keepFailuresFor is how long an idle flow or destination keeps its count of failures.
	keepFailuresFor = 10 * time.Minute

	// waryFor is how long the newest work still goes first after a breaker has closed. The items that
	// opened it may be about to do so again.
	waryFor = 5 * time.Second

	// newWorkPause is the longest wait for a probe of work that is newer than that of every earlier probe.
	newWorkPause = 3 * time.Second
)

// The pauses between probes, by what a failed probe costs.
var (
	harmlessPause = backoff.Doubling{Min: time.Second, Max: 2 * time.Second}
	harmfulPause  = backoff.Doubling{Min: time.Second, Max: 8 * time.Second}
)

// A breaker spaces attempts out while they keep failing. The zero value is closed.
type breaker struct {
	failures int // since the latest success
	failing  witnesses
	tripped  bool // those failures are too many to be chance
	failedAt time.Time
	closedAt time.Time

	pause  time.Duration // the time between two probes; zero while the breaker is closed
	probes int

	// New work and retries probe separately, so that neither starves the other.
	probedAt, retriedAt time.Time

	// newSince is the due time after which work counts as new: that of the newest probe's work, or when
	// the breaker opened. The time of a probe would not do, because its turn may have missed newer work.
	newSince time.Time

	// Calls with a stake have longer pauses on top of these, which do not lapse.
	doubts doubts
}

// isOpen reports whether attempts are limited to probes.
func (b *breaker) isOpen(now time.Time) bool { return b.pause > 0 && b.isFailing(now) }

// isFailing reports whether the recent attempts have all failed.
func (b *breaker) isFailing(now time.Time) bool {
	return b.tripped && now.Sub(b.failedAt) < b.pause+lapseAfter
}

// prefersNewest reports whether the oldest work may be what makes attempts fail.
func (b *breaker) prefersNewest(now time.Time) bool {
	return b.isFailing(now) || now.Sub(b.closedAt) < waryFor
}

// readyAt returns the earliest time at which the attempt c may start. That is now, unless the
// breaker is open and lets only occasional attempts through as probes. Retries and new work each
// wait from their own last probe.
func (b *breaker) readyAt(c candidate, now time.Time) time.Time {
	switch {
	case !b.isOpen(now):
		return now
	case c.retry:
		return b.retriedAt.Add(b.pause)
	case c.due.After(b.newSince):
		// Work that is newer than every probe may succeed where the backlog fails, so it waits less.
		return b.probedAt.Add(min(b.pause, newWorkPause))
	}
	return b.probedAt.Add(b.pause)
}

// start counts an attempt at c as a probe, if the breaker is open.
func (b *breaker) start(c candidate, now time.Time) {
	if !b.isOpen(now) {
		return
	}

	b.probes++
	if c.retry {
		b.retriedAt = now
	} else {
		b.probedAt = now
		b.newSince = latest(b.newSince, c.due)
	}
}

// succeed closes the breaker. It keeps only the time at which the failures ended; see [waryFor].
func (b *breaker) succeed(now time.Time) {
	closedAt := b.closedAt
	if b.isFailing(now) {
		closedAt = now
	}
	*b = breaker{closedAt: closedAt}
}

// fail counts a failure. The caller decides whether that trips or opens the breaker.
func (b *breaker) fail(f flow, now time.Time) {
	b.failures++
	b.failedAt = now
	b.failing.add(f, now)
}

// open opens the breaker or, after a failed probe, lengthens its pause.
func (b *breaker) open(pauses backoff.Doubling, now time.Time) {
	if b.pause == 0 { // it was closed, so the wait for the first probes begins now
		b.probedAt, b.retriedAt = now, now
		b.newSince = now
	}
	b.pause = pauses.After(b.probes + 1)
}

// witnesses are the five distinct flows that have most recently had a problem, newest first.
type witnesses [5]struct {
	flow flow
	at   time.Time
}

// add records that the flow f has had the problem, by moving it to the front of the list. If f was
// not in the list, the oldest flow drops out.
func (w *witnesses) add(f flow, now time.Time) {
	i := 0
	for i < len(w)-1 && w[i].flow != f {
		i++
	}
	copy(w[1:], w[:i])
	w[0].flow, w[0].at = f, now
}

// several reports whether more than one flow has had the problem.
func (w *witnesses) several() bool { return !w[1].at.IsZero() }

// widespreadSince reports whether five flows have had the problem after t.
func (w *witnesses) widespreadSince(t time.Time) bool { return w[len(w)-1].at.After(t) }

// widespread reports whether five flows have had the problem.
func (w *witnesses) widespread() bool { return w.widespreadSince(time.Time{}) }
