package scenarios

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
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
)

func TestPrune_KeepsInboxOfOtherService(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, nil) // keeps IDs for 30 days
	other := s.Replica(apptest.AsOtherService, func(c *retryproof.Config) { c.Retention.Inbox = time.Hour })
	s.Send("a", "")
	s.Consume(1)

	s.Clock.Advance(2 * time.Hour)
	_, err := other.Step("prune")
	s.Must(err)

	s.Send("a", "")
	s.Consume(1)
	s.WantBalance("ann", 1)
}

func TestRun_SlowSenderRecoversFromOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var sends atomic.Int64
		plainLoop := sendFunc(func(ctx context.Context, messages ...queue.Message) error {
			for range messages {
				if down.Load() {
					return apptest.ErrDown
				}
				if err := clock.System().Sleep(ctx, 20*time.Millisecond); err != nil {
					return err
				}
				sends.Add(1)
			}
			return nil
		})
		a := apptest.NewApp(t, apptest.SystemClock, plainLoop.use)
		down.Store(true)
		a.Must(a.PublishInTx(nil, numbered(2000, "g")...))
		a.Background()
		a.Pass(2 * time.Second)

		down.Store(false)
		a.Pass(10 * time.Minute) // 40 seconds are enough without the outage
		apptest.Equal(t, "waiting", a.Stats().OutboxEvents, 0)
		a.AtMost("sends", sends.Load(), 3000)
	})
}

var idFromHeader = retryproof.SubscriptionConfig{
	MessageID: func(m retryproof.Message) (string, error) {
		return m.Headers["event-id"], nil
	},
}

func TestSubscribe_DeadLettersThatDifferInHeadersAreAllKept(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, apptest.ErrPermanent, idFromHeader)
	for _, id := range []string{"e1", "e2"} {
		s.Clock.Advance(time.Second)
		headers := map[string]string{"event-id": id}
		s.Must(s.Queue.Send(t.Context(), queue.Message{ID: "1", Group: "g", Headers: headers, Body: []byte("bad")}))
	}
	s.Consume(1)
	apptest.Equal(t, "stats", s.Stats(), control.Stats{InboxDeadLetters: 2})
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

func TestRun_EqualBodiesInOutageAreNotCrashes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		q := foreignQueue{apptest.NewMemoryQueue(t)}
		a := apptest.NewApp(t, apptest.SystemClock, func(c *retryproof.Config) { c.Queue = q })
		a.Must(a.Subscribe("billing", func(ctx context.Context, _ store.DB, _ retryproof.Message) error {
			_ = clock.System().Sleep(ctx, 3*time.Second)
			return apptest.ErrDown
		}, idFromHeader))
		a.Background()

		for i := range 20 {
			id := strconv.Itoa(i)
			a.Must(q.Send(t.Context(), queue.Message{ID: id, Group: id, Headers: map[string]string{"event-id": id}}))
		}
		a.Pass(time.Hour)
		apptest.Equal(t, "dead letters", a.Stats().InboxDeadLetters, 0)
	})
}

func TestRun_OutageThatHangsHandlersDeadLettersNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		a.Must(a.Subscribe("billing", func(context.Context, store.DB, retryproof.Message) error {
			<-t.Context().Done() // like a statement without ctx behind a migration's lock
			return nil
		}))
		a.Background()

		a.Must(a.PublishInTx(nil, numbered(3, "")...))
		a.Pass(30 * time.Minute)
		apptest.Equal(t, "dead letters", a.Stats().InboxDeadLetters, 0)
	})
}

