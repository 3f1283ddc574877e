package worker

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// quietPeriod is how long a failing loop must go without an error before it is logged as recovered,
// unless it processes an item sooner. It is longer than the default maximum retry delay of a failed
// event or message, so that the wait between two retries is not mistaken for recovery.
const quietPeriod = 2 * time.Minute

// flappingAfter is how often a loop can start failing, without a quietPeriod in between, before
// progress stops counting as recovery. In a partial outage, failures and successes alternate.
const flappingAfter = 3

// health follows the results of a loop, for the log and for [Group.Failing].
type health struct {
	name   string
	config Config

	callFailed atomic.Bool // as in runner

	mu       sync.Mutex
	episodes int       // how often the loop has started failing since its last quietPeriod
	failures int       // since the loop last recovered
	failedAt time.Time // the latest of them
	erredAt  time.Time // when a step last returned an error, even one that is not logged
	stuckAt  time.Time // since when every step has failed without processing an item, or zero
}

// record takes the result of a step that has processed n items. It logs one line when the loop
// starts failing and one when it recovers, and tracks since when the loop has made no progress.
func (h *health) record(n int, err error) {
	now := h.config.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()

	if n > 0 || err == nil {
		h.stuckAt = time.Time{}
	} else if h.stuckAt.IsZero() {
		h.stuckAt = now
	}

	quiet := now.Sub(h.failedAt) >= quietPeriod
	if quiet {
		h.episodes = 0
	}

	if err != nil {
		h.erredAt = now
		for _, unlogged := range h.config.Unlogged {
			if errors.Is(err, unlogged) {
				return
			}
		}
		if h.failures == 0 || quiet {
			h.episodes++
			h.config.Logger.Warn("background task failed; retrying", "task", h.name, "error", err)
		}
		h.failures++
		h.failedAt = now
		return
	}

	// Starting another call, or waiting for its turn, does not show that a call can succeed.
	if h.callFailed.Load() {
		return
	}

	// A step that finds no work proves little, because the failing item may be waiting for its
	// retry.
	progressed := n > 0 && h.episodes < flappingAfter
	works := progressed || quiet
	if works && h.failures > 0 {
		h.config.Logger.Info("background task recovered", "task", h.name, "after_failures", h.failures)
		h.failures = 0
	}
}

func (h *health) stuckSince(t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.stuckAt.IsZero() && !h.stuckAt.After(t)
}

func (h *health) erredSince(t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.erredAt.IsZero() && !h.erredAt.Before(t)
}
