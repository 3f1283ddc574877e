package inbox

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// held are the deliveries that this consumer has received and not ended.
type held struct {
	mu  sync.Mutex
	all []holding
}

type holding struct {
	queue.Delivery
	// since is when the visibility timeout began, or earlier.
	since time.Time
	// until is when its budget is used up: whoever still works on it then does not heed
	// its context, or is gone, and the message must come again.
	until time.Time
}

func (h *held) add(ds []queue.Delivery, since, until time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, d := range ds {
		h.all = append(h.all, holding{d, since, until})
	}
}

func (h *held) remove(d queue.Delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = slices.DeleteFunc(h.all, func(o holding) bool { return o.Receipt == d.Receipt })
}

// due returns what has been held for longer than age, and counts it as extended now.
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

// ExtendOnce extends the deliveries that RunOnce is working on and that have used up a third
// of the queue's visibility timeout, and returns how many. A Budget longer than that timeout
// needs it, in a loop of its own beside that of RunOnce. One that cannot be extended is tried
// again after another third; a message whose delivery ends all the same is delivered again,
// and its effect is still written once.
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
