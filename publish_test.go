package retryproof_test

import (
	"cmp"
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// sender is a send-only broker.
type sender struct {
	sent []queue.Message
	err  error
}

func (s *sender) use(c *retryproof.Config) { c.Queue = s }

func (s *sender) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error { return s.sendOne(ctx, m) })
}

func (s *sender) sendOne(_ context.Context, m queue.Message) error {
	if s.err == nil {
		s.sent = append(s.sent, m)
	}
	return s.err
}

// publish publishes events in a transaction that ends with result.
func (a *app) publish(result error, events ...retryproof.Event) error {
	return a.Transact(a.Context(), func(ctx context.Context, tx store.DB) error {
		return cmp.Or(a.Publish(ctx, tx, events...), result)
	})
}

func TestPublish_DeliversOnlyCommittedEvents(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil)
	event := retryproof.Event{ID: "e1", Type: "placed", Group: "g", Body: []byte{0, 0xff}}
	equal(t, "error", s.publish(errBoom, event), errBoom)
	s.wantStep("relay", 0)

	s.must(s.publish(nil, event))
	equal(t, "stats", s.stats(), control.Stats{OutboxEvents: 1, OldestEventAt: start})
	s.wantStep("relay", 1)
	s.consume(1)

	want := retryproof.Message{
		Source:  string(s.db.ID()),
		ID:      "e1",
		Type:    "placed",
		Group:   "g",
		Body:    event.Body,
		Service: "shop",
		Headers: map[string]string{"ce-time": "2026-01-01T00:00:00Z"},
		Attempt: 1,
		SentAt:  start,
	}
	exported := func(m retryproof.Message) string {
		text, _ := json.Marshal(m)
		return string(text)
	}
	equal(t, "message", exported(s.last), exported(want))
	equal(t, "log", s.log.String(), "")
}

func TestPublish_DefaultIDsAreDistinct(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil)
	s.must(s.publish(nil, retryproof.Event{}, retryproof.Event{}))
	s.wantStep("relay", 2)
	s.consume(1)
	s.want(2, 0, 0)
}

func TestPublish_WarnsIfNoProcessRelays(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.must(a.publish(nil, retryproof.Event{}))
	a.wantStep("prune", 0)
	a.replica(new(sender).use).wantStep("relay", 1)
	a.wantStep("prune", 0)
	equal(t, "log", a.log.String(), "")

	a.must(a.publish(nil, retryproof.Event{}))
	a.clock.Advance(time.Minute)
	a.wantStep("prune", 0)
	a.wantLog("Config.Queue")
}

func TestRedrive_ResendsEvent(t *testing.T) {
	t.Parallel()
	broker := &sender{err: errPermanent}
	a := newApp(t, broker.use)
	a.must(a.publish(nil, retryproof.Event{ID: "e1"}, retryproof.Event{ID: "e2"}))
	a.wantStep("relay", 2)
	a.wantDeadLetters("", "e1", "e2")
	a.wantLog("level=ERROR")

	broker.err = nil
	a.must(admin.New(a.Client).RedriveWithBody(t.Context(), "/e1", []byte("fixed"), "olga", "typo"))
	a.wantError(a.Control().Redrive(t.Context(), "", "e1", nil), retrytype.NotDone, retrytype.CodeNotFound)
	a.wantStep("relay", 1)
	equal(t, "body", string(broker.sent[0].Body), "fixed")
	equal(t, "stats", a.stats(), control.Stats{OutboxDeadLetters: 1})
}

// fixedTrace is a propagator for which every context has the same trace.
type fixedTrace struct{}

func (fixedTrace) Inject(_ context.Context, headers map[string]string) {
	headers["traceparent"], headers["tracestate"] = "from-context", "vendor=1"
}

func (fixedTrace) Extract(ctx context.Context, _ map[string]string) context.Context { return ctx }

func TestPublish_AddsTraceUnlessEventHasOne(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		event         retryproof.Event
		parent, state string
	}{
		"none":   {retryproof.Event{}, "from-context", "vendor=1"},
		"field":  {retryproof.Event{Trace: "own"}, "own", ""},
		"header": {retryproof.Event{Headers: map[string]string{"traceparent": "own"}}, "own", ""},
	} {
		a := newApp(t, func(c *retryproof.Config) { c.Propagator = fixedTrace{} })
		var got retryproof.Message
		a.must(a.Subscribe("billing", func(_ context.Context, _ store.DB, m retryproof.Message) error {
			got = m
			return nil
		}))
		a.must(a.publish(nil, c.event))
		a.drain()

		equal(t, name+": traceparent", got.Headers["traceparent"], c.parent)
		equal(t, name+": tracestate", got.Headers["tracestate"], c.state)
	}
}
