package demo

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// receiptLog is a queue that records what happens to each receipt.
type receiptLog struct {
	queue.Queue
	calls []string
}

func (l *receiptLog) Ack(_ context.Context, deliveries ...queue.Delivery) (bool, error) {
	for _, d := range deliveries {
		l.calls = append(l.calls, "ack:"+d.Receipt)
	}
	return true, nil
}

func (l *receiptLog) Nack(_ context.Context, d queue.Delivery, _ time.Duration) error {
	l.calls = append(l.calls, "nack:"+d.Receipt)
	return nil
}

// backlog is a queue that delivers each of its messages once.
type backlog struct {
	queue.Queue
	waiting []queue.Delivery
}

func (b *backlog) Receive(_ context.Context, _ string, limit int, _ time.Duration) ([]queue.Delivery, error) {
	n := min(limit, len(b.waiting))
	received := b.waiting[:n]
	b.waiting = b.waiting[n:]
	return received, nil
}

// A worker on a busy machine receives one message at a time.
func TestQueue_DuplicatesAMessageOfAFullBatch(t *testing.T) {
	t.Parallel()
	var in Injector
	in.track("a", []string{hopQueue})
	message := queue.Message{ID: "a:SUCCEEDED"}
	q := in.Queue(&backlog{waiting: []queue.Delivery{{Message: message, Subscription: creditSubscription}}})

	var sizes []int
	for _, subscription := range []string{creditSubscription, "another", creditSubscription, creditSubscription} {
		batch, err := q.Receive(t.Context(), subscription, 1, 0)
		if err != nil {
			t.Fatal(err)
		}
		sizes = append(sizes, len(batch))
	}
	if got, want := fmt.Sprint(sizes), "[1 0 1 0]"; got != want {
		t.Errorf("the sizes of the batches: got %s, want %s", got, want)
	}
}

func TestQueue_WorkerFaultSparesOtherPayments(t *testing.T) {
	t.Parallel()
	var in Injector
	in.track("b", []string{hopWorker})

	var batch []queue.Delivery
	for _, id := range []string{"a", "b", "c"} {
		message := queue.Message{ID: id + ":SUCCEEDED"}
		batch = append(batch, queue.Delivery{Message: message, Subscription: creditSubscription, Receipt: id})
	}

	log := &receiptLog{}
	if _, err := in.Queue(log).Ack(t.Context(), batch...); err != nil {
		t.Fatal(err)
	}
	if got, want := fmt.Sprint(log.calls), "[ack:a ack:c nack:b]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
