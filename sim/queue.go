package sim

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/queue"
)

// faultyQueue injects faults between a process and the queue.
type faultyQueue struct {
	x  *link
	in queue.Queue
}

func (q faultyQueue) Features() queue.Features { return q.in.Features() }

func (q faultyQueue) Subscribe(_ context.Context, name string) error {
	return q.in.Subscribe(background, name)
}

func (q faultyQueue) Lag(_ context.Context, name string) (int64, error) {
	return q.in.Lag(background, name)
}

func (q faultyQueue) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error { return q.sendOne(ctx, m) })
}

func (q faultyQueue) sendOne(ctx context.Context, m queue.Message) error {
	w := q.x.w
	if w.duplicated() {
		w.After(w.extent(2*time.Second), func() {
			_ = q.in.Send(background, m)
			w.wakeRole("worker")
			w.record(q.x.p.Name, OpQueueSend, OutcomeDuplicate, m.ID)
		})
	}
	return q.x.do(ctx, "queue", OpQueueSend, m.ID, func() error {
		w.audit.sent(m)
		err := q.in.Send(background, m)
		w.wakeRole("worker")
		return err
	})
}

func (q faultyQueue) Receive(ctx context.Context, name string, limit int, _ time.Duration) ([]queue.Delivery, error) {
	w := q.x.w
	return call(q.x, ctx, "queue", OpQueueReceive, "", func() ([]queue.Delivery, error) {
		w.readLog()
		got, err := q.in.Receive(background, name, limit, 0)
		for _, d := range got {
			w.audit.received(q.x.p, d)
			if d.Attempt > 1 {
				w.counts.Redelivered++
			}
		}
		return got, err
	})
}

func (q faultyQueue) Ack(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	return call(q.x, ctx, "queue", OpQueueAck, ds[0].ID, func() (bool, error) {
		deleted, err := q.in.Ack(background, ds...)
		q.x.w.wakeRole("worker") // the group's next message is now deliverable
		return deleted, err
	})
}

func (q faultyQueue) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	return q.x.do(ctx, "queue", "queue nack", d.ID, func() error {
		err := q.in.Nack(background, d, delay)
		q.x.w.wakeRole("worker")
		return err
	})
}

func (q faultyQueue) Extend(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	return call(q.x, ctx, "queue", "queue extend", ds[0].ID, func() (bool, error) {
		return q.in.Extend(background, ds...)
	})
}

// faultyPush injects faults between a process and the push provider.
type faultyPush struct {
	x  *link
	in notify.Sender
}

func (s faultyPush) Send(ctx context.Context, n push.Notification) error {
	return s.x.do(ctx, "push", OpPushSend, n.ReplaceID, func() error {
		err := s.in.Send(background, n)
		if err == nil {
			s.x.w.audit.pushed(s.x.p, n)
		}
		return err
	})
}
