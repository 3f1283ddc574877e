package retryproof_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// redeploy returns a process of the next release, on the same database and queue.
func (a *app) redeploy(unrelated ...string) *app {
	return a.replica(func(c *retryproof.Config) { c.Queue, c.Unrelated = a.Config().Queue, unrelated })
}

// idle lets d pass while the processes run.
func idle(d time.Duration, processes ...*app) {
	for range d / time.Minute {
		processes[0].clock.Advance(time.Minute)
		for _, p := range processes {
			p.drain()
		}
	}
}

func TestUnsubscribe_RejectedWhileAnotherProcessConsumes(t *testing.T) {
	t.Parallel()
	old := newApp(t)
	old.must(old.Subscribe("mail", counting("mail")))
	idle(time.Hour, old)

	old.wantError(old.redeploy().Control().Unsubscribe(t.Context(), "mail"), retrytype.NotDone, retrytype.CodeInProgress)
	old.must(old.publish(nil, numbered(10, "")...))
	old.drain()
	old.wantBalance("mail", 10)
}

func TestUnsubscribe_FrozenConsumerSubscribesAgain(t *testing.T) {
	t.Parallel()
	old := newApp(t)
	old.must(old.Subscribe("mail", counting("mail")))
	old.drain()
	old.clock.Advance(time.Hour)
	old.must(old.redeploy().Control().Unsubscribe(t.Context(), "mail"))

	old.must(old.publish(nil, numbered(10, "")...))
	idle(2*time.Minute, old)
	old.wantBalance("mail", 10)
}

func TestSubscribe_UndeclaredRenameAppliesNothing(t *testing.T) {
	eachQueue(t, func(old *app) {
		old.must(old.Subscribe("mail", counting("mail")))
		old.drain()
		a := old.redeploy()
		a.must(a.Subscribe("email", counting("mail")))
		a.drain()

		old.must(old.publish(nil, numbered(10, "")...))
		idle(2*time.Minute, a, old)
		a.wantBalance("mail", 10)
		a.wantUnsafe(errOf(a.step("consume:email")), `RenamedFrom("mail")`)
	})
}

func TestSubscribe_RenamedServiceAppliesNothing(t *testing.T) {
	eachQueue(t, func(old *app) {
		old.must(old.Subscribe("mail", counting("mail")))
		old.drain()
		service := func(name string, others ...string) *app {
			a := old.replica(func(c *retryproof.Config) { c.Queue, c.Service, c.Unrelated = old.Config().Queue, name, others })
			a.must(a.Subscribe("mail", counting("mail")))
			return a
		}
		renamed := service("store")
		renamed.drain()

		old.must(old.publish(nil, numbered(10, "")...))
		idle(2*time.Minute, renamed, old)
		old.wantBalance("mail", 10)
		old.wantUnsafe(errOf(renamed.step("consume:mail")), `Service: "shop"`)

		// A second service declares the first once, and the first need not declare it.
		old.must(errOf(service("store", "service shop").step("consume:mail")))
		old.must(errOf(service("shop").step("consume:mail")))
	})
}

func TestSubscribe_AbandonedNameIsAConflict(t *testing.T) {
	eachQueue(t, func(old *app) {
		old.must(old.Subscribe("mail", counting("mail")))
		a := old.redeploy("subscription mail")
		a.must(a.Subscribe("billing", counting("billing")))
		idle(12*time.Minute, old, a)
		equal(a, "conflicts while both run", a.stats().Conflicts, 0)

		idle(12*time.Minute, a)
		equal(a, "conflicts", a.stats().Conflicts, 1)
	})
}

func TestSubscribe_MessageOlderThanInboxIsDeadLettered(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.must(a.Subscribe("mail", counting("mail")))
	a.must(a.publish(nil, retryproof.Event{ID: "a"}))
	a.wantStep("relay", 1)
	a.db.on("queue.ack", func(func() error) error { return errBoom })
	_, _ = a.step("consume:mail")

	a.clock.Advance(month + time.Hour)
	a.drain()
	a.wantBalance("mail", 1)
	a.wantDeadLetters("mail", a.DB().ID().Name("a"))

	a.must(a.Control().Redrive(t.Context(), "mail", a.DB().ID().Name("a"), nil))
	a.wantBalance("mail", 2)
}

func TestSubscribe_RenamedFromKeepsBacklogInboxAndDeadLetters(t *testing.T) {
	eachQueue(t, func(old *app) {
		old.must(old.Subscribe("mail", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
			if m.ID == "dead" {
				return errPermanent
			}
			return credit(ctx, tx, "mail", 1)
		}))
		old.must(old.publish(nil, retryproof.Event{ID: "handled"}, retryproof.Event{ID: "dead"}))
		old.drain()
		old.clock.Advance(time.Hour)
		old.must(old.publish(nil, retryproof.Event{ID: "handled"}, retryproof.Event{ID: "waiting"}))
		old.wantStep("relay", 2)

		a := old.redeploy()
		a.must(a.Subscribe("email", counting("mail"), retryproof.RenamedFrom("mail")))
		idle(12*time.Minute, a)
		a.wantBalance("mail", 2)
		id := a.DB().ID().Name("dead")
		a.wantDeadLetters("email", id)
		a.must(a.Control().Redrive(a.Context(), "mail", id, nil))
		a.wantBalance("mail", 3)
		equal(a, "stats", a.stats(), control.Stats{})
	})
}

func TestSubscribe_RecreatedTopicIsAConflict(t *testing.T) {
	t.Parallel()
	first := newApp(t)
	for i, id := range []string{"", "old", "old", "new"} {
		q := newQueueApp(t, func(f *queue.Features) { f.TopicID = id }).queue
		a := first.replica(func(c *retryproof.Config) { c.Queue = q })
		a.must(a.Subscribe("mail", counting("mail")))
		a.drain()
		equal(t, "conflicts", a.stats().Conflicts, int64(i/3))
	}
}
