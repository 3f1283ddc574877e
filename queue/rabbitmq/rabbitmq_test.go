package rabbitmq

import (
	"context"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof/queue"
)

func FuzzReceiptHasOneSpelling(f *testing.F) {
	for _, s := range []string{"", "1 2", "01 2", "1 2 3", "-1 2", "1  2", "18446744073709551616 1"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if number, tag, ok := parseReceipt(s); ok && receipt(number, tag) != s {
			t.Errorf("%q: got %d and %d, want it refused", s, number, tag)
		}
	})
}

// Only servers from 4.0 on drop a message after 20 deliveries, and only they take -1.
func TestOnlyServersWithADeliveryLimitAreToldOfNone(t *testing.T) {
	t.Parallel()
	for version, want := range map[string]bool{"3.10.8": true, "3.13.7": true, "4.0.5": false, "4.3.0": false, "10.0.0": false, "": false} {
		if got := before4(version); got != want {
			t.Errorf("%q: got %v, want %v", version, got, want)
		}
	}
}

func TestAttemptIsOneMoreThanTheServersLargestCount(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		headers amqp.Table
		want    int
	}{{nil, 1}, {amqp.Table{"x-delivery-count": int64(2)}, 3}, {amqp.Table{"x-delivery-count": int64(0), "x-acquired-count": int64(4)}, 5}, {amqp.Table{"x-delivery-count": "2"}, 1}} {
		if got := attempt(tt.headers); got != tt.want {
			t.Errorf("%v: got %d, want %d", tt.headers, got, tt.want)
		}
	}
}

func TestASenderDoesNotWaitBeyondItsContextForAnotherThatConnects(t *testing.T) {
	t.Parallel()
	q := &Queue{cfg: Config{}.withDefaults(), closed: true}
	q.out.mu.Lock() // as who connects to a silent server does
	defer q.out.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := q.Send(ctx, queue.Message{ID: "m1", Group: "g"}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want the end of its context", err)
	}
}
