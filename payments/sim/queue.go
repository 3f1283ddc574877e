package sim

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/queue"
)

// faultyQueue injects faults between a process and the queue, in the calls that move messages.
type faultyQueue struct {
	*link
	queue.Queue
}

// Send sends each message to the queue as a separate call, with fault injection. The network may
// also deliver a second copy up to 2 seconds later.
func (q faultyQueue) Send(ctx context.Context, messages ...queue.Message) error {
	w := q.w
	return queue.SendEach(messages, func(m queue.Message) error {
		enqueue := func() error {
			defer w.wakeRole("worker")
			return q.Queue.Send(background, m)
		}
		if w.duplicated() {
			w.After(w.extent(2*time.Second), func() {
				_ = enqueue() // no caller waits for the network's duplicate
				w.record(q.p.Name, OpQueueSend, OutcomeDuplicate, m.ID)
			})
		}

		return q.do(ctx, "queue", OpQueueSend, m.ID, func() error {
			w.audit.sent(m)
			return enqueue()
		})
	})
}

// Receive takes up to limit messages from the queue, with fault injection, and counts the
// redeliveries. The underlying queue must not block, so any waiting happens first, in virtual time.
func (q faultyQueue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	w := q.w

	// App.Run expects a long poll. The simulator's own loops wait for work before they call Receive.
	if w.serving() {
		q.awaitMessage(ctx, wait)
	}
	return Call(ctx, q.w, q.p, "queue", OpQueueReceive, "", func() ([]queue.Delivery, error) {
		w.readLog() // moves new records from the Kafka-like log, if there is one, to the queue
		got, err := q.Queue.Receive(background, name, limit, 0)
		for _, d := range got {
			if d.Attempt > 1 {
				w.counts.Redelivered++
			}
		}
		return got, err
	})
}

func (q faultyQueue) Ack(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	return Call(ctx, q.w, q.p, "queue", OpQueueAck, ds[0].ID, func() (bool, error) {
		defer q.w.wakeRole("worker") // the group's next message is then deliverable
		return q.Queue.Ack(background, ds...)
	})
}

func (q faultyQueue) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	return q.do(ctx, "queue", "queue nack", d.ID, func() error {
		defer q.w.wakeRole("worker")
		return q.Queue.Nack(background, d, delay)
	})
}

func (q faultyQueue) Extend(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	return Call(ctx, q.w, q.p, "queue", "queue extend", ds[0].ID, func() (bool, error) {
		return q.Queue.Extend(background, ds...)
	})
}

// faultyPush injects faults between a process and the push provider.
type faultyPush struct {
	*link
	in notify.Sender
}

func (s faultyPush) Send(ctx context.Context, n push.Notification) error {
	return s.do(ctx, "push", OpPushSend, n.ReplaceID, func() error {
		err := s.in.Send(background, n)
		if err == nil {
			s.w.audit.pushed(n)
		}
		return err
	})
}
