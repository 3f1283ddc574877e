package story

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store"
)

// sendMutant returns a deliberate defect (a mutant) that calls change to rewrite each message
// before the outbox relay sends it. n numbers the sends from 1, across restarts.
func sendMutant(change func(m queue.Message, n int) queue.Message) sim.Mutant {
	n := 0
	return sim.Mutant{Deps: func(l *sim.Incarnation) { l.Queue = changedSends{l.Queue, change, &n} }}
}

type changedSends struct {
	queue.Queue
	change func(queue.Message, int) queue.Message
	n      *int
}

func (c changedSends) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error {
		*c.n++
		return c.Queue.Send(ctx, c.change(m, *c.n))
	})
}

// countedBody returns a deliberate defect (a mutant) that adds the attempt number to the body of
// each event that the outbox relay sends, which defeats content-based deduplication.
func countedBody() sim.Mutant {
	return sendMutant(func(m queue.Message, n int) queue.Message {
		m.Body = fmt.Appendf(nil, `{"attempt":%d,%s`, n, m.Body[1:]) // the body is a JSON object
		return m
	})
}

// changedGroup returns a deliberate defect (a mutant) that puts each resend of an event in a new
// FIFO message group, which defeats a queue that deduplicates only within a group.
func changedGroup() sim.Mutant {
	return sendMutant(func(m queue.Message, n int) queue.Message {
		if n > 1 {
			m.Group = fmt.Sprintf("%s, try %d", m.Group, n)
		}
		return m
	})
}

// withoutNotificationRecords returns a deliberate defect (a mutant) that keeps push notification
// records out of the database. A worker that receives a message again therefore finds its
// notification still PENDING, even if it was sent.
func withoutNotificationRecords() sim.Mutant {
	pending := map[store.Key]store.Row{}
	holdBack := func(w store.Write) bool {
		if w.Key.Table.Name == notificationsTable && w.Insert {
			pending[w.Key] = w.Row
		}
		return pending[w.Key] != nil
	}

	filter := sim.RowFilter{
		Write: func(_ string, writes []store.Write) []store.Write {
			return slices.DeleteFunc(writes, holdBack)
		},
		Read: func(_ string, key store.Key, stored store.Row) store.Row {
			if held, ok := pending[key]; ok {
				return held
			}
			return stored
		},
	}
	return sim.Mutant{Rows: func(func() time.Time) sim.RowFilter { return filter }}
}

// without returns the deliberate defect (mutant) that disables the payment service's safeguard
// named rule. It panics if the name is unknown.
func without(rule string) sim.Mutant {
	t, err := sim.MutantOf(rule)
	if err != nil {
		panic(err) // the names are constants
	}
	return t
}
