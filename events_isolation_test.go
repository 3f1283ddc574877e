package retryproof_test

// These tests check that one service, message or outage does not harm another.

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
)

func TestPrune_KeepsInboxOfOtherService(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil) // keeps IDs for 30 days
	other := s.replica(asOtherService, func(c *retryproof.Config) { c.Retention.Inbox = time.Hour })
	s.send("a", "")
	s.consume(1)

	s.clock.Advance(2 * time.Hour)
	_, err := other.step("prune")
	s.must(err)

	s.send("a", "")
	s.consume(1)
	s.wantBalance("ann", 1)
}

func TestRun_SlowSenderRecoversFromOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var sends atomic.Int64
		plainLoop := sendFunc(func(ctx context.Context, messages ...queue.Message) error {
			for range messages {
				if down.Load() {
					return errDown
				}
				if err := clock.System().Sleep(ctx, 20*time.Millisecond); err != nil {
					return err
				}
				sends.Add(1)
			}
			return nil
		})
		a := newApp(t, systemClock, plainLoop.use)
		down.Store(true)
		a.must(a.publish(nil, numbered(2000, "g")...))
		a.background()
		a.pass(2 * time.Second)

		down.Store(false)
		a.pass(10 * time.Minute) // 40 seconds are enough without the outage
		equal(t, "waiting", a.stats().OutboxEvents, 0)
		a.atMost("sends", sends.Load(), 3000)
	})
}

var idFromHeader = retryproof.WithMessageID(func(m retryproof.Message) (string, error) {
	return m.Headers["event-id"], nil
})

func TestSubscribe_DeadLettersThatDifferInHeadersAreAllKept(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, errPermanent, idFromHeader)
	for _, id := range []string{"e1", "e2"} {
		s.clock.Advance(time.Second)
		headers := map[string]string{"event-id": id}
		s.must(s.queue.Send(t.Context(), queue.Message{ID: "1", Group: "g", Headers: headers, Body: []byte("bad")}))
	}
	s.consume(1)
	equal(t, "stats", s.stats(), control.Stats{InboxDeadLetters: 2})
}

// foreignQueue delivers messages without a standard ID or a group, as RabbitMQ and Kafka do for
// other producers.
type foreignQueue struct{ *queuememory.Queue }

func (q foreignQueue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	deliveries, err := q.Queue.Receive(ctx, name, limit, wait)
	for i := range deliveries {
		deliveries[i].ID, deliveries[i].Group = "", ""
	}
	return deliveries, err
}

func newMemoryQueue(t *testing.T) *queuememory.Queue {
	t.Helper()
	q, err := queuememory.New(clock.System(), queuememory.Config{})
	if err != nil {
		t.Fatal(err)
	}
	return q
}

func TestRun_EqualBodiesInOutageAreNotCrashes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		q := foreignQueue{newMemoryQueue(t)}
		a := newApp(t, systemClock, func(c *retryproof.Config) { c.Queue = q })
		a.must(a.Subscribe("billing", func(ctx context.Context, _ store.DB, _ retryproof.Message) error {
			_ = clock.System().Sleep(ctx, 3*time.Second)
			return errDown
		}, idFromHeader))
		a.background()

		for i := range 20 {
			id := strconv.Itoa(i)
			a.must(q.Send(t.Context(), queue.Message{ID: id, Group: id, Headers: map[string]string{"event-id": id}}))
		}
		a.pass(time.Hour)
		equal(t, "dead letters", a.stats().InboxDeadLetters, 0)
	})
}

func TestRun_OutageThatHangsHandlersDeadLettersNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, systemClock)
		a.must(a.Subscribe("billing", func(context.Context, store.DB, retryproof.Message) error {
			<-t.Context().Done() // like a statement without ctx behind a migration's lock
			return nil
		}))
		a.background()

		a.must(a.publish(nil, numbered(3, "")...))
		a.pass(30 * time.Minute)
		equal(t, "dead letters", a.stats().InboxDeadLetters, 0)
	})
}

