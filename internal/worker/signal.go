package worker

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Signal wakes the background loops that share it when there is new work. The zero value is ready
// to use, and a nil Signal does nothing.
type Signal struct {
	mu       sync.Mutex
	pending  bool          // work was announced while no loop slept, so the next sleep is skipped
	limit    time.Duration // cap on a loop's next sleep while work is expected soon; zero means none
	sleepers map[*context.CancelFunc]bool
}

// Notify announces new work by waking one sleeping background loop. If none is sleeping, the next
// loop that tries to sleep continues immediately.
func (s *Signal) Notify() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	for wake := range s.sleepers {
		delete(s.sleepers, wake)
		(*wake)()
		return
	}
	s.pending = true
}

// Expect makes a background loop poll sooner, because work will soon become due and nothing will
// wake the loop for it. The loop's next sleep lasts at most d. That cap doubles after each sleep
// until it reaches the loop's usual pause.
func (s *Signal) Expect(d time.Duration) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.limit == 0 || d < s.limit {
		s.limit = d
	}
}

// sleep pauses a loop for up to d. It returns early if ctx ends or [Signal.Notify] announces new
// work, and it shortens d to any cap that [Signal.Expect] has set.
func (s *Signal) sleep(ctx context.Context, c clock.Clock, d time.Duration) {
	ctx, wake := context.WithCancel(ctx)
	defer wake()

	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.pending:
		s.pending = false
		return
	case s.limit > 0 && s.limit < d:
		d, s.limit = s.limit, 2*s.limit
	default:
		s.limit = 0
	}

	if s.sleepers == nil {
		s.sleepers = map[*context.CancelFunc]bool{}
	}
	s.sleepers[&wake] = true
	s.mu.Unlock()
	_ = c.Sleep(ctx, d)
	s.mu.Lock()
	delete(s.sleepers, &wake)
}

// Signals collects [Signal] values so that they can be notified together later. The zero value is
// an empty set.
type Signals struct {
	mu   sync.Mutex
	list []*Signal
}

// Add adds a signal to the set.
func (s *Signals) Add(signal *Signal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.list, signal) {
		s.list = append(s.list, signal)
	}
}

// Notify notifies every signal in the set.
func (s *Signals) Notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, signal := range s.list {
		signal.Notify()
	}
}

// minErrorPause is the part of the pause after an error that a [Signal] cannot shorten. It keeps
// frequent notifications from making a failing loop spin.
const minErrorPause = 50 * time.Millisecond

func (c *runner) pause(ctx context.Context, d time.Duration, failed bool) {
	if c.Wake == nil {
		_ = c.config.Clock.Sleep(ctx, d)
		return
	}
	if failed {
		_ = c.config.Clock.Sleep(ctx, min(d, minErrorPause))
	}
	c.Wake.sleep(ctx, c.config.Clock, d)
}
