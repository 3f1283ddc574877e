package inbox

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// held tracks the deliveries that are being handled.
type held struct {
	mu  sync.Mutex
	all []*holding
}

type holding struct {
	deliveries []queue.Delivery
	since      time.Time // the start of the visibility timeout
	until      time.Time // the handler's deadline; a hung handler must lose its messages
}

func (h *held) add(deliveries []queue.Delivery, since, until time.Time) (remove func()) {
	h.mu.Lock()
	defer h.mu.Unlock()

	added := &holding{deliveries, since, until}
	h.all = append(h.all, added)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.all = slices.DeleteFunc(h.all, func(o *holding) bool { return o == added })
	}
}

// due returns the deliveries last extended at least age ago, and marks them as extended now.
func (h *held) due(now time.Time, age time.Duration) (out []queue.Delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for _, o := range h.all {
		if now.Before(o.until) && now.Sub(o.since) >= age {
			o.since = now
			out = append(out, o.deliveries...)
		}
	}
	return out
}

// ExtendOnce extends the deliveries that have used a third of the visibility timeout, and returns
// their number. It must run beside RunOnce if Config.Timeout exceeds that timeout. A failed
// extension is retried after another third.
func (c *Consumer) ExtendOnce(ctx context.Context) (int, error) {
	due := c.held.due(c.config.Clock.Now(), c.features.Visibility/3)
	if len(due) == 0 || !c.features.ExtendsVisibility {
		return 0, nil
	}

	ctx, cancel := c.bound(ctx)
	defer cancel()
	if extended, err := c.source.Extend(ctx, due...); err != nil || !extended {
		return 0, err
	}
	return len(due), nil
}
