package outbox

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
)

// wasNotified reports whether a task with the signal would skip its next pause.
func wasNotified(signal *worker.Signal) bool {
	ctx, stop := context.WithCancel(context.Background())
	clock := clocktest.New(time.Unix(0, 0))
	steps := 0
	worker.Run(ctx, worker.Config{Clock: clock}, worker.Loop{Wake: signal, Step: func(context.Context) (int, error) {
		if steps++; steps == 2 {
			stop()
		}
		return steps - 1, nil
	}})
	return clock.Now().Equal(time.Unix(0, 0))
}

func (p *process) wantReasons(h *Handover, want ...string) {
	p.Helper()
	letters, err := h.Inbox.DeadLetters(p.Context(), inbox.DeadLetter{}, 100, true)
	p.must(err)
	equal(p.T, "stored dead letters", len(letters), len(want))
	for i, letter := range letters[:min(len(letters), len(want))] {
		equal(p.T, "reason", letter.Reason, want[i])
	}
}

func TestHandover_QueuesMissedEventsOnceAndBeforeLaterOnes(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("shipped-c", "refunded-1", "shipped-b")
	p.relay("shipped-a")
	h := p.subscribe("shipping", "shipped")
	p.relay("shipped-live")
	wasNotified(p.Signal("shop/shipping"))

	p.wantHanded(h, 3)
	p.wantQueued("shipping", "shipped-c", "shipped-b", "shipped-a", "shipped-live")
	equal(t, "the consumer is woken", wasNotified(p.Signal("shop/shipping")), true)

	// Neither another process nor further events make it read a pack again.
	p.relay("shipped-next", "refunded-2")
	p.relay("refunded-3")
	p.wantNoWrite(p.keptKey(0), func() { p.subscribe("shipping", "shipped") })
	again := p.handover("shipping", "shipped")
	equal(t, "queries of the next handover", p.queries(func() { p.wantHanded(again, 0) }), 1)
}

func TestHandover_AddedTypeBringsNoEventOfTheOthersAgain(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("shipped-1", "refunded-1")
	p.relay("shipped-2", "refunded-2")
	p.wantHanded(p.subscribe("shipping", "shipped"), 2)

	h := p.subscribe("shipping", "shipped", "refunded")
	p.wantHanded(h, 0, "refunded-1", "refunded-2")
	p.wantReasons(h, reasonLate, reasonLate)
}

func TestHandover_SubscriptionToAllTypesGetsOnlyTheNewOnes(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("old-1")
	p.clock.Advance(time.Hour)
	p.relay("old-2", "shipped-1")
	p.clock.Advance(newFor - time.Hour)

	p.wantHanded(p.subscribe("audit"), 1)
	p.wantQueued("audit", "shipped-1")

	h := p.handover("billing", "old")
	equal(t, "queries for an old type", p.queries(func() { p.wantHanded(h, 0) }), 1)
}

func TestHandover_BeginsAfterTheDeletedPacks(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("old-1")
	p.clock.Advance(newFor)
	p.expire()
	p.relay("shipped-1")

	handed, err := p.subscribe("shipping", "shipped").Next(t.Context())
	p.must(err)
	equal(t, "queued by the first step", handed.Queued, 1)
}

func TestHandover_EndsAlthoughMoreEventsAreKept(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("shipped-1")
	h := p.handover("billing", "paid", "shipped")
	_, err := h.Next(t.Context())
	p.must(err)

	p.relay("shipped-2")
	p.wantHanded(h, 0)
	p.wantHanded(p.handover("billing", "paid", "shipped"), 0, "shipped-2")
}

func TestHandover_LateEventIsQueuedOnlyWithoutAGroup(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	alone, named := p.event("shipped-alone"), p.event("shipped-named")
	alone.Group, named.Group = alone.ID, named.ID
	named.Headers = map[string]string{core.GroupedHeader: "1"}
	p.must(p.move(t.Context(), p.publish(alone, named)))

	foreign := p.fromBroker("shipped-foreign", "shipped-grouped")
	foreign[0].Group = ""
	p.must(p.skip(foreign...))

	p.wantHanded(p.subscribe("billing", "paid", "shipped"), 2, "shipped-named", "shipped-grouped")
}

func TestHandover_EventThatCannotBeQueuedIsDeadLettered(t *testing.T) {
	t.Parallel()
	for _, prevent := range []func(*process, *Handover){
		func(_ *process, h *Handover) { h.CanQueue = false },
		func(p *process, _ *Handover) { p.db.failOnce("queue.hand_over", errTooLarge) },
	} {
		p := newProcess(t)
		p.relay("shipped-2", "shipped-1")
		h := p.subscribe("shipping", "shipped")
		prevent(p, h)

		p.wantHanded(h, 0, "shipped-2", "shipped-1")
		p.wantReasons(h, reasonNoQueue, reasonNoQueue)
	}
}

