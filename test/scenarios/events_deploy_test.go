package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestUnsubscribe_RejectedWhileAnotherProcessConsumes(t *testing.T) {
	t.Parallel()
	old := apptest.NewApp(t)
	old.Must(old.Subscribe("mail", counting("mail")))
	apptest.Idle(time.Hour, old)

	old.WantError(old.Redeploy().Control().Unsubscribe(t.Context(), "mail"), retrytype.NotDone, retrytype.CodeInProgress)
	old.Must(old.PublishInTx(nil, numbered(10, "")...))
	old.Drain()
	old.WantBalance("mail", 10)
}

func TestUnsubscribe_FrozenConsumerSubscribesAgain(t *testing.T) {
	t.Parallel()
	old := apptest.NewApp(t)
	old.Must(old.Subscribe("mail", counting("mail")))
	old.Drain()
	old.Clock.Advance(time.Hour)
	old.Must(old.Redeploy().Control().Unsubscribe(t.Context(), "mail"))

	old.Must(old.PublishInTx(nil, numbered(10, "")...))
	apptest.Idle(2*time.Minute, old)
	old.WantBalance("mail", 10)
}

func TestSubscribe_UndeclaredRenameAppliesNothing(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		old.Must(old.Subscribe("mail", counting("mail")))
		old.Drain()
		a := old.Redeploy()
		a.Must(a.Subscribe("email", counting("mail")))
		a.Drain()

		old.Must(old.PublishInTx(nil, numbered(10, "")...))
		apptest.Idle(2*time.Minute, a, old)
		a.WantBalance("mail", 10)
		a.WantUnsafe(apptest.ErrOf(a.Step("consume:email")), `RenamedFrom: "mail"`)
	})
}

func TestSubscribe_RenamedServiceAppliesNothing(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		old.Must(old.Subscribe("mail", counting("mail")))
		old.Drain()
		service := func(name string, others ...string) *apptest.App {
			a := old.Replica(func(c *retryproof.Config) { c.Queue, c.Service, c.Unrelated = old.Config().Queue, name, others })
			a.Must(a.Subscribe("mail", counting("mail")))
			return a
		}
		renamed := service("store")
		renamed.Drain()

		old.Must(old.PublishInTx(nil, numbered(10, "")...))
		apptest.Idle(2*time.Minute, renamed, old)
		old.WantBalance("mail", 10)
		old.WantUnsafe(apptest.ErrOf(renamed.Step("consume:mail")), `Service: "shop"`)

		// A second service declares the first once, and the first need not declare it.
		old.Must(apptest.ErrOf(service("store", "service shop").Step("consume:mail")))
		old.Must(apptest.ErrOf(service("shop").Step("consume:mail")))
	})
}

func TestSubscribe_AbandonedNameIsAConflict(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		old.Must(old.Subscribe("mail", counting("mail")))
		a := old.Redeploy("subscription mail")
		a.Must(a.Subscribe("billing", counting("billing")))
		apptest.Idle(12*time.Minute, old, a)
		apptest.Equal(a, "conflicts while both run", a.Stats().Conflicts, 0)

		apptest.Idle(12*time.Minute, a)
		apptest.Equal(a, "conflicts", a.Stats().Conflicts, 1)
		a.WantLog("RenamedFrom repeats")
	})
}

func TestSubscribe_MessageOlderThanInboxIsDeadLettered(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	a.Must(a.Subscribe("mail", counting("mail")))
	a.Must(a.PublishInTx(nil, retryproof.Event{ID: "a"}))
	a.WantStep("relay", 1)
	a.Database.On("queue.ack", func(func() error) error { return apptest.ErrBoom })
	_, _ = a.Step("consume:mail")

	a.Clock.Advance(apptest.Month + time.Hour)
	a.Drain()
	a.WantBalance("mail", 1)
	a.WantDeadLetters("mail", a.DB().ID().Name("a"))

	a.Must(a.Control().Redrive(t.Context(), "mail", a.DB().ID().Name("a"), true))
	a.WantBalance("mail", 2)
}

func TestSubscribe_RenamedFromKeepsBacklogInboxAndDeadLetters(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		old.Must(old.Subscribe("mail", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
			if m.ID == "dead" {
				return apptest.ErrPermanent
			}
			return apptest.Credit(ctx, tx, "mail", 1)
		}))
		old.Must(old.PublishInTx(nil, retryproof.Event{ID: "handled"}, retryproof.Event{ID: "dead"}))
		old.Drain()
		old.Clock.Advance(time.Hour)
		old.Must(old.PublishInTx(nil, retryproof.Event{ID: "handled"}, retryproof.Event{ID: "waiting"}))
		old.WantStep("relay", 2)

		a := old.Redeploy()
		a.Must(a.Subscribe("email", counting("mail"), retryproof.SubscriptionConfig{RenamedFrom: "mail"}))
		apptest.Idle(12*time.Minute, a)
		a.WantBalance("mail", 2)
		id := a.DB().ID().Name("dead")
		a.WantDeadLetters("email", id)
		a.Must(a.Control().Redrive(a.Context(), "mail", id, false))
		a.WantBalance("mail", 3)
		apptest.Equal(a, "stats", a.Stats(), control.Stats{})
	})
}

func TestSubscribe_RecreatedTopicIsAConflict(t *testing.T) {
	t.Parallel()
	first := apptest.NewApp(t)
	for i, id := range []string{"", "old", "old", "new"} {
		q := apptest.NewQueueApp(t, func(f *queue.Features) { f.TopicID = id }).Queue
		a := first.Replica(func(c *retryproof.Config) { c.Queue = q })
		a.Must(a.Subscribe("mail", counting("mail")))
		a.Drain()
		apptest.Equal(t, "conflicts", a.Stats().Conflicts, int64(i/3))
	}
}
