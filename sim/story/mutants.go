package story

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/sim"
)

// sendMutant rewrites the relay's messages. n counts sends across restarts, from 1.
func sendMutant(change func(m queue.Message, n int) queue.Message) sim.Mutant {
	n := 0
	return sim.Mutant{Deps: func(l *sim.Life) { l.Queue = changedSends{l.Queue, change, &n} }}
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

// unrecorded is a worker without a record of its notifications: it pushes on every
// delivery.
func unrecorded() sim.Mutant {
	known := map[string]notify.Record{} // made of the message, every time again
	return sim.Mutant{
		Rule:    "intent-record",
		Instead: "a push on every delivery",
		Deps: func(l *sim.Life) {
			l.Store.Inbox = withoutIntents{l.Store.Inbox, l.Store.Identity, known}
			l.Store.Notify = alwaysPending{l.Store.Notify, known}
		},
	}
}

type withoutIntents struct {
	inbox.Store
	identity payments.Identity
	known    map[string]notify.Record
}

func (w withoutIntents) Apply(ctx context.Context, a inbox.Apply) (bool, error) {
	for _, i := range a.Notifications {
		i.Installation, _ = w.identity.InstallationID(ctx)
		w.known[i.EventID] = i
	}
	a.Notifications = nil
	return w.Store.Apply(ctx, a)
}

type alwaysPending struct {
	notify.Store
	known map[string]notify.Record
}

func (a alwaysPending) Get(_ context.Context, k notify.Key) (*notify.Record, error) {
	i := a.known[k.EventID]
	return &i, nil
}

func (alwaysPending) MarkSent(context.Context, notify.Key, time.Time) (bool, error) { return true, nil }

// without returns the simulator's mutant that disables the named safeguard.
func without(rule string) sim.Mutant {
	t, err := sim.MutantOf(rule)
	if err != nil {
		panic(err) // the names are constants
	}
	return t
}
