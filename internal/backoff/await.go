package backoff

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// The bounds of the interval at which [Await] polls.
const (
	minPoll = 25 * time.Millisecond
	maxPoll = 500 * time.Millisecond
)

// Await repeats a duplicate request while another attempt holds its key. attempt returns how long,
// in total, the request may wait, or zero if it has its response. The interval grows with the time
// already waited. Await also returns when ctx is canceled.
func Await(ctx context.Context, c clock.Clock, attempt func() (limit time.Duration)) {
	limit := attempt()
	for began := c.Now(); limit > 0; limit = attempt() {
		waited := c.Now().Sub(began)
		pause := min(max(waited/4, minPoll), maxPoll, limit-waited)
		if pause <= 0 || c.Sleep(ctx, pause) != nil {
			return
		}
	}
}
