package scenarios

// These tests deploy subscribers in the wrong order, or roll them back.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// journal has, by subscription, the IDs of the messages that all releases have handled.
type journal struct {
	mu      sync.Mutex
	handled map[string][]string
	failing string // the ID of a message whose handler fails
}

// subscribe defines a subscription. Without types, it takes all.
func (j *journal) subscribe(a *apptest.App, name string, types ...string) {
	a.Helper()
	a.Must(a.Subscribe(name, j.handler(a, name), retryproof.SubscriptionConfig{Types: types}))
}

func (j *journal) handler(a *apptest.App, name string) func(context.Context, store.DB, retryproof.Message) error {
	return func(ctx context.Context, _ store.DB, m retryproof.Message) error {
		if m.ID == j.failing {
			return apptest.ErrDown
		}
		return a.AfterCommit(ctx, func(context.Context) {
			j.mu.Lock()
			defer j.mu.Unlock()
			if j.handled == nil {
				j.handled = map[string][]string{}
			}
			j.handled[name] = append(j.handled[name], m.ID)
		})
	}
}

// want checks that a subscription has handled exactly these events, and those of one group in order.
func (j *journal) want(t testing.TB, name string, events ...retryproof.Event) {
	t.Helper()
	j.mu.Lock()
	defer j.mu.Unlock()

	got, latest := j.handled[name], map[string]int{}
	for _, e := range events {
		at := slices.Index(got, e.ID)
		if at < 0 || (e.Group != "" && at < latest[e.Group]) {
			t.Fatalf("%s: %s is missing or out of order in %v", name, e.ID, got)
		}
		latest[e.Group] = at
	}
	apptest.Equal(t, "messages of "+name, len(got), len(events))
}

// series returns n events of a type. An empty group leaves them without one.
func series(eventType, group string, n int) []retryproof.Event {
	events := make([]retryproof.Event, n)
	for i := range events {
		id := fmt.Sprint(eventType, "-", group, "-", n-i) // the order of the IDs is not the right one
		events[i] = retryproof.Event{ID: id, Type: eventType, Group: group}
	}
	return events
}

func idsAt(a *apptest.App, events []retryproof.Event) (ids []string) {
	for _, e := range events {
		ids = append(ids, a.DB().ID().Name(e.ID))
	}
	return ids
}

func TestRollback_KeepsTheEventsOfAnAddedType(t *testing.T) {
	for _, releasedFor := range []time.Duration{time.Minute, time.Hour, 6 * 24 * time.Hour} {
		t.Run(releasedFor.String(), func(t *testing.T) {
			apptest.EachQueue(t, func(first *apptest.App) {
				var j journal
				j.subscribe(first, "billing", "placed")
				first.Drain()

				second := first.Redeploy()
				j.subscribe(second, "billing", "placed", "refunded")
				apptest.Idle(min(releasedFor, 12*time.Minute), second)
				second.Clock.Advance(releasedFor)
				second.Drain()
				refunds := series("refunded", "order-1", 30)
				second.Must(second.PublishInTx(nil, refunds...))
				second.WantStep("relay", 30)

				rolledBack := first.Redeploy()
				j.subscribe(rolledBack, "billing", "placed")
				apptest.Idle(5*time.Minute, rolledBack)
				apptest.Equal(first, "dead letters while the newer release may run", first.Stats().InboxDeadLetters, 0)
				apptest.Idle(15*time.Minute, rolledBack)
				apptest.Equal(first, "dead letters", first.Stats().InboxDeadLetters, 30)

				fixed := first.Redeploy()
				j.subscribe(fixed, "billing", "placed", "refunded")
				for _, id := range idsAt(fixed, refunds) {
					fixed.Must(fixed.Control().Redrive(fixed.Context(), "billing", id, false))
				}
				apptest.Idle(2*time.Minute, fixed)
				j.want(first, "billing", refunds...)
				apptest.Equal(first, "stats", fixed.Stats(), control.Stats{})
			})
		})
	}
}

func TestRollback_AcknowledgesDuplicatesOfAnAddedType(t *testing.T) {
	apptest.EachQueue(t, func(first *apptest.App) {
		var j journal
		j.subscribe(first, "billing", "placed")
		first.Drain()

		second := first.Redeploy()
		j.subscribe(second, "billing", "placed", "refunded")
		second.Drain()
		handled := series("refunded", "order-1", 3)
		second.Must(second.PublishInTx(nil, handled...))
		apptest.Idle(12*time.Minute, second) // longer than a broker deduplicates

		behind, unhandled := series("placed", "order-1", 1), series("refunded", "order-2", 1)
		second.Must(second.PublishInTx(nil, slices.Concat(handled, behind, unhandled)...))
		second.WantStep("relay", 5)

		rolledBack := first.Redeploy()
		j.subscribe(rolledBack, "billing", "placed")
		apptest.Idle(time.Minute, rolledBack)
		j.want(first, "billing", append(handled, behind...)...)
		apptest.Idle(20*time.Minute, rolledBack)
		rolledBack.WantDeadLetters("billing", idsAt(first, unhandled)...)
	})
}

