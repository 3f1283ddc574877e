package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

type topic = retryproof.Topic[store.DB]

func defineTopic(a *apptest.App, name string, q retryproof.Sender) *topic {
	a.Helper()
	t, err := a.Topic(name, q)
	a.Must(err)
	return t
}

func publishTo(a *apptest.App, t *topic, events ...retryproof.Event) {
	a.Helper()
	a.Must(a.Transact(a.Context(), func(ctx context.Context, tx store.DB) error { return t.Publish(ctx, tx, events...) }))
}

// crediting returns a handler that adds 1 to an account.
func crediting(account string) func(context.Context, store.DB, retryproof.Message) error {
	return func(ctx context.Context, tx store.DB, _ retryproof.Message) error {
		return apptest.Credit(ctx, tx, account, 1)
	}
}

func sentTypes(s *apptest.Sender) string {
	var types []string
	for _, m := range s.Sent {
		types = append(types, m.Type)
	}
	return strings.Join(types, " ")
}

func TestTopic_RejectsBadInput(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	sendOnly := defineTopic(a, "billing", new(apptest.Sender))

	for _, name := range []string{"", "a/b", "a:b", "a@eu", strings.Repeat("a", 65)} {
		a.WantInvalid(apptest.ErrOf(a.Topic(name, new(apptest.Sender))), "topic's name")
	}
	a.WantInvalid(apptest.ErrOf(a.Topic("billing", new(apptest.Sender))), `"billing"`)
	a.WantInvalid(apptest.ErrOf(a.Topic("refunds", nil)), `"refunds"`, "queue")
	a.WantInvalid(sendOnly.Subscribe("credit", crediting("ann")), `"billing"`, "queue.Queue")

	a.Must(a.Subscribe("credit", crediting("ann")))
	a.WantInvalid(defineTopic(a, "payments", apptest.NewMemoryQueue(t)).Subscribe("credit", crediting("ann")), "unique")

	// No service can have the name under which another's topic is stored.
	a.WantInvalid(apptest.ErrOf(retryproof.New(a.Database, retryproof.Config{Service: "shop/billing"})), "Config.Service")

	sharded := a.Replica(func(c *retryproof.Config) { c.Topology.ShardKey = retryproof.ShardByCaller() })
	a.WantInvalid(apptest.ErrOf(sharded.Topic("billing", new(apptest.Sender))), "ShardKey")
	regional := a.Replica(func(c *retryproof.Config) {
		c.Service, c.KeyStore, c.Topology.StrongClaims = "shop@eu", a.Database, true
	})
	a.WantInvalid(apptest.ErrOf(regional.Topic("billing", new(apptest.Sender))), "Region")
}

func TestTopic_WarnsIfAnotherTopicHasItsQueue(t *testing.T) {
	t.Parallel()
	ofDefault, ofBilling := apptest.NewMemoryQueue(t), apptest.NewMemoryQueue(t)
	a := apptest.NewApp(t, func(c *retryproof.Config) { c.Queue = ofDefault })
	warnings := func() int { return strings.Count(a.Logs.String(), "same_queue_as") }

	// A sender of a type that == cannot compare must not cause a panic.
	type uncomparable struct {
		retryproof.Sender
		_ []int
	}
	defineTopic(a, "billing", ofBilling)
	defineTopic(a, "audit", uncomparable{})
	defineTopic(a, "mail", uncomparable{})
	apptest.Equal(t, "warnings for separate queues", warnings(), 0)

	defineTopic(a, "payments", ofBilling)
	defineTopic(a, "refunds", ofDefault)
	apptest.Equal(t, "warnings for shared queues", warnings(), 2)
}

func TestTopic_EqualIDsAndGroupsStayApart(t *testing.T) {
	apptest.EachRunningQueue(t, func(a *apptest.App) {
		event := retryproof.Event{ID: "1", Type: "paid", Group: "ann"}
		a.Must(a.Subscribe("default", crediting("default")))
		a.Background()

		// These are defined while Run is running.
		for i, name := range []string{"billing", "payments"} {
			named := defineTopic(a, name, apptest.NewMemoryQueue(a.T))
			a.Must(named.Subscribe(name, crediting(name)))
			publishTo(a, named, event, event)
			for n := range i + 1 {
				publishTo(a, named, retryproof.Event{ID: fmt.Sprint(name, n)})
			}
		}
		a.Must(a.PublishInTx(nil, event))

		a.Pass(time.Second)
		a.WantBalance("default", 1)
		a.WantBalance("billing", 2)
		a.WantBalance("payments", 3)
	})
}

