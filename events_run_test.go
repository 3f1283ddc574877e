package retryproof_test

// These tests call Client.Run in the virtual time of package synctest.

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// List counts queries and the rows that they return.
func (f *faultyDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := f.Store.List(ctx, l)
	f.lists.Add(1)
	f.listed.Add(int64(len(rows)))
	return rows, err
}

// background runs the client until the test ends.
func (a *app) background() {
	var run sync.WaitGroup
	run.Go(func() { equal(a, "result of Run", a.Client.Run(a.Context()), nil) })
	a.Cleanup(run.Wait)
	synctest.Wait()
}

func (a *app) pass(d time.Duration) {
	a.must(clock.System().Sleep(a.Context(), d))
	synctest.Wait()
}

func (a *app) atMost(what string, got, limit int64) {
	a.Helper()
	if a.Logf("%s: %d", what, got); got > limit {
		a.Errorf("%s: got %d, want at most %d", what, got, limit)
	}
}

// slowSender takes 20 ms per message, one at a time, and never responds to the type "stuck".
func slowSender(sent *atomic.Int64) sendFunc {
	return func(ctx context.Context, messages ...queue.Message) error {
		return queue.SendEach(messages, func(m queue.Message) error {
			delay := 20 * time.Millisecond
			if m.Type == "stuck" {
				delay = time.Hour
			}
			err := clock.System().Sleep(ctx, delay)
			if err == nil {
				sent.Add(1)
			}
			return err
		})
	}
}

func TestRun_CommitWakesRelayAndConsumer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, systemClock)
		a.must(a.Subscribe("billing", counting("ann")))
		a.background()

		a.must(a.publish(nil, retryproof.Event{}))
		synctest.Wait() // no time passes
		a.wantBalance("ann", 1)

		// The client does not see the commit of this transaction.
		a.must(a.db.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, tx store.DB) error {
			defer a.pass(10 * time.Millisecond)
			return a.Publish(ctx, tx, retryproof.Event{})
		}))
		a.pass(20 * time.Millisecond)
		a.wantBalance("ann", 2)

		a.must(a.replica(systemClock).publish(nil, retryproof.Event{}))
		a.pass(5 * time.Second)
		a.wantBalance("ann", 3)

		a.db.lists.Store(0)
		a.pass(30 * time.Second)
		a.atMost("idle queries in 30 s", a.db.lists.Load(), 62)
	})
}

// slowScans models a table with many deleted rows that an old snapshot can still see.
type slowScans struct{ *faultyDB }

func (s slowScans) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if l.Table.Name != "outbox_events" && l.Table.Name != "queue_messages" {
		return s.Store.List(ctx, l)
	}
	_ = clock.System().Sleep(ctx, 400*time.Millisecond)
	return s.faultyDB.List(ctx, l)
}

func TestRun_SlowPollsAreSpacedOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, systemClock)
		var err error
		a.Client, err = retryproof.New(slowScans{a.db}, retryproof.Config{Service: "shop", Logger: a.Config().Logger})
		a.must(err)
		a.must(a.Subscribe("billing", counting("ann")))
		a.background()

		a.pass(80 * time.Second)
		a.atMost("polls of the relay and the subscription", a.db.lists.Load(), 20)
		a.wantLog("level=WARN")

		a.must(a.publish(nil, retryproof.Event{}))
		a.pass(3 * time.Second)
		a.wantBalance("ann", 1)
	})
}

func TestRun_RelaysScale(t *testing.T) {
	t.Parallel()
	throughput := func(relays int) (n int64) {
		synctest.Test(t, func(t *testing.T) {
			var sent atomic.Int64
			a := newApp(t, systemClock, slowSender(&sent).use, func(c *retryproof.Config) { c.Outbox.Relays = relays })
			a.background()
			a.must(a.publish(nil, numbered(5000, "")...))
			a.pass(8 * time.Second)
			n = sent.Load()
		})
		return n
	}

	one, eight := throughput(1), throughput(8)
	t.Logf("1 relay sent %d, 8 relays %d", one, eight)
	equal(t, "at least 6 times as fast", one > 0 && eight >= 6*one, true)
}

func TestRun_StuckSendsDoNotStarveOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int64
		a := newApp(t, systemClock, slowSender(&sent).use)
		events := numbered(110, "")
		for i := range 10 {
			events[i].Type = "stuck"
		}
		a.must(a.publish(nil, events...))
		a.background()

		a.pass(time.Minute)
		equal(t, "sent", sent.Load(), 100)
	})
}

func TestRun_HungHandlerIsAbandoned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var hung atomic.Int64
		a := newApp(t, systemClock)
		a.must(a.Subscribe("billing", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
			if m.ID == "g2" {
				hung.Add(1)
				<-t.Context().Done()
			}
			return credit(ctx, tx, "ann", 1)
		}, retryproof.WithConcurrency(1), retryproof.WithMaxAttempts(5)))
		a.background()

		a.must(a.publish(nil, numbered(10, "g")...))
		a.pass(30 * time.Second)
		a.must(a.publish(nil, retryproof.Event{})) // its success rules out an outage
		a.pass(90 * time.Second)
		a.wantBalance("ann", 10)
		a.wantLog("abandoned")
		equal(t, "hung handlers", hung.Load(), 1)
		equal(t, "stats", a.stats(), control.Stats{InboxDeadLetters: 1})
	})
}

func TestPublish_ScanIsBoundedDuringBackoff(t *testing.T) {
	t.Parallel()
	broker := &sender{err: errDown}
	a := newApp(t, broker.use)
	a.must(a.publish(nil, numbered(5000, "")...))
	for range 15 {
		_, _ = a.step("relay")
	}

	broker.err = nil
	a.must(a.publish(nil, retryproof.Event{ID: "new"}))
	for i := range 6 {
		a.db.listed.Store(0)
		n, err := a.step("relay")
		a.must(err)
		a.atMost(fmt.Sprint("rows read in step ", i), a.db.listed.Load(), int64(1+n)*2048)
	}
	equal(t, "sent", len(broker.sent), 1)
}
