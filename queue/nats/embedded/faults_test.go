package embedded_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
	"github.com/retryproof/retryproof/retrytype"
)

func dialThrough(t *testing.T) (*nats.Queue, *brokertest.Network) {
	t.Helper()
	srv := start(t, embedded.Config{Dir: t.TempDir(), Listen: "127.0.0.1:0", Token: "secret"})
	network := brokertest.NewNetwork(t)
	q, err := nats.Dial(t.Context(), network.URL(srv.URL()), nats.Config{Partitions: 2}, natsgo.Token("secret"))
	check(t, err)
	t.Cleanup(func() { _ = q.Close() })
	return q, network
}

func sendBriefly(t *testing.T, q queue.Queue, messages ...queue.Message) retrytype.Outcome {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	return retrytype.OutcomeOf(queue.ErrorAt(q.Send(ctx, messages...), 0))
}

func TestQueue_FailsWhileDisconnectedAndResumes(t *testing.T) {
	t.Parallel()
	q, network := dialThrough(t)
	send(t, q, message("m1", "g"))
	check(t, q.Nack(t.Context(), next(t, q), 0))

	network.Down()
	until(t, "Send to be NotDone", func() bool { return sendBriefly(t, q, message("m2", "g")) == retrytype.NotDone })
	if _, err := q.Receive(t.Context(), subscription, 1, time.Minute); retrytype.OutcomeOf(err) != retrytype.NotDone {
		t.Errorf("Receive: got %v, want NotDone", err)
	}

	network.Reset()
	until(t, "the reconnect", func() bool { return q.Send(t.Context(), message("m2", "g")) == nil })
	brokertest.Drain(t, q, subscription, 2)
}

// The receiver is running, so deliveries are lost along with the confirmations.
func TestSend_LostResponseIsUnknown(t *testing.T) {
	t.Parallel()
	q, network := dialThrough(t)
	send(t, q, message("first", "g0"))
	ack(t, q, next(t, q), true)

	messages := brokertest.Messages("m", 21, 1)
	network.DropResponses()
	for _, batch := range [][]queue.Message{messages[:1], messages[1:]} {
		if got := sendBriefly(t, q, batch...); got != retrytype.Unknown {
			t.Errorf("batch of %d: got %v, want Unknown", len(batch), got)
		}
	}

	network.Reset()
	until(t, "the retry", func() bool { return q.Send(t.Context(), messages...) == nil })
	brokertest.Drain(t, q, subscription, len(messages))
	if got := stored(t, q); got != 22 {
		t.Errorf("got %d stored messages, want 22", got)
	}
}

func TestDial_RejectsIncompatibleStream(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{Dir: t.TempDir()})
	dial(t, srv, nats.Config{})
	limited(t, srv, func(c *jetstream.StreamConfig) { c.MaxAge = time.Hour })

	_, err := srv.Open(t.Context(), nats.Config{Partitions: 8, DedupWindow: time.Hour})
	mentions(t, err, "max_age", "subject_transform", "duplicate_window")
}

func TestSend_NeverWritesToAnotherStream(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{Dir: t.TempDir()})
	q, js := dial(t, srv, nats.Config{}), plain(t, srv)
	check(t, js.DeleteStream(t.Context(), streamName))
	other, err := js.CreateStream(t.Context(), jetstream.StreamConfig{
		Name:               "OTHER",
		Subjects:           []string{"retryproof.events.*"},
		AllowAtomicPublish: true,
	})
	check(t, err)

	for _, n := range []int{1, 20} {
		if err := q.Send(t.Context(), brokertest.Messages("m", n, 1)...); queue.ErrorAt(err, 0) == nil {
			t.Errorf("batch of %d: got nil, want an error", n)
		}
	}
	if info, err := other.Info(t.Context()); err != nil || info.State.Msgs != 0 {
		t.Errorf("got %+v, %v, want the other stream to stay empty", info, err)
	}
}

func TestClose_WakesReceivers(t *testing.T) {
	t.Parallel()
	q := dial(t, start(t, embedded.Config{Dir: t.TempDir()}), nats.Config{})
	var receivers sync.WaitGroup
	for range 700 {
		receivers.Go(func() { _, _ = q.Receive(t.Context(), subscription, 1, time.Hour) })
	}
	send(t, q, message("m1", "g"))

	check(t, q.Close())
	receivers.Wait()
	if got := sendBriefly(t, q, message("m2", "g")); got != retrytype.NotDone {
		t.Errorf("Send after Close: got %v, want NotDone", got)
	}
}

func TestQueue_LogsAndRecreatesDeletedStream(t *testing.T) { //nolint:paralleltest // replaces slog.Default
	srv := start(t, embedded.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	log := brokertest.DefaultLog(t)
	q := dial(t, srv, nats.Config{Partitions: 2})
	send(t, q, brokertest.Messages("old", 5, 1)...)
	brokertest.Drain(t, q, subscription, 5)

	// The new stream reuses sequence numbers that the checkpoint has already passed.
	check(t, plain(t, srv).DeleteStream(t.Context(), streamName))
	until(t, "a new stream", func() bool { return q.Send(t.Context(), brokertest.Messages("new", 10, 1)...) == nil })
	brokertest.Drain(t, q, subscription, 10)
	if log.Errors.Load() == 0 {
		t.Error("the loss was not logged")
	}
}

func TestReceive_SurvivesDeletedConsumersAndBucket(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{Dir: t.TempDir()})
	q, js := dial(t, srv, nats.Config{Partitions: 2}), plain(t, srv)
	send(t, q, message("first", "g0"))
	check(t, q.Nack(t.Context(), next(t, q), 0))

	stream, err := js.Stream(t.Context(), streamName)
	check(t, err)
	for name := range stream.ConsumerNames(t.Context()).Name() {
		check(t, stream.DeleteConsumer(t.Context(), name))
	}
	check(t, js.DeleteKeyValue(t.Context(), streamName+"_subscriptions"))

	send(t, q, brokertest.Messages("m", 20, 4)...)
	brokertest.Drain(t, q, subscription, 21)
}

func TestReceive_BacklogLargerThanBuffer(t *testing.T) {
	t.Parallel()
	q := dial(t, start(t, embedded.Config{Dir: t.TempDir(), SyncInterval: time.Hour}), nats.Config{Partitions: 2})
	send(t, q, message("first", "g0"))
	held := next(t, q)

	messages := brokertest.Messages("m", 1300, 1)
	for i := range 100 {
		messages[i].Body = make([]byte, 400<<10)
	}
	send(t, q, messages...)
	_, _ = q.Ack(t.Context(), held)
	brokertest.Drain(t, q, subscription, len(messages))
}
