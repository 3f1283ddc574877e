package retryproof_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// numbered returns n events whose IDs count from 0. An empty group leaves them unordered.
func numbered(n int, group string) []retryproof.Event {
	events := make([]retryproof.Event, n)
	for i := range events {
		events[i] = retryproof.Event{ID: group + strconv.Itoa(i), Group: group}
	}
	return events
}

// counting returns a handler that adds 1 to an account.
func counting(name string) func(context.Context, store.DB, retryproof.Message) error {
	return func(ctx context.Context, tx store.DB, _ retryproof.Message) error { return credit(ctx, tx, name, 1) }
}

// drain runs every task until none has work.
func (a *app) drain() {
	for busy := true; busy; {
		busy = false
		for _, task := range a.Tasks() {
			n, _ := task.RunOnce(a.Context())
			busy = busy || n > 0
		}
	}
}

func eachQueue(t *testing.T, test func(*app)) {
	t.Parallel()
	t.Run("broker", func(t *testing.T) { test(newQueueApp(t, func(*queue.Features) {}).app) })
	t.Run("database", func(t *testing.T) { test(newApp(t)) })
}

func TestSubscribe_EverySubscriptionReceivesEveryEvent(t *testing.T) {
	eachQueue(t, func(a *app) {
		a.must(a.Subscribe("billing", counting("billing")))
		a.must(a.Subscribe("mail", counting("mail")))
		a.must(a.publish(nil, numbered(50, "")...))
		a.wantStep("relay", 50)
		equal(a, "stats", a.stats(), control.Stats{ConsumerLag: 50})

		a.drain()
		a.wantBalance("billing", 50)
		a.wantBalance("mail", 50)
		equal(a, "stats", a.stats(), control.Stats{})
	})
}

func TestSubscribe_DatabaseKeepsEventsUntilUnsubscribed(t *testing.T) {
	t.Parallel()
	old := newApp(t)
	old.must(old.Subscribe("mail", counting("mail")))
	old.drain()

	a := old.replica(func(c *retryproof.Config) { c.Unrelated = []string{"subscription mail"} })
	a.must(a.Subscribe("billing", counting("billing")))
	a.must(a.publish(nil, numbered(150, "g")...))
	a.drain()
	old.wantStep("consume:mail", 1)
	lag, err := a.Control().Lag(t.Context(), "mail")
	a.must(err)
	equal(t, "lag", lag, 149)
	equal(t, "largest lag", a.stats().ConsumerLag, 149)

	a.wantInvalid(a.Control().Unsubscribe(t.Context(), "billing"), "Subscribe call")
	a.clock.Advance(10 * time.Minute)
	a.must(a.Control().Unsubscribe(t.Context(), "mail"))
	a.must(a.publish(nil, retryproof.Event{}))
	a.drain()
	old.wantStep("consume:mail", 0)
}

func TestPublish_ServicesOwnTheirRows(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, errPermanent)
	other := s.replica(asOtherService, new(sender).use)
	s.send("a", "bad")
	s.must(s.publish(nil, retryproof.Event{ID: "big", Body: make([]byte, 2<<20)}))
	s.drain()
	s.must(s.publish(nil, numbered(40, "")...))

	other.wantStep("relay", 0)
	other.wantDeadLetters("")
	other.wantDeadLetters("billing")
	other.wantError(other.Control().Redrive(t.Context(), "", "big", nil), retrytype.NotDone, retrytype.CodeNotFound)
	equal(t, "stats", other.stats(), control.Stats{})

	s.wantStep("relay", 40)
	s.must(s.Control().Discard(t.Context(), "", "big"))
	equal(t, "own stats", s.stats(), control.Stats{InboxDeadLetters: 1, ConsumerLag: 40})
}

func TestPublish_DeadLettersWithOneIDAreAllKept(t *testing.T) {
	t.Parallel()
	a := newApp(t, (&sender{err: errPermanent}).use)
	a.must(a.publish(nil, retryproof.Event{ID: "1", Type: "placed"}, retryproof.Event{ID: "1", Type: "paid"}))
	a.drain()
	equal(t, "stats", a.stats(), control.Stats{OutboxDeadLetters: 2})
}

func TestPublish_LostClaimAckDoesNotDelayEvents(t *testing.T) {
	t.Parallel()
	a := newApp(t, new(sender).use)
	a.must(a.publish(nil, numbered(3, "")...))
	a.db.loseAck("outbox.claim", false)
	a.wantStep("relay", 3)
}