func TestSubscribe_LargeDeadLetterFitsInSmallRows(t *testing.T) {
	t.Parallel()
	s := newQueueApp(t, func(f *queue.Features) { f.MaxMessageBytes = 2 << 20 })
	var handled []byte
	result := errPermanent
	s.must(s.Subscribe("billing", func(_ context.Context, _ store.DB, m retryproof.Message) error {
		handled = m.Body
		return result
	}))

	// The second is a resend, and the third differs only in its last part.
	body := strings.Repeat("0123456", 150_000)
	for _, text := range []string{body, body, body + "!"} {
		s.send("a", text)
		s.consume(1)
	}
	letters := s.want(0, 0, 2)
	equal(t, "whole body listed", string(letters[0].Message.(retryproof.Message).Body) == body, true)

	result = nil
	s.must(s.Control().Redrive(t.Context(), "billing", letters[0].ID, nil))
	equal(t, "whole body redriven", string(handled) == body, true)
	equal(t, "rows fit in DynamoDB", s.largestRow("inbox_dead_letter") < 400<<10, true)

	s.must(s.Control().Discard(t.Context(), "billing", letters[1].ID))
	equal(t, "bytes left", s.largestRow("inbox_dead_letter"), 0)
}

// largestRow returns the size in bytes of the largest row in the tables with the given prefix.
func (a *app) largestRow(prefix string) (largest int) {
	for _, table := range retryproof.Tables() {
		if !strings.HasPrefix(table.Name, prefix) {
			continue
		}
		rows, err := a.db.List(a.Context(), store.List{Table: table, Limit: 100})
		a.must(err)

		for _, row := range rows {
			size := 0
			for _, value := range row {
				size += len(value.Text)
			}
			largest = max(largest, size)
		}
	}
	return largest
}

// worstDelay publishes n messages that time out, and after a warm-up one healthy message per
// second for five minutes. It returns the longest wait of a healthy one.
func worstDelay(a *app, n int, warmUp time.Duration) (seconds int64) {
	var worst, handled atomic.Int64
	a.must(a.Subscribe("billing", func(ctx context.Context, _ store.DB, m retryproof.Message) error {
		if m.Type == "" {
			<-ctx.Done()
			return ctx.Err()
		}
		handled.Add(1)
		worst.Store(max(worst.Load(), int64(clock.System().Now().Sub(m.SentAt)/time.Second)))
		return nil
	}))
	a.background()

	a.must(a.publish(nil, numbered(n, "")...))
	a.pass(warmUp)
	for range 300 {
		a.must(a.publish(nil, retryproof.Event{Type: "healthy"}))
		a.pass(time.Second)
	}
	equal(a, "handled", handled.Load(), 300)

	a.must(a.AddTask(retryproof.Task{Name: "traffic", Interval: time.Minute, RunOnce: func(context.Context) (int, error) {
		return 0, a.publish(nil, retryproof.Event{Type: "healthy"})
	}}))
	a.pass(45 * time.Minute)
	equal(a, "dead letters", a.stats().InboxDeadLetters, int64(n))
	return worst.Load()
}

func eachRunningQueue(t *testing.T, test func(*app)) {
	t.Parallel()
	t.Run("broker", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			test(newApp(t, systemClock, func(c *retryproof.Config) { c.Queue = newMemoryQueue(t) }))
		})
	})
	t.Run("database", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(newApp(t, systemClock)) })
	})
}

func TestRun_ManyTimeoutsDoNotStarveOtherGroups(t *testing.T) {
	eachRunningQueue(t, func(a *app) { a.atMost("seconds of delay", worstDelay(a, 40, 15*time.Minute), 5) })
}

func TestRun_RedeliveryThatTimesOutDoesNotHoldOtherGroups(t *testing.T) {
	eachRunningQueue(t, func(a *app) { a.atMost("seconds of delay", worstDelay(a, 1, time.Minute), 5) })
}

func TestRun_AddingBrokerStrandsNoMessage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		before := newApp(t, systemClock)
		before.must(before.Subscribe("billing", counting("ann")))
		before.must(before.publish(nil, numbered(5, "")...))
		before.wantStep("relay", 5)

		after := before.replica(systemClock, func(c *retryproof.Config) { c.Queue = newMemoryQueue(t) })
		after.must(after.Subscribe("billing", counting("ann")))
		after.background()
		after.wantBalance("ann", 5)

		// The old replica is still running.
		before.must(before.publish(nil, retryproof.Event{}))
		before.wantStep("relay", 1)
		after.pass(2 * time.Minute)
		after.wantBalance("ann", 6)
	})
}
