package story

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/queue"
)

// instrument applies the scenario's settings (st.env) to a starting process, and wraps its queue
// and push clients so that their calls appear in the timeline. The wrappers detect a send from the
// counters of the queue and the push provider, because a process that crashes during a call never
// sees the call's result.
func (st *stage) instrument(l *sim.Incarnation) {
	p := l.Process()
	l.Queue = recordedQueue{l.Queue, st, p.Name}
	l.Push = recordedPush{l.Push, st, p.Name}
	st.deps[p.Name] = l

	l.KeyStore = l.DB // the story follows a key record that expires, which only a key store has
	if st.keyStore != nil {
		l.KeyStore = st.w.Connect(p, st.keyStore)
		l.StrongClaims = st.env.multiWriter
	}
	if st.env.unstamped {
		l.API.Arrived = nil
	}
}

type recordedQueue struct {
	queue.Queue
	st      *stage
	process string
}

func (q recordedQueue) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error { return q.sendOne(ctx, m) })
}

// sendOne sends m, after any rewrite by the scenario, and adds to the timeline whether the queue
// stored it or dropped it as a duplicate. It compares the queue's counters in a deferred call,
// which also runs if the process crashes during the send.
func (q recordedQueue) sendOne(ctx context.Context, m queue.Message) error {
	st := q.st
	if st.env.rewrite != nil {
		st.attempts++
		st.env.rewrite(&m, st.attempts)
	}

	place, before, tag := st.w.Trace().Len(), st.queue(), st.tags[q.process]
	defer func() {
		after := st.queue()
		id, group := st.names.show(m.ID), st.names.show(m.Group)
		if after.Sends > before.Sends {
			st.sends = append(st.sends,
				Send{At: st.now(), Event: id, Group: group, New: after.Stored > before.Stored})
		}
		switch {
		case st.env.log != nil:
			st.addLineAt(place, q.process, tag, "send", "sends %s, group %s", id, group)
		case after.Stored > before.Stored:
			st.addLineAt(place, q.process, tag, "send", "sends %s, group %s", id, group)
			st.addLineAt(place, "queue", tag, "stored", "enqueues a new message")
		case after.Dropped > before.Dropped:
			st.addLineAt(place, q.process, tag, "send", "sends %s again with the same deduplication ID", id)
			st.addLineAt(place, "queue", tag, "dropped",
				"accepts and drops the duplicate: within the deduplication window")
		}
	}()
	return q.Queue.Send(ctx, m)
}

// Receive adds each delivery to the timeline.
func (q recordedQueue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	got, err := q.Queue.Receive(ctx, name, limit, wait)
	for _, d := range got {
		what := "receives " + q.st.names.show(d.ID)
		if d.Attempt > 1 {
			what += fmt.Sprintf(", delivery %d", d.Attempt)
		}
		q.st.addLine(q.process, q.st.tags[q.process], "receive", "%s", what)
	}
	return got, err
}

// Ack sends the process's pending notifications, then acknowledges ds and adds that to the
// timeline. In production, the push and the acknowledgement race. The story fixes this order,
// because only then does a crash during the push also cause a redelivery.
func (q recordedQueue) Ack(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	if n := q.st.w.Node(q.process); n != nil {
		q.st.sendNotifications(n)
	}

	deleted, err := q.Queue.Ack(ctx, ds...)
	switch {
	case deleted && q.st.env.log != nil:
		q.st.addLine("log", q.st.tags[q.process], "finish", "the consumer offset advances")
	case deleted:
		q.st.addLine("queue", q.st.tags[q.process], "finish", "the message is deleted")
	}
	return deleted, err
}

type recordedPush struct {
	notify.Sender
	st      *stage
	process string
}

// Send pushes n, and adds it to the timeline if it reached the phone. It compares the push
// provider's counters in a deferred call, which also runs if the process crashes during the send.
func (s recordedPush) Send(ctx context.Context, n push.Notification) error {
	st := s.st
	place, before, tag := st.w.Trace().Len(), st.notifications(), st.tags[s.process]
	defer func() {
		after := st.notifications()
		if after.Alerts == before.Alerts {
			return
		}
		what := "pushes without a replace ID"
		if n.ReplaceID != "" {
			what = "pushes with replace ID " + st.names.show(n.ReplaceID)
		}
		st.addLineAt(place, s.process, tag, "push", "%s", what)
		st.addLineAt(place, "screen", tag, "screen", "%q: %d shown, %s so far",
			n.Body, after.Shown, plural(after.Alerts, "alert"))
	}()
	return s.Sender.Send(ctx, n)
}

// plural formats a count and its noun, as in "1 alert" or "2 alerts".
func plural[N int | int64](n N, noun string) string {
	return fmt.Sprintf("%d %s%s", n, noun, choose(n == 1, "", "s"))
}
