package inbox

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// held tracks the deliveries that are being handled.
type held struct {
	mu  sync.Mutex
	all []holding
}

type holding struct {
	queue.Delivery
	since time.Time // at or before the start of the visibility timeout
	until time.Time // the handler's deadline; a hung handler must lose its message
}

func (h *held) add(d queue.Delivery, since, until time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = append(h.all, holding{d, since, until})
}

func (h *held) remove(d queue.Delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = slices.DeleteFunc(h.all, func(o holding) bool { return o.Receipt == d.Receipt })
}

// due returns the deliveries last extended at least age ago, and marks them as extended now.
func (h *held) due(now time.Time, age time.Duration) []queue.Delivery {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = slices.DeleteFunc(h.all, func(o holding) bool { return !now.Before(o.until) })
	var out []queue.Delivery
	for i := range h.all {
		if o := &h.all[i]; now.Sub(o.since) >= age {
			o.since = now
			out = append(out, o.Delivery)
		}
	}
	return out
}

// ExtendOnce extends the deliveries that have used a third of the visibility timeout, and returns
// their number. It must run beside RunOnce if Config.Timeout exceeds that timeout. A failed
// extension is retried after another third.
func (c *Consumer) ExtendOnce(ctx context.Context) (int, error) {
	if !c.features.ExtendsVisibility {
		return 0, nil
	}
	n := 0
	var failures []error
	for _, d := range c.held.due(c.config.Clock.Now(), c.features.Visibility/3) {
		extended, err := c.source.Extend(ctx, d)
		if extended && err == nil {
			n++
		}
		failures = append(failures, err)
	}
	return n, errors.Join(failures...)
}