func TestTopic_OrderingKeyIsTheGroup(t *testing.T) {
	t.Parallel()
	byDefault, named := new(apptest.Sender), new(apptest.Sender)
	a := apptest.NewApp(t, byDefault.Use)
	event := retryproof.Event{ID: "1", Group: "account 7"}
	publishTo(a, defineTopic(a, "billing", named), event)
	a.Must(a.PublishInTx(nil, event))
	a.Drain()

	for _, m := range []queue.Message{byDefault.Sent[0], named.Sent[0]} {
		apptest.Equal(t, "group", m.Group, "account 7")
		apptest.Equal(t, "ID", m.ID, a.DB().ID().Name("1"))
		apptest.Equal(t, "source", m.Source, "shop")
	}
}

func TestTopic_DefaultIDsDoNotDependOnOtherTopics(t *testing.T) {
	t.Parallel()

	// ids runs the same request on a new database, and returns the ID that each topic has received.
	ids := func(names ...string) map[string]string {
		a, senders := apptest.NewApp(t), map[string]*apptest.Sender{}
		var topics []*topic
		for _, name := range names {
			senders[name] = new(apptest.Sender)
			topics = append(topics, defineTopic(a, name, senders[name]))
		}
		_, err := retryproof.Once(t.Context(), a.Client, apptest.Scope, 1, func(ctx context.Context, tx store.DB) (int, error) {
			for _, to := range topics {
				a.Must(to.Publish(ctx, tx, retryproof.Event{Type: "paid"}))
			}
			return 0, nil
		})
		a.Must(err)
		a.Drain()
		apptest.Equal(t, "warns of positions", strings.Contains(a.Logs.String(), "without IDs"), false)

		sent := map[string]string{}
		for name, s := range senders {
			_, sent[name], _ = retrytype.CutInstallation(s.Sent[0].ID)
		}
		return sent
	}

	first, rerun := ids("billing"), ids("audit", "billing")
	apptest.Equal(t, "the ID in a rerun", rerun["billing"], first["billing"])
	apptest.Equal(t, "equal on two topics", rerun["audit"] == rerun["billing"], false)
}

func TestTopic_OnlyAProcessThatDefinesItSendsItsEvents(t *testing.T) {
	t.Parallel()
	byDefault, billing := new(apptest.Sender), new(apptest.Sender)
	web := apptest.NewApp(t, byDefault.Use)
	publishTo(web, defineTopic(web, "billing", billing), retryproof.Event{Type: "billed"})
	web.Must(web.PublishInTx(nil, retryproof.Event{Type: "placed"}))

	web.Redeploy().Drain()
	other := web.Replica(apptest.AsOtherService)
	defineTopic(other, "billing", byDefault)
	other.Drain()
	apptest.Equal(t, "sent to other topics", sentTypes(byDefault), "placed")

	worker := web.Redeploy()
	defineTopic(worker, "billing", billing)
	worker.Drain()
	apptest.Equal(t, "sent to billing", sentTypes(billing), "billed")
}

func TestTopic_SubscriptionCannotMove(t *testing.T) {
	t.Parallel()
	first := apptest.NewApp(t)
	release := func(name string) *apptest.App {
		a := first.Redeploy()
		if name == "" {
			a.Must(a.Subscribe("credit", crediting("ann")))
		} else {
			a.Must(defineTopic(a, name, apptest.NewMemoryQueue(t)).Subscribe("credit", crediting("ann")))
		}
		return a
	}
	release("payments").WantStep("consume:credit", 0)

	for _, name := range []string{"", "refunds"} {
		first.WantUnsafe(apptest.ErrOf(release(name).Step("consume:credit")), `topic "payments"`)
	}

	// The subscription is reported after its topic is removed, and its name is free once it is deleted.
	apptest.Idle(11*time.Minute, first)
	first.WantLog("subscription shop/credit")
	first.Must(admin.New(first.Client).Unsubscribe(t.Context(), "credit"))
	release("refunds").WantStep("consume:credit", 0)
}

// brokenQueue is a broker on which every call fails while broken is set.
type brokenQueue struct {
	queue.Queue
	fail   outage
	broken atomic.Bool
}

