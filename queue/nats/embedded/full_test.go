package embedded_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
	"github.com/retryproof/retryproof/retrytype"
)

// limited changes the stream's configuration, as an operator might.
func limited(t testing.TB, s *embedded.Server, change func(*jetstream.StreamConfig)) {
	t.Helper()
	js := plain(t, s)
	stream, err := js.Stream(t.Context(), "RETRYPROOF_EVENTS")
	if err != nil {
		t.Fatal(err)
	}
	cfg := stream.CachedInfo().Config
	change(&cfg)
	if _, err := js.UpdateStream(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
}

// sendUntilRejected returns the number of successful sends and the first error.
func sendUntilRejected(t testing.TB, q *nats.Queue, body int) (int, error) {
	t.Helper()
	for n := range 1000 {
		m := queue.Message{ID: fmt.Sprint("f", n), Group: fmt.Sprint("g", n), Body: make([]byte, body)}
		if err := q.Send(t.Context(), m); err != nil {
			return n, err
		}
	}
	return 1000, errors.New("never rejected")
}

func TestSend_FullStoreIsRetryable(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		server embedded.Config
		change func(*jetstream.StreamConfig)
	}{
		"the server's MaxStoreBytes": {embedded.Config{MaxStoreBytes: 256 << 10}, nil},
		"the stream's max_bytes":     {embedded.Config{}, func(c *jetstream.StreamConfig) { c.MaxBytes = 256 << 10 }},
		"the stream's max_msgs":      {embedded.Config{}, func(c *jetstream.StreamConfig) { c.MaxMsgs = 60 }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.server.Dir = t.TempDir()
			srv := start(t, c.server)
			q := dial(t, srv, nats.Config{DedupWindow: window, Partitions: 2})
			if c.change != nil {
				limited(t, srv, c.change)
			}
			n, err := sendUntilRejected(t, q, 4<<10)
			if retrytype.OutcomeOf(err) != retrytype.NotDone || retrytype.CodeOf(err) != retrytype.CodeUnavailable || n < 20 || n > 64 {
				t.Errorf("got %v after %d messages, want not done and unavailable after about 60", err, n)
			}

			brokertest.Drain(t, q, subscription, n)
			until(t, "trimming to free space", func() bool {
				return q.Send(t.Context(), queue.Message{ID: "more", Group: "g", Body: make([]byte, 64<<10)}) == nil
			})
		})
	}
}

func TestSend_LargerThanStreamIsPermanent(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{Dir: t.TempDir()})
	dial(t, srv, nats.Config{})
	limited(t, srv, func(c *jetstream.StreamConfig) { c.MaxBytes = 64 << 10 })
	q := dial(t, srv, nats.Config{})
	err := q.Send(t.Context(), queue.Message{ID: "big", Group: "g", Body: make([]byte, 64<<10)})
	if retrytype.OutcomeOf(err) != retrytype.NotDone || retrytype.CodeOf(err) != retrytype.CodePermanent {
		t.Errorf("got %v, want not done and permanent", err)
	}
}

// A retryable error for a message that cannot fit an empty stream would block its group forever.
func TestSend_EmptyStreamAcceptsOrRejectsPermanently(t *testing.T) {
	t.Parallel()
	const most = 8 << 10
	srv := start(t, embedded.Config{Dir: t.TempDir()})
	dial(t, srv, nats.Config{})
	limited(t, srv, func(c *jetstream.StreamConfig) { c.MaxBytes = most })
	q := dial(t, srv, nats.Config{})
	js := plain(t, srv)
	stream, err := js.Stream(t.Context(), "RETRYPROOF_EVENTS")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ id, group string }{{"m", "g"}, {strings.Repeat("é", 100), strings.Repeat("g", 200)}} {
		sent, rejected := 0, 0
		for size := most - 2000; size < most+10; size += 29 {
			err := q.Send(t.Context(), queue.Message{ID: fmt.Sprint(c.id, size), Group: c.group, Body: make([]byte, size)})
			switch {
			case err == nil:
				sent++
				if err := stream.Purge(t.Context()); err != nil {
					t.Fatal(err)
				}
			case retrytype.CodeOf(err) == retrytype.CodePermanent:
				rejected++
			default:
				t.Errorf("%d bytes in an empty stream of %d: got %v, want nil or a permanent error", size, most, err)
			}
		}
		if sent == 0 || rejected == 0 {
			t.Errorf("got %d sent and %d rejected, want some of both", sent, rejected)
		}
	}
}

// The server rejects a large message and has room for the small ones after it.
func TestSend_ServerRejectionKeepsGroupOrder(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{Dir: t.TempDir()})
	q := dial(t, srv, nats.Config{})
	limited(t, srv, func(c *jetstream.StreamConfig) { c.MaxBytes = 64 << 10 })

	messages := brokertest.Messages("m", 20, 2)
	messages[4].Body = make([]byte, 64<<10)
	err := q.Send(t.Context(), messages...)
	for i := range messages {
		if got, wantFailure := queue.ErrorAt(err, i), i >= 4 && i%2 == 0; (got != nil) != wantFailure {
			t.Errorf("message %d: got %v, want failure: %v", i, got, wantFailure)
		}
	}
	if got := stored(t, q); got != 12 {
		t.Errorf("got %d stored messages, want 12", got)
	}
}
