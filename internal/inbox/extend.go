package inbox

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// held tracks the deliveries that are being handled, so that their visibility timeout can be
// extended.
type held struct {
	mu  sync.Mutex
	all []*holding
}

type holding struct {
	deliveries []queue.Delivery
	since      time.Time // when the messages were received or their visibility timeout was last extended
	until      time.Time // the handler's deadline, after which the visibility timeout is not extended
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

// due returns the deliveries whose visibility timeout was started or last extended at least age
// ago, and marks them as extended now.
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

// ExtendOnce renews the visibility timeout of each message that is still being handled after a
// third of that timeout, and returns how many it renewed. It must run concurrently with RunOnce if
// Config.Timeout exceeds the visibility timeout. A failed renewal is retried after another third.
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
