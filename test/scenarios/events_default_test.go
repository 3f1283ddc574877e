package scenarios

// These tests check what subscriptions cost and share with default settings.

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// countCalls counts the store calls by name. Each call of takeCalls returns the counts since the last.
func countCalls(a *apptest.App) (takeCalls func() map[string]int64) {
	calls := map[string]int64{}
	a.Database.Intercept = func(name string, call func() error) error {
		a.Mu.Lock()
		calls[name]++
		a.Mu.Unlock()
		return call()
	}

	return func() map[string]int64 {
		a.Mu.Lock()
		defer a.Mu.Unlock()
		taken := calls
		calls = map[string]int64{}
		return taken
	}
}

func TestSubscribe_EachMessageHasItsOwnTransaction(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	takeCalls := countCalls(a)
	a.Must(a.Subscribe("billing", counting("ann")))
	a.Must(a.PublishInTx(nil, numbered(500, "")...))
	a.Drain()

	a.WantBalance("ann", 500)
	calls := takeCalls()
	apptest.Equal(t, "transactions", calls["inbox.apply"], 500)
	a.AtMost("receives and acknowledgements", calls["queue.receive"]+calls["queue.ack"], 30)
}

func TestRun_SlowHandlerUsesManyWorkers(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs a large backlog; set -short=false")
	}

	apptest.EachRunningQueue(t, func(a *apptest.App) {
		var calls atomic.Int64
		a.Must(a.Subscribe("billing", apptest.Sleeping(10*time.Millisecond, &calls)))
		a.Must(a.PublishInTx(nil, numbered(6000, "")...))
		a.Background()
		a.AtMost("seconds for 60 s of work", secondsUntil(a, func() bool { return calls.Load() >= 6000 }), 6)
	})
}

func TestRun_SlowMessageAfterIdleDelaysNoOtherGroup(t *testing.T) {
	apptest.EachRunningQueue(t, func(a *apptest.App) {
		var calls atomic.Int64
		a.Must(a.Subscribe("billing", apptest.Sleeping(20*time.Second, &calls)))
		a.Background()
		a.Pass(time.Minute)

		a.Must(a.PublishInTx(nil, numbered(1, "a")...))
		a.Pass(15 * time.Second)
		a.Must(a.PublishInTx(nil, numbered(1, "b")...))
		a.Pass(time.Second)
		apptest.Equal(a, "calls", calls.Load(), 2)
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
		q := &polledQueue{Queue: apptest.NewMemoryQueue(t)}
		a := apptest.NewApp(t, apptest.SystemClock, func(c *retryproof.Config) { c.Queue = q })
		a.Must(a.Subscribe("billing", counting("ann")))
		a.Background()
		a.Pass(time.Minute)
		a.AtMost("polls", q.polls.Load(), 7)
	})
}

func TestRun_ShutdownStartsNoMessage(t *testing.T) {
	apptest.EachRunningQueue(t, func(a *apptest.App) {
		var calls atomic.Int64
		a.Must(a.Subscribe("billing", apptest.Sleeping(10*time.Millisecond, &calls)))
		a.Must(a.PublishInTx(nil, numbered(1000, "g")...))

		ctx, stop := context.WithCancel(a.Context())
		go func() { _ = a.Client.Run(ctx) }()
		a.Pass(1005 * time.Millisecond)
		stop()
		before := calls.Load()
		a.Pass(time.Second)
		apptest.Equal(a, "calls", calls.Load(), before)

		a.Background()
		a.Pass(15 * time.Second)
		apptest.Equal(a, "calls after a restart", calls.Load(), 1000)
	})
}

func TestRun_IdleClientMakesFewCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		takeCalls := countCalls(a)
		for i := range 35 {
			a.Must(a.Subscribe("s"+strconv.Itoa(i), counting("ann")))
			a.Must(apptest.ErrOf(retryproof.Define(a.Client, "op"+strconv.Itoa(i), retryproof.Operation[store.DB, int, int, int]{
				Repeat: retryproof.Never(),
				Call:   func(context.Context, string, int) (int, error) { return 0, nil },
			})))
		}
		a.Background()
		a.Pass(10 * time.Second)

		takeCalls()
		a.Database.Lists.Store(0)
		a.Pass(10 * time.Minute)
		calls := takeCalls()
		a.AtMost("heartbeats", calls["queue.subscribe"], 10)
		total := a.Database.Lists.Load()
		for _, n := range calls {
			total += n
		}
		t.Log(calls)
		a.AtMost("calls in 600 s", total, 1800)

		// Another process relays the event and stops.
		other := a.Replica(apptest.SystemClock)
		other.Must(other.Subscribe("s7", counting("ann")))
		other.Must(other.PublishInTx(nil, retryproof.Event{}))
		other.WantStep("relay", 1)
		a.Pass(3 * time.Second)
		a.WantBalance("ann", 35)
	})
}
