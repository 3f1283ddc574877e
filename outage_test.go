package retryproof_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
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

	unconfirmed := func(name string, call func() error) error {
		if name == "inbox.apply" {
			return store.Unconfirmed(errBoom)
		}
		return call()
	}
	a.db.intercept = unconfirmed
	a.must(q.Send(t.Context(), queue.Message{ID: "1", Group: "g"}))
	_, _ = a.step("consume:billing")

	// A success in between makes the next failure look specific to its message.
	a.db.intercept = nil
	a.must(q.Send(t.Context(), queue.Message{ID: "2", Group: "other"}))
	a.wantStep("consume:billing", 1)

	a.db.intercept = unconfirmed
	a.clock.Advance(time.Second)
	_, _ = a.step("consume:billing")
	a.wantBalance("ann", 1)

	a.db.intercept = nil
	a.clock.Advance(time.Minute)
	a.wantStep("consume:billing", 1)
	a.wantBalance("ann", 2)
}

// unreadableInbox fails the library's own statements inside an otherwise healthy transaction.
type unreadableInbox struct{ *faultyDB }

func (u unreadableInbox) Within(store.DB) store.DB {
	down := &faultyDB{Store: u.Store}
	down.fail()
	return down
}

func TestSubscribe_MessageThatCannotBeDeduplicatedIsNotHandled(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		id    string
		idErr error
		code  retrytype.Code
	}{
		{"1", nil, retrytype.CodeUnavailable},
		{"1", errBoom, retrytype.CodePermanent},
		{"", nil, retrytype.CodePermanent},
	} {
		a := newApp(t)
		q, err := queuememory.New(a.clock, queuememory.Config{})
		a.must(err)

		config := a.Config()
		config.Queue = q
		a.Client, err = retryproof.New(unreadableInbox{a.db}, config)
		a.must(err)

		extract := func(retryproof.Message) (string, error) { return test.id, test.idErr }
		a.must(q.Subscribe(t.Context(), "shop/billing"))
		a.must(a.Subscribe("billing", func(context.Context, store.DB, retryproof.Message) error {
			t.Error("the handler ran")
			return nil
		}, retryproof.WithMessageID(extract)))

		a.must(q.Send(t.Context(), queue.Message{ID: "1", Group: "g"}))
		a.wantError(errOf(a.step("consume:billing")), retrytype.NotDone, test.code)
	}
}
