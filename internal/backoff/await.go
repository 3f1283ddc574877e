package backoff

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// The bounds of the interval between the polls of a [Wait].
const (
	minPoll = 25 * time.Millisecond
	maxPoll = 500 * time.Millisecond
)

// Wait paces a request that polls until another one has ended.
type Wait struct {
	clock clock.Clock
	began time.Time
}

// NewWait begins a wait.
func NewWait(c clock.Clock) Wait { return Wait{clock: c, began: c.Now()} }

// Pause sleeps until the next poll. It reports false if the whole wait has lasted for limit, or ctx has
// ended.
func (w Wait) Pause(ctx context.Context, limit time.Duration) bool {
	if limit <= 0 {
		return false
	}
	waited := w.clock.Now().Sub(w.began)
	pause := min(max(waited/4, minPoll), maxPoll, limit-waited)
	return pause > 0 && w.clock.Sleep(ctx, pause) == nil
}
