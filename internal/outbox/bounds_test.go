package outbox_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// The backoff must also grow for failures that are not counted.
func TestRelay_BackoffDoublesToLimit(t *testing.T) {
	for _, cause := range []error{errReset, retrytype.Reject(retrytype.CodeUnavailable, "the stream is full", nil)} {
		t.Run(cause.Error(), func(t *testing.T) {
			b := newFixture(t)
			b.insert("m1", "e1")
			r := b.relay(outbox.Config{Rand: &zero{}})
			b.queue = func(context.Context, queue.Message) error { return cause }

			for i, want := range []time.Duration{100, 200, 400, 800, 1600, 3200, 6400, 12800, 15000, 15000} { // half of the backoff, in ms
				_, _ = b.turn(t.Context(), r)
				if e := b.failing()[0]; e.NextAt.Sub(b.clock.Now()) != want*time.Millisecond || e.History[i].Error != cause.Error() {
					t.Errorf("try %d: got %+v, want a wait of %v", i+1, e, want*time.Millisecond)
				}
				b.clock.Advance(time.Minute)
			}
		})
	}
}

func TestRelay_SendTimesOut(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1")
	r := b.relay(outbox.Config{Lease: 6 * time.Second})
	b.queue = func(ctx context.Context, m queue.Message) error {
		if m.Type != "payment.succeeded" || string(m.Body) != "{}" || m.Group != "m1" {
			t.Errorf("got %+v, want the stored event", m)
		}
		return b.clock.Sleep(ctx, time.Hour)
	}
	_, err := b.turn(context.Background(), r)
	if !errors.Is(err, context.DeadlineExceeded) || !b.clock.Now().Equal(start.Add(2*time.Second)) {
		t.Errorf("got %v at %v, want the timeout after 2 s", err, b.clock.Now())
	}
}

func TestRelay_TruncatesReason(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1")
	b.queue = func(context.Context, queue.Message) error { return errors.New("x" + strings.Repeat("é", 400)) }
	_, _ = b.turn(context.Background(), b.relay(outbox.Config{}))
	if got := b.failing()[0].History[0].Error; len(got) != 499 || !strings.HasSuffix(got, "é") {
		t.Errorf("got %d bytes ending in %q, want 499: whole characters", len(got), got[len(got)-3:])
	}
}

func TestRelay_ReturnsClaimError(t *testing.T) {
	b := newFixture(t)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if n, err := b.turn(ctx, b.relay(outbox.Config{})); n != 0 || retrytype.CodeOf(err) != retrytype.CodeUnavailable {
		t.Errorf("got %d, %v, want unavailable", n, err)
	}
}