func TestTypes_RemovedAMonthLaterIsSkippedWithoutDelay(t *testing.T) {
	apptest.EachQueue(t, func(first *apptest.App) {
		var j journal
		j.subscribe(first, "billing", "placed")
		first.Drain()
		second := first.Redeploy()
		j.subscribe(second, "billing", "placed", "refunded")
		apptest.Idle(12*time.Minute, second)
		second.Clock.Advance(apptest.Month)
		second.Drain()

		third := first.Redeploy()
		j.subscribe(third, "billing", "placed")
		placed := series("placed", "order-1", 1)
		third.Must(third.PublishInTx(nil, append(series("refunded", "order-1", 3), placed...)...))
		third.Drain()
		j.want(first, "billing", placed...)
		apptest.Equal(first, "stats", third.Stats(), control.Stats{})
	})
}

func TestNewSubscription_GetsTheKeptEventsInOrder(t *testing.T) {
	for _, withCatchAll := range []bool{false, true} {
		t.Run(fmt.Sprint("catch-all=", withCatchAll), func(t *testing.T) {
			apptest.EachQueue(t, func(old *apptest.App) {
				var j journal
				existing := func(a *apptest.App) {
					j.subscribe(a, "billing", "placed")
					if withCatchAll {
						j.subscribe(a, "audit")
					}
				}
				existing(old)
				old.Drain()

				early := slices.Concat(series("refunded", "a", 70), series("disputed", "a", 70), series("refunded", "", 5))
				old.Must(old.Redeploy().PublishInTx(nil, early...))
				apptest.Idle(170*time.Minute, old)
				apptest.Equal(old, "stats while they are kept", old.Stats(), control.Stats{})

				worker := old.Redeploy()
				existing(worker)
				j.subscribe(worker, "refunds", "refunded", "disputed")
				later := retryproof.Event{ID: "later", Type: "refunded", Group: "a"}
				worker.Must(worker.PublishInTx(nil, later))
				apptest.Idle(5*time.Minute, worker, old)

				all := append(early, later)
				j.want(old, "refunds", all...)
				j.want(old, "billing")
				if withCatchAll {
					j.want(old, "audit", all...)
				}
				apptest.Equal(old, "stats", worker.Stats(), control.Stats{})
			})
		})
	}
}

func TestNewSubscription_GetsANewTypeThatOnlyACatchAllHasHandled(t *testing.T) {
	t.Parallel()
	var j journal
	old := apptest.NewApp(t)
	j.subscribe(old, "audit")
	early := series("refunded", "a", 30)
	old.Must(old.PublishInTx(nil, early...))
	old.Drain()

	worker := old.Redeploy()
	j.subscribe(worker, "audit")
	j.subscribe(worker, "refunds", "refunded")
	worker.Drain()
	j.want(t, "refunds", early...)
	j.want(t, "audit", early...)
}

func TestNewSubscription_FailingKeptEventBlocksOnlyItsGroup(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		var j journal
		j.subscribe(old, "billing", "placed")
		stuck := series("refunded", "a", 2)
		old.Must(old.PublishInTx(nil, stuck...))
		old.Drain()

		j.failing = stuck[0].ID
		worker := old.Redeploy()
		j.subscribe(worker, "billing", "placed")
		j.subscribe(worker, "refunds", "refunded")
		worker.DrainFor(time.Second)
		behind := retryproof.Event{ID: "behind", Type: "refunded", Group: "a"}
		other := retryproof.Event{ID: "other", Type: "refunded", Group: "b"}
		worker.Must(worker.PublishInTx(nil, behind, other))
		apptest.Idle(3*time.Minute, worker)
		j.want(old, "refunds", other)

		j.failing = ""
		apptest.Idle(3*time.Minute, worker)
		j.want(old, "refunds", append(stuck, behind, other)...)
		apptest.Equal(old, "stats", worker.Stats(), control.Stats{})
	})
}