type sendFunc func(context.Context, ...queue.Message) error

func (f sendFunc) Send(ctx context.Context, messages ...queue.Message) error {
	return f(ctx, messages...)
}

func (f sendFunc) use(c *retryproof.Config) { c.Queue = f }

func TestPublish_BatchErrorDeadLettersOnlyItsCause(t *testing.T) {
	t.Parallel()
	send := sendFunc(func(_ context.Context, messages ...queue.Message) error {
		if slices.ContainsFunc(messages, func(m queue.Message) bool { return strings.HasSuffix(m.ID, ":g2") }) {
			return errPermanent
		}
		return nil
	})
	a := newApp(t, send.use)
	a.must(a.publish(nil, append(numbered(5, ""), numbered(5, "g")...)...))
	for range 5 {
		a.drain()
		a.clock.Advance(time.Second)
	}
	a.wantDeadLetters("", "g2")
	equal(t, "waiting", a.stats().OutboxEvents, 0)
}

func TestSubscribe_IdentityIncludesSourceAndType(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil)
	other := s.replica(asOtherService, func(c *retryproof.Config) { c.Queue = s.queue })
	for range 2 {
		for _, m := range []queue.Message{{Source: "a"}, {Source: "b"}, {Source: "b", Type: "paid"}} {
			m.ID, m.Group = "1", "g"
			s.must(s.queue.Send(t.Context(), m))
		}
		for _, service := range []*app{s.app, other} {
			s.must(service.publish(nil, retryproof.Event{ID: "1"}))
			service.wantStep("relay", 1)
		}
		s.consume(1)
		s.want(5, 0, 0)
	}
}

// anonymousQueue delivers messages as if their producer had set no ID.
type anonymousQueue struct{ queue.Queue }

func (q anonymousQueue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	deliveries, err := q.Queue.Receive(ctx, name, limit, wait)
	for i := range deliveries {
		deliveries[i].ID = ""
	}
	return deliveries, err
}

func TestSubscribe_MessageWithoutIDNeedsExtractorOrRedrive(t *testing.T) {
	t.Parallel()
	s := newQueueApp(t, func(*queue.Features) {})
	anonymous := func(c *retryproof.Config) { c.Queue = anonymousQueue{s.queue} }
	s.app = s.replica(anonymous)
	s.must(s.Subscribe("billing", s.handle))
	for _, id := range []string{"a", "b", "c"} {
		s.send(id, "order-1")
	}
	s.consume(1)
	letters := s.want(0, 0, 3)
	s.must(s.Control().Redrive(t.Context(), "billing", letters[0].ID, nil))
	s.want(1, 0, 2)

	s.app = s.replica(anonymous)
	fromBody := func(m retryproof.Message) (string, error) { return string(m.Body), nil }
	s.must(s.Subscribe("billing", s.handle, retryproof.WithMessageID(fromBody)))
	s.must(s.Control().Redrive(t.Context(), "billing", letters[1].ID, nil))
	s.must(s.Control().Redrive(t.Context(), "billing", letters[2].ID, nil))
	s.send("d", "order-1")
	s.send("e", "order-2")
	s.consume(1)
	s.want(3, 0, 0)
}

func TestPublish_HeadersSurviveDeadLettering(t *testing.T) {
	eachQueue(t, func(a *app) {
		a.must(a.Subscribe("billing", func(context.Context, store.DB, retryproof.Message) error { return errPermanent }))
		for _, bad := range []map[string]string{{"Upper": "x"}, {"ce-id": "x"}, {"big": strings.Repeat("x", 9000)}} {
			a.wantInvalid(a.publish(nil, retryproof.Event{Headers: bad}), "Event.Headers")
		}
		a.must(a.publish(nil, retryproof.Event{Headers: map[string]string{"tenant": "café"}}))
		a.drain()

		letters, err := a.Control().DeadLetters(a.Context(), "billing", nil, 1)
		a.must(err)
		equal(a, "header", letters[0].Message.(retryproof.Message).Headers["tenant"], "café")
	})
}