func TestSubscribe_LargeDeadLetterFitsInSmallRows(t *testing.T) {
	t.Parallel()
	s := apptest.NewQueueApp(t, func(f *queue.Features) { f.MaxMessageBytes = 2 << 20 })
	var handled []byte
	result := apptest.ErrPermanent
	s.Must(s.Subscribe("billing", func(_ context.Context, _ store.DB, m retryproof.Message) error {
		handled = m.Body
		return result
	}))

	// The second is a resend, and the third differs only in its last part.
	body := strings.Repeat("0123456", 150_000)
	for _, text := range []string{body, body, body + "!"} {
		s.Send("a", text)
		s.Consume(1)
	}
	letters := s.Want(0, 0, 2)
	apptest.Equal(t, "whole body listed", string(letters[0].Message.Body) == body, true)

	result = nil
	s.Must(s.Control().Redrive(t.Context(), "billing", letters[0].ID, false))
	apptest.Equal(t, "whole body redriven", string(handled) == body, true)
	apptest.Equal(t, "rows fit in DynamoDB", largestRow(s.App, "inbox_dead_letter") < 400<<10, true)

	s.Must(s.Control().Discard(t.Context(), "billing", letters[1].ID))
	apptest.Equal(t, "bytes left", largestRow(s.App, "inbox_dead_letter"), 0)
}

// largestRow returns the size in bytes of the largest row in the tables with the given prefix.
func largestRow(a *apptest.App, prefix string) (largest int) {
	for _, table := range retryproof.Tables() {
		if !strings.HasPrefix(table.Name, prefix) {
			continue
		}
		rows, err := a.Database.List(a.Context(), store.List{Table: table, Limit: 100})
		a.Must(err)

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
func worstDelay(a *apptest.App, n int, warmUp time.Duration) (seconds int64) {
	var worst, handled atomic.Int64
	a.Must(a.Subscribe("billing", func(ctx context.Context, _ store.DB, m retryproof.Message) error {
		if m.Type == "" {
			<-ctx.Done()
			return ctx.Err()
		}
		handled.Add(1)
		worst.Store(max(worst.Load(), int64(clock.System().Now().Sub(m.SentAt)/time.Second)))
		return nil
	}))
	a.Background()

	a.Must(a.PublishInTx(nil, numbered(n, "")...))
	a.Pass(warmUp)
	for range 300 {
		a.Must(a.PublishInTx(nil, retryproof.Event{Type: "healthy"}))
		a.Pass(time.Second)
	}
	apptest.Equal(a, "handled", handled.Load(), 300)

	a.Must(extend.AddTask(a.Client, extend.Task{Name: "traffic", Interval: time.Minute, RunOnce: func(context.Context) (int, error) {
		return 0, a.PublishInTx(nil, retryproof.Event{Type: "healthy"})
	}}))
	a.Pass(45 * time.Minute)
	apptest.Equal(a, "dead letters", a.Stats().InboxDeadLetters, int64(n))
	return worst.Load()
}

func TestRun_ManyTimeoutsDoNotStarveOtherGroups(t *testing.T) {
	if testing.Short() {
		t.Skip("it simulates an hour of timeouts; set -short=false")
	}

	apptest.EachRunningQueue(t, func(a *apptest.App) { a.AtMost("seconds of delay", worstDelay(a, 40, 15*time.Minute), 5) })
}

func TestRun_RedeliveryThatTimesOutDoesNotHoldOtherGroups(t *testing.T) {
	apptest.EachRunningQueue(t, func(a *apptest.App) { a.AtMost("seconds of delay", worstDelay(a, 1, time.Minute), 5) })
}

func TestRun_AddingBrokerStrandsNoMessage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		before := apptest.NewApp(t, apptest.SystemClock)
		before.Must(before.Subscribe("billing", counting("ann")))
		before.Must(before.PublishInTx(nil, numbered(5, "")...))
		before.WantStep("relay", 5)

		after := before.Replica(apptest.SystemClock, func(c *retryproof.Config) { c.Queue = apptest.NewMemoryQueue(t) })
		after.Must(after.Subscribe("billing", counting("ann")))
		after.Background()
		after.WantBalance("ann", 5)

		// The old replica is still running.
		before.Must(before.PublishInTx(nil, retryproof.Event{}))
		before.WantStep("relay", 1)
		after.Pass(2 * time.Minute)
		after.WantBalance("ann", 6)
	})
}
