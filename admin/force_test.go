package admin_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func forced(c admin.Command) admin.Command {
	c.Force = true
	return c
}

func TestRetry_RunsWorkEarlyOnlyIfForced(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.callErr = nil
	var ids []string
	for _, key := range []string{"a", "b"} {
		equal(t, "Start", s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := s.pay.Start(ctx, tx, scope("ann", key), "rent", retryproof.At(s.clock.Now().Add(5*day)))
			return err
		}), nil)
		ids = append(ids, string(s.pay.ID(scope("ann", key))))
	}

	s.submit(s.Admin, command(admin.Retry, ids[0], "operation/pay/"+ids[1]), admin.Failed, admin.Failed)
	s.step("recover:pay")
	equal(t, "calls", s.calls, 0)

	for _, id := range ids {
		s.submit(s.Admin, forced(command(admin.Retry, id)), admin.Done)
		s.step("recover:pay")
	}
	equal(t, "forced calls", s.calls, 2)
}

func shortInbox(c *retryproof.Config, _ *operation) { c.Retention.Inbox = 10 * time.Minute }

func TestRedrive_OfAnOldMessageMustBeForced(t *testing.T) {
	t.Parallel()
	s := newShop(t, shortInbox)
	ids := s.deadLetters(retryproof.Event{ID: "a"}, retryproof.Event{ID: "b"})
	s.handleErr = nil
	s.clock.Advance(11 * time.Minute)

	s.submit(s.Admin, command(admin.Redrive, ids...), admin.Failed, admin.Failed)
	equal(t, "handled", s.handled, 0)

	s.submit(s.Admin, forced(command(admin.Redrive, ids...)), admin.Done, admin.Done)
	equal(t, "handled by force", s.handled, 2)
}

// failingBroker delivers its messages, but reports err.
type failingBroker struct {
	queue.Queue
	err error
}

func (b *failingBroker) Send(ctx context.Context, messages ...queue.Message) error {
	if err := b.Queue.Send(ctx, messages...); err != nil {
		return err
	}
	return b.err
}

func TestRedrive_OfAnOldEventMustBeForced(t *testing.T) {
	t.Parallel()
	broker := &failingBroker{err: retrytype.Reject(retrytype.CodePermanent, "rejected", nil)}
	s := newShop(t, shortInbox, func(c *retryproof.Config, _ *operation) {
		broker.Queue = c.Queue.(queue.Queue)
		c.Queue = broker
	})
	s.handleErr = nil
	ids := s.deadLetters(retryproof.Event{ID: "a"})
	equal(t, "handled", s.handled, 1)
	s.clock.Advance(11 * time.Minute)

	s.submit(s.Admin, command(admin.Redrive, ids...), admin.Failed)

	// Only the service knows its retention.
	queued := s.submit(s.tool(), command(admin.Redrive, ids...), admin.Queued)
	s.step("admin")
	s.wantStatus(queued, admin.Failed)

	s.submit(s.tool(), forced(command(admin.Redrive, ids...)), admin.Done)
}

func TestSubmit_WarnsOfWhatAnActionLeavesOpen(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	for _, c := range []admin.Command{command(admin.Pause, "operation/pay"), command(admin.Restored, "monday")} {
		equal(t, string(c.Kind)+" has a warning", s.submit(s.Admin, c, admin.Done).Detail != "", true)
	}
}
