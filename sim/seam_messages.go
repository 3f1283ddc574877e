package sim

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/queue"
)

// queueSeam injects faults between a process and the queue.
type queueSeam struct {
	x  *seam
	in queue.Queue
}

func (q queueSeam) Features() queue.Features { return q.in.Features() }

func (q queueSeam) Send(ctx context.Context, m queue.Message) error {
	w := q.x.w
	if w.copied() {
		w.After(w.extent(2*time.Second), func() {
			_ = q.in.Send(background, m)
			w.stir("worker")
			w.note(q.x.p.Name, "queue send", OutcomeDuplicate, m.ID)
		})
	}
	return q.x.do(ctx, "queue", "queue send", m.ID, func() error {
		w.audit.sent(m)
		err := q.in.Send(background, m)
		w.stir("worker")
		return err
	})
}

func (q queueSeam) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	w := q.x.w
	return call(q.x, ctx, "queue", "queue receive", "", func() ([]queue.Delivery, error) {
		w.readLog()
		got, err := q.in.Receive(background, limit)
		for _, d := range got {
			w.audit.received(q.x.p, d)
			if d.Attempt > 1 {
				w.counts.Redelivered++
			}
		}
		return got, err
	})
}

func (q queueSeam) Ack(ctx context.Context, d queue.Delivery) (bool, error) {
	return call(q.x, ctx, "queue", "queue ack", d.ID, func() (bool, error) {
		deleted, err := q.in.Ack(background, d)
		q.x.w.stir("worker") // the group's next message is now deliverable
		return deleted, err
	})
}

func (q queueSeam) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	return q.x.do(ctx, "queue", "queue nack", d.ID, func() error {
		err := q.in.Nack(background, d, delay)
		q.x.w.stir("worker")
		return err
	})
}

func (q queueSeam) Extend(ctx context.Context, d queue.Delivery) (bool, error) {
	return call(q.x, ctx, "queue", "queue extend", d.ID, func() (bool, error) {
		return q.in.Extend(background, d)
	})
}

// pushSeam injects faults between a process and the push provider.
type pushSeam struct {
	x  *seam
	in notify.Sender
}

func (s pushSeam) Send(ctx context.Context, n push.Notification) error {
	return s.x.do(ctx, "push", "push send", n.ReplaceID, func() error {
		err := s.in.Send(background, n)
		if err == nil {
			s.x.w.audit.pushed(s.x.p, n)
		}
		return err
	})
}