func TestHandover_StartedSubscriptionGivesTheBrokerAMinute(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	sent := p.fromBroker("shipped-delivered", "shipped-missed")
	p.wantHanded(p.subscribe("shipping", "shipped"), 0)
	p.clock.Advance(time.Second)
	p.must(p.skip(append(sent, p.fromBroker("shipped-later")...)...))

	p.clock.Advance(brokerGrace - time.Second)
	p.wantHanded(p.handover("shipping", "shipped"), 0)
	_, err := inbox.Record(t.Context(), p.DB, []core.InboxEntry{handled("shipped-delivered")}, p.clock.Now())
	p.must(err)

	p.clock.Advance(time.Second)
	p.wantHanded(p.handover("shipping", "shipped"), 0, "shipped-missed")
}

func TestHandover_TakesItsOwnSkippedEventsImmediately(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.wantHanded(p.subscribe("shipping", "packed"), 0)
	list := p.fromBroker("shipped-1")
	p.must(p.Queue.Skip(t.Context(), "shop/shipping", Types{"packed"}, list, list))
	p.wantHanded(p.subscribe("shipping", "packed", "shipped"), 0, "shipped-1")
}

func TestHandover_OwesOnlyWhatTheBrokerDoesNotDeliver(t *testing.T) {
	t.Parallel()
	created := time.Unix(1e9, 0)
	for name, test := range map[string]struct {
		newcomer   *newcomer
		sent, kept time.Duration // after the creation
		want       bool
	}{
		"established":             {nil, -time.Hour, -time.Hour, false},
		"not created yet":         {&newcomer{}, time.Hour, time.Hour, true},
		"sent before":             {&newcomer{CreatedAt: created}, 0, time.Second, true},
		"sent after":              {&newcomer{CreatedAt: created}, time.Second, time.Second, false},
		"replayed":                {&newcomer{CreatedAt: created, Replay: time.Hour}, -30 * time.Minute, 0, false},
		"perhaps too old to be":   {&newcomer{CreatedAt: created, Replay: time.Hour}, -31 * time.Minute, 0, true},
		"old, but unacknowledged": {&newcomer{CreatedAt: created, Replay: time.Hour}, -2 * time.Hour, time.Second, false},
	} {
		c := &catalog{Newcomers: map[string]*newcomer{"shipping": test.newcomer}}
		skipped := &pack{SkippedBy: "billing", KeptAt: created.Add(test.kept)}
		equal(t, name, c.owes("shipping", skipped, keptEvent{SentAt: created.Add(test.sent)}), test.want)
		if test.sent == test.kept {
			equal(t, name+", undated", c.owes("shipping", skipped, keptEvent{}), test.want)
		}
	}
}

func TestHandover_BesideAReplayIsInOrderOnlyIfEveryEventWasKept(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		types   Types
		before  func(*process)
		inOrder bool
	}{
		"only kept types":        {Types{"shipped"}, func(*process) {}, true},
		"a type that is handled": {Types{"shipped", "paid"}, func(*process) {}, false},
		"a full catalog":         {Types{"shipped"}, (*process).fillCatalog, false},
		"a full type": {Types{"shipped"}, func(p *process) {
			p.changeCatalog(func(c *catalog) { c.Types["shipped"].Bytes = maxKeptBytes })
		}, false},
	} {
		for _, replay := range []time.Duration{0, time.Hour} {
			p := newProcess(t)
			list := p.fromBroker("shipped-1", "paid-1")
			p.must(p.Queue.Skip(t.Context(), "shop/billing", Types{"paid"}, list, list[:1]))
			test.before(p)

			p.clock.Advance(time.Hour)
			h := p.subscribe("shipping", test.types...)
			h.Replay = replay
			handed, err := h.Next(t.Context())
			p.must(err)
			equal(t, name+" is queued", handed.Queued == 1, test.inOrder || replay == 0)
		}
	}
}

func TestHandover_MessageOfABrokerArrivesUnchanged(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	sent := queue.Delivery{RecordID: "record", Message: queue.Message{
		Source:  "warehouse",
		ID:      "id\x00\xff",
		Type:    "shipped",
		Group:   "order\xff",
		Headers: map[string]string{"a": "b"},
		Body:    make([]byte, 10_000),
	}}
	callers := core.Callers{Latest: core.HashCaller("ann")}
	callers.AddTo(sent.Headers)
	p.must(p.skip(sent))
	p.wantHanded(p.subscribe("shipping", "shipped"), 1)

	for group, want := range map[string]bool{sent.Group: true, "another": false} {
		got, err := p.HasGroup(t.Context(), "shop/shipping", group)
		p.must(err)
		equal(t, "has the group "+group, got, want)
	}
	headers := p.queuedRows("shipping")[0].Headers
	equal(t, "callers of the row", core.CallersIn(headers), callers)
	equal(t, "the body is stored twice", len(headers[originalHeader]) > len(sent.Body), false)

	got, err := p.Receive(t.Context(), "shop/shipping", 1, 0)
	p.must(err)
	if len(got) != 1 || !reflect.DeepEqual(got[0].Message, sent.Message) || got[0].RecordID != sent.RecordID {
		t.Errorf("got %+v, want %+v", got, sent)
	}
}
