package notify_test

import (
	"context"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestAdd_InABatchNeedsTheContextOfOneMessage(t *testing.T) {
	t.Parallel()
	env, mailer := retrytest.New(t, memory.New()), failing(0, nil)
	notifier, err := notify.New(env.Client, "mail", through(notify.Channel{Provider: mailer, Direct: true}))
	if err != nil {
		t.Fatal(err)
	}

	err = env.Client.SubscribeBatch("receipts", func(ctx context.Context, tx store.DB, batch []retryproof.Message) error {
		for _, m := range batch {
			receipt := message("ann", m.ID)
			receipt.Since = env.Now()
			if err := notifier.Add(ctx, tx, receipt); retrytype.CodeOf(err) != retrytype.CodeInvalid {
				t.Errorf("with the batch's context: got %v, want CodeInvalid", err)
			}
			if err := notifier.Add(m.Context(ctx), tx, receipt); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	env.Send("", queue.Message{}, queue.Message{})
	env.Drain()
	if got := len(mailer.messages()); got != 2 {
		t.Errorf("got %d emails, want 2", got)
	}
}