func TestAddedType_KeptEventsWithAGroupBecomeDeadLetters(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		var j journal
		j.subscribe(old, "billing", "deleted")
		old.Drain()

		grouped := append(series("updated", "row-1", 60), retryproof.Event{ID: "row-2", Type: "updated", Group: "row-2"})
		ungrouped, deleted := series("updated", "", 5), series("deleted", "row-1", 1)
		old.Must(old.PublishInTx(nil, slices.Concat(grouped[:60], ungrouped, deleted)...))
		old.Drain()
		j.want(old, "billing", deleted...) // the kept events have not delayed it
		old.Must(old.PublishInTx(nil, grouped[60]))
		old.Drain()

		for range 2 { // the second process finds nothing left
			worker := old.Redeploy()
			j.subscribe(worker, "billing", "deleted", "updated")
			apptest.Idle(3*time.Minute, worker)
		}
		j.want(old, "billing", append(deleted, ungrouped...)...)
		old.WantDeadLetters("billing", idsAt(old, grouped)...)
	})
}

func TestAddedType_LongUnwantedHasNoHistory(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		var j journal
		j.subscribe(old, "billing", "placed")
		old.Must(old.PublishInTx(nil, retryproof.Event{Type: "viewed", Body: []byte("first")}))
		old.Drain()
		apptest.Equal(old, "kept", isKept(old), true)

		apptest.Idle(3*time.Hour+time.Minute, old)
		old.Must(old.PublishInTx(nil, series("viewed", "a", 3)...))
		old.Drain()
		apptest.Equal(old, "kept after three hours", isKept(old), false)

		worker := old.Redeploy()
		j.subscribe(worker, "billing", "placed", "viewed")
		j.subscribe(worker, "views", "viewed")
		apptest.Idle(3*time.Minute, worker)
		j.want(old, "billing")
		j.want(old, "views")
		apptest.Equal(old, "stats", worker.Stats(), control.Stats{})
	})
}

// isKept reports whether the database has a pack of kept events.
func isKept(a *apptest.App) bool {
	tables := retryproof.Tables()
	table := tables[slices.IndexFunc(tables, func(t *store.Schema) bool { return t.Name == "inbox_subscriptions" })]
	rows, err := a.DB().List(a.Context(), store.List{Table: table, Limit: 1000})
	a.Must(err)
	return slices.ContainsFunc(rows, func(row store.Row) bool { return strings.Contains(row[1].Text, `"Events"`) })
}

func TestKeptEvents_AreErasedWithTheirCaller(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		var j journal
		j.subscribe(old, "billing", "placed")
		for _, caller := range []string{"ann", "bob"} {
			ctx := retryproof.OnBehalfOf(old.Context(), caller)
			old.Must(old.Transact(ctx, func(ctx context.Context, tx store.DB) error {
				return old.Publish(ctx, tx, series("refunded", caller, 600)...)
			}))
		}
		old.Drain()

		erase := admin.Command{Kind: admin.Erase, Targets: []string{"ann"}, Actor: "olga", Reason: "request 88"}
		actions, err := admin.New(old.Client).Submit(old.Context(), erase)
		old.Must(err)
		apptest.Idle(time.Minute, old)
		action, err := admin.New(old.Client).Action(old.Context(), actions[0].ID)
		old.Must(err)
		apptest.Equal(old, "report "+action.Detail, strings.HasPrefix(action.Detail, "600 erased, 0 kept"), true)

		worker := old.Redeploy()
		j.subscribe(worker, "billing", "placed")
		j.subscribe(worker, "refunds", "refunded")
		apptest.Idle(2*time.Minute, worker)
		j.want(old, "refunds", series("refunded", "bob", 600)...)
	})
}

func TestKeptEvents_OfAnotherProducerArriveUnchangedOnANamedTopic(t *testing.T) {
	t.Parallel()
	s := apptest.NewQueueApp(t, func(*queue.Features) {})
	var got []retryproof.Message
	deploy := func(subscriptions map[string]string) *apptest.App {
		a := s.Replica()
		topic, err := a.Topic("payments", s.Queue)
		a.Must(err)
		for name, messageType := range subscriptions {
			a.Must(topic.Subscribe(name, func(_ context.Context, _ store.DB, m retryproof.Message) error {
				got = append(got, m)
				return nil
			}, retryproof.SubscriptionConfig{Types: []string{messageType}}))
		}
		a.Drain()
		return a
	}

	old := deploy(map[string]string{"billing": "placed"})
	sent := queue.Message{
		Source:  "bank",
		ID:      "r/1",
		Type:    "refunded",
		Group:   "a",
		Headers: map[string]string{"region": "eu"},
		Body:    []byte{0, 0xff},
	}
	s.Must(s.Queue.Send(t.Context(), sent))
	old.Drain()

	worker := deploy(map[string]string{"billing": "placed", "refunds": "refunded"})
	s.Clock.Advance(time.Second)
	s.Must(s.Queue.Send(t.Context(), sent)) // a duplicate, which the inbox must recognize
	apptest.Idle(3*time.Minute, worker)

	if len(got) != 1 {
		t.Fatalf("got %+v, want one message", got)
	}
	m := got[0]
	apptest.Equal(t, "message", fmt.Sprint(m.Source, m.ID, m.Type, m.Group, m.Headers, m.Body),
		fmt.Sprint(sent.Source, sent.ID, sent.Type, sent.Group, sent.Headers, sent.Body))
}

