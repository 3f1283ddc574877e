package client_test

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestPublish_DeliversOnlyCommittedEvents(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, nil)
	event := retryproof.Event{ID: "e1", Type: "placed", Group: "g", Body: []byte{0, 0xff}}
	apptest.Equal(t, "error", s.PublishInTx(apptest.ErrBoom, event), apptest.ErrBoom)
	s.WantStep("relay", 0)

	s.Must(s.PublishInTx(nil, event))
	apptest.Equal(t, "stats", s.Stats(), control.Stats{OutboxEvents: 1, OldestEventAt: apptest.Epoch})
	s.WantStep("relay", 1)
	s.Consume(1)

	want := retryproof.Message{
		Source:  string(s.Database.ID()),
		ID:      "e1",
		Type:    "placed",
		Group:   "g",
		Body:    event.Body,
		Service: "shop",
		Headers: map[string]string{"ce-time": "2026-01-01T00:00:00Z"},
		Attempt: 1,
		SentAt:  apptest.Epoch,
	}
	exported := func(m retryproof.Message) string {
		text, _ := json.Marshal(m)
		return string(text)
	}
	apptest.Equal(t, "message", exported(s.Last), exported(want))
	apptest.Equal(t, "log", s.Logs.String(), "")
}

func TestPublish_KeepsTheApplicationsOwnGroupedHeader(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"grouped", "Grouped"} {
		a := apptest.NewApp(t)
		var got string
		a.Must(a.Subscribe("billing", func(_ context.Context, _ store.DB, m retryproof.Message) error {
			got = m.Headers["grouped"]
			return nil
		}))

		event := retryproof.Event{ID: "order-1", Group: "order-1", Headers: map[string]string{name: "by-region"}}
		a.Must(a.PublishInTx(nil, event))
		a.Drain()
		apptest.Equal(t, "header "+name, got, "by-region")
	}
}

func TestPublish_DefaultIDsAreDistinct(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, nil)
	s.Must(s.PublishInTx(nil, retryproof.Event{}, retryproof.Event{}))
	s.WantStep("relay", 2)
	s.Consume(1)
	s.Want(2, 0, 0)
}

func TestPublish_WarnsIfNoProcessRelays(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	a.Must(a.PublishInTx(nil, retryproof.Event{}))
	a.WantStep("prune", 0)
	a.Replica(new(apptest.Sender).Use).WantStep("relay", 1)
	a.WantStep("prune", 0)
	apptest.Equal(t, "log", a.Logs.String(), "")

	a.Must(a.PublishInTx(nil, retryproof.Event{}))
	a.Clock.Advance(time.Minute)
	a.WantStep("prune", 0)
	a.WantLog("Config.Queue")
}

func TestRedrive_ResendsEvent(t *testing.T) {
	t.Parallel()
	broker := &apptest.Sender{Err: apptest.ErrPermanent}
	a := apptest.NewApp(t, broker.Use)
	a.Must(a.PublishInTx(nil, retryproof.Event{ID: "e1"}, retryproof.Event{ID: "e2"}))
	a.WantStep("relay", 2)
	a.WantDeadLetters("", "e1", "e2")
	a.WantLog("level=ERROR")

	broker.Err = nil
	a.Must(a.Control().Redrive(t.Context(), "", "e1", false))
	a.WantError(a.Control().Redrive(t.Context(), "", "e1", false), retrytype.NotDone, retrytype.CodeNotFound)
	a.WantStep("relay", 1)
	apptest.Equal(t, "sent", broker.Sent[0].ID, a.DB().ID().Name("e1"))
	apptest.Equal(t, "stats", a.Stats(), control.Stats{OutboxDeadLetters: 1})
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
		a := apptest.NewApp(t, func(c *retryproof.Config) { c.Propagator = fixedTrace{} })
		var got retryproof.Message
		a.Must(a.Subscribe("billing", func(_ context.Context, _ store.DB, m retryproof.Message) error {
			got = m
			return nil
		}))
		a.Must(a.PublishInTx(nil, c.event))
		a.Drain()

		apptest.Equal(t, name+": traceparent", got.Headers["traceparent"], c.parent)
		apptest.Equal(t, name+": tracestate", got.Headers["tracestate"], c.state)
	}
}
