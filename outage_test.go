package retryproof_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
)

func TestSubscribe_UnacknowledgedCommitIsNotDeadLettered(t *testing.T) {
	t.Parallel()
	first := newApp(t)
	q, err := queuememory.New(first.clock, queuememory.Config{})
	first.must(err)

	a := first.replica(func(c *retryproof.Config) { c.Queue = q })
	a.must(q.Subscribe(t.Context(), "shop/billing"))
	a.must(a.Subscribe("billing", func(ctx context.Context, tx store.DB, _ retryproof.Message) error {
		return credit(ctx, tx, "ann", 1)
	}, retryproof.WithMaxAttempts(1)))

	// A recent success makes the next failure look specific to its message.
	a.must(q.Send(t.Context(), queue.Message{ID: "1", Group: "g"}))
	a.wantStep("consume:billing", 1)

	a.db.intercept = func(name string, call func() error) error {
		if name == "inbox.apply" {
			return store.Unconfirmed(errBoom)
		}
		return call()
	}
	a.must(q.Send(t.Context(), queue.Message{ID: "2", Group: "g"}))
	_, _ = a.step("consume:billing")
	a.wantBalance("ann", 1)

	a.db.intercept = nil
	a.clock.Advance(time.Minute)
	a.wantStep("consume:billing", 1)
	a.wantBalance("ann", 2)
}
