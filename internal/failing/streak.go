// Package failing makes failing background work visible. It logs the causes at a bounded rate, and
// raises an alert when a whole queue fails rather than a few of its items. Its state is that of one
// process, and never affects what runs.
package failing

import (
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
)

const (
	// A queue is failing once this many sources have failed, for this long, without any success.
	alertSources = 3
	alertAfter   = 5 * time.Minute

	// lapseAfter ends a streak without further attempts. Its work may have been canceled, or have
	// succeeded in another process.
	lapseAfter = 30 * time.Minute

	repeatAlertAfter = 15 * time.Minute
)

// A Failure is an attempt that has not succeeded.
type Failure struct {
	// Source is what could explain the failure by itself, such as the item or its receiver.
	Source string

	// FirstTriedAt is the time of the item's first attempt.
	FirstTriedAt time.Time

	Cause string
}

// Streak follows the failures of a queue since its latest success. The zero value is ready to use.
type Streak struct {
	mu              sync.Mutex
	succeededAt     time.Time
	firstAt, lastAt time.Time
	sources         []string // distinct, and at most alertSources

	alerts backoff.Throttle
}

// Succeed ends the streak.
func (s *Streak) Succeed(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.succeededAt = now
	s.sources = nil
}

// Fail adds a failure, and logs an alert if the whole queue is failing.
func (s *Streak) Fail(logger *slog.Logger, f Failure, now time.Time) {
	s.add(f, now)
	if s.Failing(now) && s.alerts.Allow(now, repeatAlertAfter) {
		logger.Error("all work of this kind is failing; fix the cause, such as a wrong password",
			"error", clip.Text(f.Cause, clip.Reason))
	}
}

// add extends the series of failures with f, or starts a new one after a success or a long pause.
// It collects the distinct sources that have failed.
func (s *Streak) add(f Failure, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if now.Sub(s.lastAt) > lapseAfter {
		s.sources = nil
	}
	if len(s.sources) == 0 {
		s.firstAt = now
	}
	s.lastAt = now

	// Do not count an item that was already failing when another one succeeded, because the fault lies
	// with that item. When traffic is low, the retries of such items may be the only attempts, and
	// would raise a false alert.
	if f.FirstTriedAt.Before(s.succeededAt) {
		return
	}
	if len(s.sources) < alertSources && !slices.Contains(s.sources, f.Source) {
		s.sources = append(s.sources, f.Source)
	}
}

// Failing reports whether the whole queue is failing.
func (s *Streak) Failing(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.sources) < alertSources || now.Sub(s.lastAt) > lapseAfter {
		return false
	}
	return s.lastAt.Sub(s.firstAt) >= alertAfter
}