// The old worker was stopped before the events were sent, so they are skipped after the new subscription began.
func TestNewSubscription_GetsWhatAnotherSkipsLaterAtABroker(t *testing.T) {
	t.Parallel()
	var j journal
	old := apptest.NewQueueApp(t, func(*queue.Features) {}).App
	j.subscribe(old, "billing", "placed")
	old.Drain()
	grouped, ungrouped := series("refunded", "a", 3), series("refunded", "", 3)
	old.Must(old.PublishInTx(nil, append(grouped, ungrouped...)...))
	old.WantStep("relay", 6)

	worker := old.Redeploy()
	j.subscribe(worker, "refunds", "refunded")
	j.subscribe(worker, "billing", "placed")
	worker.WantStep("consume:refunds", 0)
	live := series("refunded", "b", 3) // billing keeps these too, but the broker delivers them
	worker.Must(worker.PublishInTx(nil, live...))
	apptest.Idle(3*time.Minute, worker)

	j.want(t, "refunds", append(ungrouped, live...)...)
	worker.WantDeadLetters("refunds", idsAt(old, grouped)...)
}

// The type is long established, so nothing is kept.
func TestSubscription_MissesNothingAfterItsRegistrationIsLost(t *testing.T) {
	t.Parallel()
	for name, formerTypes := range map[string][]string{"new subscription": nil, "added type": {"placed"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var j journal
			old := apptest.NewApp(t)
			j.subscribe(old, "billing", "placed")
			if formerTypes != nil {
				j.subscribe(old, "refunds", formerTypes...)
			}
			old.Must(old.PublishInTx(nil, retryproof.Event{Type: "refunded"}))
			old.Drain()
			old.Clock.Advance(4 * time.Hour)
			old.Drain()

			worker := old.Redeploy()
			j.subscribe(worker, "billing", "placed")
			j.subscribe(worker, "refunds", "placed", "refunded")
			rewind := snapshotInPlace(old)
			worker.Drain()

			rewind()
			refunds := series("refunded", "a", 3)
			worker.Must(worker.PublishInTx(nil, refunds...))
			_, _ = worker.Step("relay") // before the registration's renewal; this turn may fail
			apptest.Idle(2*time.Minute, worker)
			j.want(t, "refunds", refunds...)
			apptest.Equal(t, "stats", worker.Stats(), control.Stats{})
		})
	}
}

func TestSubscription_TakesWhatWasKeptWhileItsRegistrationWasLost(t *testing.T) {
	t.Parallel()
	var j journal
	old := apptest.NewApp(t)
	j.subscribe(old, "billing", "placed")
	old.Drain()

	worker := old.Redeploy()
	j.subscribe(worker, "billing", "placed")
	j.subscribe(worker, "refunds", "refunded")
	rewind := snapshotInPlace(old)
	worker.Drain()

	rewind()
	refunds := series("refunded", "a", 3)
	old.Must(old.PublishInTx(nil, refunds...))
	old.WantStep("relay", 3) // this release does not know the subscription
	apptest.Idle(2*time.Minute, worker)
	j.want(t, "refunds", refunds...)
	apptest.Equal(t, "stats", worker.Stats(), control.Stats{})
}

func TestHandover_UnconfirmedCommitRepeatsNothing(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		var j journal
		j.subscribe(old, "billing", "placed")
		early := series("refunded", "a", 120)
		old.Must(old.PublishInTx(nil, early...))
		old.Drain()

		worker := old.Redeploy()
		j.subscribe(worker, "billing", "placed")
		j.subscribe(worker, "refunds", "refunded")
		worker.Database.LoseAck("queue.hand_over", false)
		worker.WantError(apptest.ErrOf(worker.Step("consume:refunds")), retrytype.Unknown, retrytype.CodeUnknown)

		apptest.Idle(2*time.Minute, worker)
		j.want(old, "refunds", early...)
		apptest.Equal(old, "stats", worker.Stats(), control.Stats{})
	})
}
