package retryproof_test

// These tests check what subscriptions cost and share with default settings.

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// countCalls counts the store calls by name.
func (a *app) countCalls() map[string]int64 {
	calls := map[string]int64{}
	a.db.intercept = func(name string, call func() error) error {
		a.mu.Lock()
		calls[name]++
		a.mu.Unlock()
		return call()
	}
	return calls
}

func TestSubscribe_EachMessageHasItsOwnTransaction(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	calls := a.countCalls()
	a.must(a.Subscribe("billing", counting("ann")))
	a.must(a.publish(nil, numbered(500, "")...))
	a.drain()

	a.wantBalance("ann", 500)
	equal(t, "transactions", calls["inbox.apply"], 500)
	a.atMost("receives and acknowledgements", calls["queue.receive"]+calls["queue.ack"], 30)
}

// sleeping returns a handler that takes d, and counts its calls.
func sleeping(d time.Duration, calls *atomic.Int64) func(context.Context, store.DB, retryproof.Message) error {
	return func(ctx context.Context, _ store.DB, _ retryproof.Message) error {
		calls.Add(1)
		return clock.System().Sleep(ctx, d)
	}
}

func TestRun_SlowHandlerUsesManyWorkers(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs a large backlog; set -short=false")
	}

	eachRunningQueue(t, func(a *app) {
		var calls atomic.Int64
		a.must(a.Subscribe("billing", sleeping(10*time.Millisecond, &calls)))
		a.must(a.publish(nil, numbered(6000, "")...))
		a.background()
		a.atMost("seconds for 60 s of work", a.secondsUntil(func() bool { return calls.Load() >= 6000 }), 6)
	})
}

func TestRun_SlowMessageAfterIdleDelaysNoOtherGroup(t *testing.T) {
	eachRunningQueue(t, func(a *app) {
		var calls atomic.Int64
		a.must(a.Subscribe("billing", sleeping(20*time.Second, &calls)))
		a.background()
		a.pass(time.Minute)

		a.must(a.publish(nil, numbered(1, "a")...))
		a.pass(15 * time.Second)
		a.must(a.publish(nil, numbered(1, "b")...))
		a.pass(time.Second)
		equal(a, "calls", calls.Load(), 2)
	})
}

// polledQueue counts the calls of Receive.
type polledQueue struct {
	queue.Queue
	polls atomic.Int64
}

func (q *polledQueue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	q.polls.Add(1)
	return q.Queue.Receive(ctx, name, limit, wait)
}

func TestRun_IdleSubscriberUsesOneLongPoll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		q := &polledQueue{Queue: newMemoryQueue(t)}
		a := newApp(t, systemClock, func(c *retryproof.Config) { c.Queue = q })
		a.must(a.Subscribe("billing", counting("ann")))
		a.background()
		a.pass(time.Minute)
		a.atMost("polls", q.polls.Load(), 7)
	})
}

func TestRun_ShutdownStartsNoMessage(t *testing.T) {
	eachRunningQueue(t, func(a *app) {
		var calls atomic.Int64
		a.must(a.Subscribe("billing", sleeping(10*time.Millisecond, &calls)))
		a.must(a.publish(nil, numbered(1000, "g")...))

		ctx, stop := context.WithCancel(a.Context())
		go func() { _ = a.Client.Run(ctx) }()
		a.pass(1005 * time.Millisecond)
		stop()
		before := calls.Load()
		a.pass(time.Second)
		equal(a, "calls", calls.Load(), before)

		a.background()
		a.pass(15 * time.Second)
		equal(a, "calls after a restart", calls.Load(), 1000)
	})
}

func TestRun_IdleClientMakesFewCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, systemClock)
		calls := a.countCalls()
		for i := range 35 {
			a.must(a.Subscribe("s"+strconv.Itoa(i), counting("ann")))
			a.must(errOf(retryproof.Define(a.Client, "op"+strconv.Itoa(i), retryproof.Operation[store.DB, int, int, int]{
				Repeat: retryproof.Never(),
				Call:   func(context.Context, string, int) (int, error) { return 0, nil },
			})))
		}
		a.background()
		a.pass(10 * time.Second)

		clear(calls)
		a.db.lists.Store(0)
		a.pass(10 * time.Minute)
		a.atMost("heartbeats", calls["queue.subscribe"], 10)
		total := a.db.lists.Load()
		for _, n := range calls {
			total += n
		}
		t.Log(calls)
		a.atMost("calls in 600 s", total, 1800)

		// Another process relays the event and stops.
		other := a.replica(systemClock)
		other.must(other.Subscribe("s7", counting("ann")))
		other.must(other.publish(nil, retryproof.Event{}))
		other.wantStep("relay", 1)
		a.pass(3 * time.Second)
		a.wantBalance("ann", 35)
	})
}
