package story

import (
	"context"
	"fmt"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/sim"
)

// sendMutant rewrites the relay's messages. n counts sends across restarts, from 1.
func sendMutant(change func(m queue.Message, n int) queue.Message) sim.Mutant {
	n := 0
	return sim.Mutant{Deps: func(l *sim.Incarnation) { l.Queue = changedSends{l.Queue, change, &n} }}
}

type changedSends struct {
	queue.Queue
	change func(queue.Message, int) queue.Message
	n      *int
}

func (c changedSends) Send(ctx context.Context, m queue.Message) error {
	*c.n++
	return c.Queue.Send(ctx, c.change(m, *c.n))
}

// countedBody adds the attempt number to the event body.
func countedBody() sim.Mutant {
	return sendMutant(func(m queue.Message, n int) queue.Message {
		m.Body = fmt.Appendf(nil, `{"attempt":%d,%s`, n, m.Body[1:]) // the body is a JSON object
		return m
	})
}

// changedGroup sends every duplicate to a different message group.
func changedGroup() sim.Mutant {
	return sendMutant(func(m queue.Message, n int) queue.Message {
		if n > 1 {
			m.Group = fmt.Sprintf("%s, try %d", m.Group, n)
		}
		return m
	})
}

// without returns the simulator's mutant that disables the named safeguard.
func without(rule string) sim.Mutant {
	t, err := sim.MutantOf(rule)
	if err != nil {
		panic(err) // the names are constants
	}
	return t
}