func TestSubscribe_BatchesIsolateFailures(t *testing.T) {
	eachQueue(t, func(a *app) {
		transactions := 0
		a.db.intercept = func(name string, call func() error) error {
			if name == "inbox.apply" {
				transactions++
			}
			return call()
		}

		failures := map[string]error{"a100": errPermanent, "b200": errBoom}
		a.must(a.Subscribe("billing", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
			a.must(credit(ctx, tx, m.Group, 1))
			return failures[m.ID]
		}, retryproof.WithBatchSize(128)))
		a.must(a.publish(nil, append(numbered(300, "a"), numbered(300, "b")...)...))
		a.drain()
		a.wantBalance("a", 299)
		a.wantBalance("b", 200)

		clear(failures)
		a.clock.Advance(time.Second)
		a.drain()
		a.wantBalance("b", 300)
		equal(a, fmt.Sprint(transactions, " transactions are at most 30"), transactions <= 30, true)
	})
}

func TestSubscribe_MiddlewareCannotDropOtherMessagesOfBatch(t *testing.T) {
	eachQueue(t, func(a *app) {
		type idKey struct{}
		lenient := func(ctx context.Context, m retryproof.Message, next func(context.Context) error) error {
			if m.ID != "g10" {
				_ = next(context.WithValue(ctx, idKey{}, m.ID))
			}
			return nil
		}
		handle := func(ctx context.Context, _ store.DB, m retryproof.Message) error {
			equal[any](a, "context", ctx.Value(idKey{}), m.ID)
			if tx, _ := a.Tx(ctx); m.ID != "g30" {
				return credit(ctx, tx, "ann", 1)
			}
			return errBoom
		}

		a.must(a.Subscribe("billing", handle, retryproof.WithMiddleware(lenient), retryproof.WithBatchSize(50)))
		a.must(a.publish(nil, numbered(50, "g")...))
		a.drain()
		a.wantBalance("ann", 48)
	})
}

func TestSubscribe_PoisonIsNotAnOutage(t *testing.T) {
	for name, group := range map[string]string{"one group": "g", "many groups": ""} {
		t.Run(name, func(t *testing.T) {
			eachQueue(t, func(a *app) {
				outage := true
				a.must(a.Subscribe("billing", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
					if outage {
						return store.Unavailable(errBoom)
					}
					if n, _ := strconv.Atoi(strings.TrimPrefix(m.ID, group)); m.Type == "" && n < 40 {
						return errBoom
					}
					return credit(ctx, tx, "ann"+m.Type, 1)
				}, retryproof.WithMaxAttempts(3)))
				wait := func(minutes int) {
					for range minutes {
						if !outage {
							a.must(a.publish(nil, retryproof.Event{Type: "traffic"}))
						}
						a.drain()
						a.clock.Advance(time.Minute)
					}
				}

				a.must(a.publish(nil, numbered(140, group)...))
				wait(8)
				equal(a, "stats in an outage", a.stats(), control.Stats{ConsumerLag: 140})

				outage = false
				wait(120)
				a.wantBalance("ann", 100)
				equal(a, "stats", a.stats(), control.Stats{InboxDeadLetters: 40})
			})
		})
	}
}

func TestSubscribe_LoneFailureIsRetriedForADay(t *testing.T) {
	t.Parallel()
	const day = 24 * 60 // rounds
	s := newSubscriber(t, errBoom)
	s.send("a", "bad")
	s.consume(day)
	s.want(0, 1, 0)
	s.consume(day + 10)
	s.want(0, 0, 1)
}

func TestSubscribe_CrashingMessageIsDeadLettered(t *testing.T) {
	t.Parallel()
	a, crashes := newApp(t), 0
	a.must(a.publish(nil, numbered(10, "g")...))

	for range 30 {
		process := a.replica()
		a.must(process.Subscribe("billing", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
			if m.ID != "g2" {
				return credit(ctx, tx, "ann", 1)
			}
			crashes++
			process.db.fail() // it never writes again
			return errBoom
		}))
		process.drain()
		a.clock.Advance(time.Minute)
	}

	equal(t, "crashes", crashes, 20)
	a.wantBalance("ann", 9)
	equal(t, "stats", a.stats(), control.Stats{InboxDeadLetters: 1})
}

func TestSubscribe_SerializationFailureIsRetriedWithinTheDelivery(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, func(c *retryproof.Config) { c.Clock = nil })
		conflict := store.Conflict(nil)
		a.must(a.Subscribe("billing", func(ctx context.Context, tx store.DB, _ retryproof.Message) error {
			if err := conflict; err != nil {
				conflict = nil
				return err
			}
			return credit(ctx, tx, "billing", 1)
		}))
		a.must(a.publish(nil, retryproof.Event{}))

		a.drain()
		a.wantBalance("billing", 1)
	})
}