var brokerOutages = map[string]outage{
	"down":   outages["refusing"],
	"silent": outages["silent"],
	"denied": func(context.Context) error { return errors.New("not authorized") },
}

func newBrokenQueue(t *testing.T, fail outage) *brokenQueue {
	q := &brokenQueue{Queue: apptest.NewMemoryQueue(t), fail: fail}
	q.broken.Store(true)
	return q
}

func (q *brokenQueue) check(ctx context.Context) error {
	if q.broken.Load() {
		return q.fail(ctx)
	}
	return nil
}

func (q *brokenQueue) Send(ctx context.Context, messages ...queue.Message) error {
	if err := q.check(ctx); err != nil {
		return err
	}
	return q.Queue.Send(ctx, messages...)
}

func (q *brokenQueue) Subscribe(ctx context.Context, name string) error {
	if err := q.check(ctx); err != nil {
		return err
	}
	return q.Queue.Subscribe(ctx, name)
}

func (q *brokenQueue) Leave(ctx context.Context, _ string) error { return q.check(ctx) }

func (q *brokenQueue) Lag(ctx context.Context, _ string) (int64, error) { return 0, q.check(ctx) }

// countingSender counts the events that its queue has accepted.
type countingSender struct {
	retryproof.Sender
	sent atomic.Int64
}

func (s *countingSender) Send(ctx context.Context, messages ...queue.Message) error {
	err := s.Sender.Send(ctx, messages...)
	if err == nil {
		s.sent.Add(int64(len(messages)))
	}
	return err
}

func TestTopic_OutageAffectsNoOtherTopic(t *testing.T) {
	t.Parallel()
	for name, fail := range brokerOutages {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				a := apptest.NewApp(t, apptest.SystemClock, func(c *retryproof.Config) { c.Outbox.MaxAttempts = 3 })
				broken := newBrokenQueue(t, fail)
				a.Must(broken.Queue.Subscribe(t.Context(), "another team"))
				output := &countingSender{Sender: broken}
				audit := defineTopic(a, "audit", output)
				a.Must(defineTopic(a, "archive", newBrokenQueue(t, fail)).Subscribe("archive", crediting("archive")))
				billing := defineTopic(a, "billing", apptest.NewMemoryQueue(t))
				a.Must(billing.Subscribe("credit", crediting("ann")))
				a.Background()

				const events = 10
				for i := range events {
					publishTo(a, audit, retryproof.Event{})
					publishTo(a, billing, retryproof.Event{})
					a.Pass(100 * time.Millisecond)
					a.WantBalance("ann", i+1)
					a.Pass(time.Minute)
				}

				status, err := admin.New(a.Client).Status(t.Context())
				a.Must(err)
				apptest.Equal(t, "waiting", status.OutboxEvents, events)
				apptest.Equal(t, "dead letters", status.OutboxDeadLetters, 0)
				apptest.Equal(t, "largest lag", status.ConsumerLag, -1)
				apptest.Equal(t, "known lags", fmt.Sprint(status.SubscriptionLags), "map[credit:0]")

				broken.broken.Store(false)
				a.Pass(time.Minute)
				apptest.Equal(t, "sent after the outage", output.sent.Load(), events)
			})
		})
	}
}

func TestMembership_LeavesAndRejoinsEveryTopic(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMember(t, outages["refusing"])
		m.Must(defineTopic(m.App, "archive", newBrokenQueue(t, outages["silent"])).Subscribe("archive", crediting("archive")))
		payments := &watchedQueue{Queue: apptest.NewMemoryQueue(t)}
		m.Must(defineTopic(m.App, "payments", payments).Subscribe("credit", crediting("ann")))
		wantJoined := func(want bool) {
			t.Helper()
			got := []bool{m.broker.joined.Load(), payments.joined.Load()}
			apptest.Equal(t, fmt.Sprint("member of both: ", got), slices.Contains(got, !want), false)
		}

		ctx, stop := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { apptest.Equal(t, "result of Run", m.Client.Run(ctx), nil) })
		m.Pass(5 * time.Second)
		wantJoined(true)

		m.db.lost.Store(true)
		m.Pass(40 * time.Second)
		wantJoined(false)
		m.db.lost.Store(false)
		m.Pass(3 * time.Second)
		wantJoined(true)

		stop()
		run.Wait()
		wantJoined(false)
	})
}
