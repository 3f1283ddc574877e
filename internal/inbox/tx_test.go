package inbox_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestRowsOfAHandlersOwnCommitWithTheMessageOrNotAtAll(t *testing.T) {
	t.Parallel()
	now := clocktest.New(start)
	window := queuememory.SQSFIFO()
	window.DedupWindow = time.Minute
	messages, err := queuememory.New(now, queuememory.Config{Features: &window})
	if err != nil {
		t.Fatal(err)
	}
	db := memory.New()
	calls := 0
	handle := func(ctx context.Context, tx store.DB, d queue.Delivery) error {
		calls++
		if err := outbox.In(tx).Publish(ctx, retryproof.Event{ID: d.ID, Group: "g", At: now.Now()}); err != nil {
			return err
		}
		if calls == 1 {
			return errors.New("in the middle")
		}
		return nil
	}
	c, err := inbox.NewTxConsumer(messages, db, handle, inbox.Config{Consumer: "shop", Clock: now, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	for i, rows := range []int64{0, 1, 1} { // it fails, it works, and it comes again after the queue has forgotten it
		if i != 1 {
			if err := messages.Send(t.Context(), queue.Message{ID: "ev_1", Group: "g"}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := c.RunOnce(t.Context()); (err != nil) != (i == 0) {
			t.Errorf("delivery %d: got %v", i+1, err)
		}
		got, err := outbox.In(db).Stats(t.Context())
		if err != nil || got.Waiting != rows {
			t.Errorf("delivery %d: got %d rows, %v, want %d", i+1, got.Waiting, err, rows)
		}
		now.Advance(5 * time.Minute)
	}
	if calls != 2 {
		t.Errorf("the handler ran %d times, want 2", calls)
	}
}

func TestATxConsumerNeedsAName(t *testing.T) {
	t.Parallel()
	if _, err := inbox.NewTxConsumer(nil, memory.New(), nil, inbox.Config{}); err == nil {
		t.Error("got none, want an error")
	}
}
