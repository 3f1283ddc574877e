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

// sendMutant returns a mutant that passes every message that the relay sends through change. n
// numbers the sends from 1, across restarts.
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
	return queue.SendEach(messages, func(m queue.Message) error { return c.sendOne(ctx, m) })
}

func (c changedSends) sendOne(ctx context.Context, m queue.Message) error {
	*c.n++
	return c.Queue.Send(ctx, c.change(m, *c.n))
}

// countedBody returns a mutant that adds the attempt number to each event's body, which defeats
// content-based deduplication.
func countedBody() sim.Mutant {
	return sendMutant(func(m queue.Message, n int) queue.Message {
		m.Body = fmt.Appendf(nil, `{"attempt":%d,%s`, n, m.Body[1:]) // the body is a JSON object
		return m
	})
}

// changedGroup returns a mutant that sends each resend of an event to a new message group, which
// defeats per-group deduplication.
func changedGroup() sim.Mutant {
	return sendMutant(func(m queue.Message, n int) queue.Message {
		if n > 1 {
			m.Group = fmt.Sprintf("%s, try %d", m.Group, n)
		}
		return m
	})
}

// withoutNotificationRecords keeps notifications out of the database. Every delivery finds its
// notification PENDING, as if the worker had rebuilt it from the message.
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

// without returns the simulator's mutant that disables the named safeguard.
func without(rule string) sim.Mutant {
	t, err := sim.MutantOf(rule)
	if err != nil {
		panic(err) // the names are constants
	}
	return t
}
