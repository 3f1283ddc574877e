// Package brokertest contains helpers for the tests of the queue drivers.
package brokertest

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/queuetest"
)

// Subscription is the name of the subscription that this package's test helpers receive from.
const Subscription = "test"

const patience = 90 * time.Second

// Traits returns the timing and size tolerances with which the queuetest conformance suite runs
// against a real broker on a busy machine.
func Traits() queuetest.Traits {
	return queuetest.Traits{
		Slack:     100 * time.Millisecond,
		Patience:  time.Minute,
		Settle:    150 * time.Millisecond,
		SizeSlack: 10_000,
	}
}

// Client is a queue under test with its own broker connection. Its Close must be safe to call more
// than once.
type Client interface {
	queue.Queue
	io.Closer
}

// Driver adapts a queue driver to the queuetest conformance suite. Each client that connect opens
// gets its own [Network], so that the suite can cut or silence that client's connections.
func Driver(t testing.TB, connect func(*Network) Client) queuetest.Driver {
	var network *Network
	var client Client
	open := func() queue.Queue {
		network = NewNetwork(t)
		client = connect(network)
		return client
	}

	return queuetest.Driver{
		Queue:   open(),
		Silence: func() { network.silence() },
		Replica: func(t testing.TB) queue.Queue { return connect(NewNetwork(t)) },
		Reopen: func(t testing.TB) queue.Queue {
			Check(t, client.Close())
			return open()
		},
		Crash: func(t testing.TB) queue.Queue {
			network.Down()
			Check(t, client.Close())
			return open()
		},
	}
}

// Name returns a unique name for a topic.
func Name() string { return "test-" + rand.Text()[:12] }

// Check stops the test if err is not nil.
func Check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Message returns a message whose body is its ID.
func Message(id, group string) queue.Message {
	return queue.Message{ID: id, Group: group, Type: "test.happened", Body: []byte(id)}
}

// Messages returns n messages with ascending IDs, assigned round-robin to the given number of
// groups.
func Messages(prefix string, n, groups int) []queue.Message {
	messages := make([]queue.Message, n)
	for i := range messages {
		messages[i] = Message(fmt.Sprintf("%s%06d", prefix, i), fmt.Sprint("g", i%groups))
	}
	return messages
}

// Send sends messages in one call to q.Send, and stops the test if that fails.
func Send(t testing.TB, q queue.Queue, messages ...queue.Message) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	Check(t, q.Send(ctx, messages...))
}

// Eventually polls done until it returns true. If that takes too long, it stops the test and
// reports what, the description of the awaited condition.
func Eventually(t testing.TB, what string, done func() bool) {
	t.Helper()
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for start := time.Now(); !done(); <-ticker.C {
		if time.Since(start) > patience {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// receive polls q until it returns at least one delivery. Errors are logged and retried.
func receive(t testing.TB, q queue.Queue, subscription string, limit int) (batch []queue.Delivery) {
	t.Helper()
	Eventually(t, "a delivery", func() bool {
		var err error
		if batch, err = q.Receive(t.Context(), subscription, limit, 200*time.Millisecond); err != nil {
			t.Logf("Receive: %v", err)
		}
		return len(batch) > 0
	})
	return batch
}

// Next waits for one delivery, retrying after errors.
func Next(t testing.TB, q queue.Queue) queue.Delivery {
	t.Helper()
	return receive(t, q, Subscription, 1)[0]
}

// Ack acknowledges d, and stops the test unless q.Ack returns want and no error.
func Ack(t testing.TB, q queue.Queue, d queue.Delivery, want bool) {
	t.Helper()
	if got, err := q.Ack(t.Context(), d); got != want || err != nil {
		t.Fatalf("Ack(%q): got %v, %v, want %v", d.ID, got, err, want)
	}
}

// Drain receives and acknowledges messages until it has seen n distinct IDs. It ignores duplicates,
// and stops the test unless the IDs within each message group arrive in ascending order.
func Drain(t testing.TB, q queue.Queue, subscription string, n int) {
	t.Helper()
	seen, last := map[string]bool{}, map[string]string{}
	for len(seen) < n {
		batch := receive(t, q, subscription, 100)
		for _, d := range batch {
			if !seen[d.ID] && d.ID < last[d.Group] {
				t.Fatalf("group %q is out of order: got message %q after %q", d.Group, d.ID, last[d.Group])
			}
			seen[d.ID], last[d.Group] = true, max(d.ID, last[d.Group])
		}
		_, _ = q.Ack(t.Context(), batch...) // a failure only causes duplicates
	}
}

// Log is a log destination that counts the error-level records captured by [DefaultLog].
type Log struct{ Errors atomic.Int64 }

// Write adds one to l.Errors and discards the log record.
func (l *Log) Write(record []byte) (int, error) {
	l.Errors.Add(1)
	return len(record), nil
}

// DefaultLog redirects slog.Default until the test ends, and returns a Log that counts its errors.
// The test must not be parallel.
func DefaultLog(t testing.TB) *Log {
	previous, output, flags := slog.Default(), log.Writer(), log.Flags()
	t.Cleanup(func() {
		slog.SetDefault(previous)
		log.SetOutput(output)
		log.SetFlags(flags)
	})

	l := &Log{}
	slog.SetDefault(slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelError})))
	return l
}

// Benchmark measures sending, receiving and acknowledging batches on an empty queue.
func Benchmark(b *testing.B, q queue.Queue) {
	Check(b, q.Subscribe(b.Context(), Subscription))
	Send(b, q, Messages("warm-up", 100, 100)...)
	Drain(b, q, Subscription, 100)

	for _, c := range []struct{ size, groups int }{{1, 1}, {200, 1}, {200, 200}} {
		b.Run(fmt.Sprintf("batch=%d/groups=%d", c.size, c.groups), func(b *testing.B) {
			for b.Loop() {
				Send(b, q, Messages(Name(), c.size, c.groups)...)
				Drain(b, q, Subscription, c.size)
			}
			b.ReportMetric(float64(b.N*c.size)/b.Elapsed().Seconds(), "messages/s")
		})
	}
}
