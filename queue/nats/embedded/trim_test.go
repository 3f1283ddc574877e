package embedded_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
)

const window = 300 * time.Millisecond

func stored(t testing.TB, q *nats.Queue) uint64 {
	t.Helper()
	s, err := q.Stats(t.Context())
	check(t, err)
	return s.Messages
}

// settlesAt waits until the stream has want messages and asserts that it keeps them.
func settlesAt(t *testing.T, q *nats.Queue, want uint64) {
	t.Helper()
	until(t, "trimming", func() bool { return stored(t, q) <= want })
	start := time.Now()
	until(t, "three windows", func() bool {
		if got := stored(t, q); got != want {
			t.Fatalf("got %d stored messages, want %d", got, want)
		}
		return want == 0 || time.Since(start) > 3*window
	})
}

func TestTrim_KeepsOnlyPartitionOfStuckMessage(t *testing.T) {
	t.Parallel()
	q := dial(t, start(t, embedded.Config{Dir: t.TempDir()}), nats.Config{DedupWindow: window, Partitions: 4, Visibility: time.Hour})
	send(t, q, brokertest.Messages("a", 20, 20)...)
	brokertest.Drain(t, q, subscription, 20)
	send(t, q, message("stuck", "g"))
	stuck := next(t, q)
	settlesAt(t, q, 1)

	send(t, q, brokertest.Messages("b", 40, 40)...)
	brokertest.Drain(t, q, subscription, 40)
	until(t, "the other partitions to be trimmed", func() bool { return stored(t, q) < 20 })

	ack(t, q, stuck, true)
	settlesAt(t, q, 0)
}

// A restarted server rebuilds its deduplication window from the stored messages.
func TestTrim_KeepsDedupWindow(t *testing.T) {
	t.Parallel()
	q := dial(t, start(t, embedded.Config{Dir: t.TempDir()}), nats.Config{DedupWindow: 4 * window, Partitions: 1})
	var sentAt []time.Time
	until(t, "old messages to be trimmed", func() bool {
		sentAt = append(sentAt, time.Now())
		send(t, q, message(fmt.Sprint(len(sentAt)), "g"))
		ack(t, q, next(t, q), true)

		trimmed := len(sentAt) - int(stored(t, q))
		if trimmed > 0 && time.Since(sentAt[trimmed-1]) < 4*window {
			t.Fatal("a message was trimmed within the window")
		}
		return trimmed > 0
	})
}

func TestTrim_WaitsForEverySubscription(t *testing.T) {
	t.Parallel()
	srv, cfg := start(t, embedded.Config{Dir: t.TempDir()}), nats.Config{DedupWindow: window, Partitions: 2}
	q, other := dial(t, srv, cfg), dial(t, srv, cfg)
	check(t, errors.Join(other.Subscribe(t.Context(), "mail"), other.Subscribe(t.Context(), "retired")))
	bucket, err := plain(t, srv).KeyValue(t.Context(), streamName+"_subscriptions")
	check(t, err)
	check(t, bucket.Delete(t.Context(), "retired"))

	send(t, q, brokertest.Messages("m", 10, 5)...)
	brokertest.Drain(t, q, subscription, 10)
	settlesAt(t, q, 10)

	brokertest.Drain(t, other, "mail", 10)
	settlesAt(t, q, 0)
}

func TestTrim_WaitsForOtherApplicationsConsumers(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{Dir: t.TempDir()})
	q, js := dial(t, srv, nats.Config{DedupWindow: window, Partitions: 2}), plain(t, srv)
	pull, err := js.CreateConsumer(t.Context(), streamName, jetstream.ConsumerConfig{Durable: "pull"})
	check(t, err)
	_, err = js.CreatePushConsumer(t.Context(), streamName, jetstream.ConsumerConfig{Durable: "push", DeliverSubject: "offline"})
	check(t, err)

	send(t, q, brokertest.Messages("m", 10, 5)...)
	brokertest.Drain(t, q, subscription, 10)
	for range 4 {
		msg, err := pull.Next()
		check(t, err)
		check(t, msg.DoubleAck(t.Context()))
	}
	settlesAt(t, q, 10)

	check(t, js.DeleteConsumer(t.Context(), streamName, "push"))
	settlesAt(t, q, 6)
}
