package demo

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/retryproof/retryproof/queue"
)

const (
	// creditSubscription is the subscription of the worker that credits merchants.
	creditSubscription = "merchant-credit"

	// copyReceipt marks a delivery that the broker does not know of.
	copyReceipt = "demo copy"

	// redeliverAfter replaces the visibility timeout of a dead worker, which is too long to watch.
	redeliverAfter = time.Second
)

// Queue wraps the broker, with the faults of three hops. The relay loses the acknowledgement of its
// send, the queue delivers a message twice, and the worker dies between its commit and its
// acknowledgement.
func (in *Injector) Queue(q queue.Queue) queue.Queue {
	return &broker{Queue: q, in: in, copies: map[string][]queue.Delivery{}}
}

type broker struct {
	queue.Queue
	in *Injector

	mu     sync.Mutex
	copies map[string][]queue.Delivery // the duplicates that are yet to be delivered, by subscription
}

// announced returns the tracked payment whose success the message m reports, or nil. The ID of such a
// message is the payment's ID followed by ":SUCCEEDED".
func (b *broker) announced(m queue.Message) *payment {
	return b.in.find(strings.TrimSuffix(m.ID, ":SUCCEEDED"))
}

// credited returns the tracked payment whose success d reports, if d is a delivery to the worker that
// credits merchants. Otherwise it returns nil.
func (b *broker) credited(d queue.Delivery) *payment {
	if !strings.HasSuffix(d.Subscription, creditSubscription) {
		return nil
	}
	return b.announced(d.Message)
}

// Send sends the messages. If one reports the success of a payment that has the fault "relay", its
// first send is reported as failed, as if the acknowledgement had been lost.
func (b *broker) Send(ctx context.Context, messages ...queue.Message) error {
	for _, m := range messages {
		b.announced(m).count(hopRelay, "sends")
	}
	if err := b.Queue.Send(ctx, messages...); err != nil {
		return err
	}

	results := make(queue.SendErrors, len(messages))
	for i, m := range messages {
		if b.announced(m).inject(hopRelay) {
			results[i] = errLost
		}
	}
	return results.Err()
}

// Receive returns the broker's deliveries. If a payment has the fault "queue", its message is
// delivered once more, in the next batch. The copy gets a special receipt, so that it is never
// acknowledged to the broker.
func (b *broker) Receive(ctx context.Context, subscription string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	if d, ok := b.takeCopy(subscription); ok {
		b.credited(d).count(hopQueue, "deliveries")
		return []queue.Delivery{d}, nil
	}

	deliveries, err := b.Queue.Receive(ctx, subscription, limit, wait)
	for _, d := range deliveries {
		p := b.credited(d)
		p.count(hopQueue, "deliveries")
		if p.inject(hopQueue) {
			b.addCopy(subscription, d)
		}
	}
	return deliveries, err
}

func (b *broker) addCopy(subscription string, d queue.Delivery) {
	b.mu.Lock()
	defer b.mu.Unlock()
	d.Receipt = copyReceipt
	b.copies[subscription] = append(b.copies[subscription], d)
}

func (b *broker) takeCopy(subscription string) (queue.Delivery, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	waiting := b.copies[subscription]
	if len(waiting) == 0 {
		return queue.Delivery{}, false
	}
	b.copies[subscription] = waiting[1:]
	return waiting[0], true
}

// Ack acknowledges deliveries, except the duplicates that Receive has made up. If a payment has the
// fault "worker", its message is returned to the queue once instead, as if the worker had crashed
// after its commit.
func (b *broker) Ack(ctx context.Context, deliveries ...queue.Delivery) (bool, error) {
	// A real crash would lose the whole batch, but that may include other visitors' payments.
	var kept, lost []queue.Delivery
	for _, d := range withoutCopies(deliveries) {
		if p := b.credited(d); p.inject(hopWorker) {
			p.count(hopWorker, "crashes")
			lost = append(lost, d)
		} else {
			kept = append(kept, d)
		}
	}

	// Acknowledge the kept deliveries before returning the lost ones. Nack also cancels the later
	// deliveries of the same group, which could then no longer be acknowledged.
	acknowledged, err := b.Queue.Ack(ctx, kept...)
	if err != nil {
		return false, err
	}
	for _, d := range lost {
		if err := b.Queue.Nack(ctx, d, redeliverAfter); err != nil {
			return false, err
		}
	}
	return acknowledged, nil
}

func (b *broker) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	if isCopy(d) {
		return nil
	}
	return b.Queue.Nack(ctx, d, delay)
}

func (b *broker) Extend(ctx context.Context, deliveries ...queue.Delivery) (bool, error) {
	return b.Queue.Extend(ctx, withoutCopies(deliveries)...)
}

func isCopy(d queue.Delivery) bool { return d.Receipt == copyReceipt }

func withoutCopies(deliveries []queue.Delivery) []queue.Delivery {
	return slices.DeleteFunc(slices.Clone(deliveries), isCopy)
}
