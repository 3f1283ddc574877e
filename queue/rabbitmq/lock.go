package rabbitmq

// A process locks a partition before it consumes it. Otherwise two processes could pick the same partition;
// RabbitMQ would keep one of them idle, while another partition had no consumer. The order of messages
// does not depend on the lock, because RabbitMQ delivers a partition to one consumer at a time.
//
// A lock is an exclusive queue. Since RabbitMQ 4.2, such a queue outlives its connection if its node goes
// down, until that node returns. So each partition has a series of locks, and a stale one is passed over.

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// staleAfter is how long a partition may lack a consumer before its lock and the shares are disregarded.
// A live process takes it within three seconds.
const staleAfter = 10 * time.Second

var errTaken = errors.New("partition is locked by another consumer process")

// lock returns the name of lock n of partition i.
func (t topology) lock(i, n int) string {
	if n == 0 {
		return t.partition(i) + ".owner"
	}
	return fmt.Sprintf("%s.owner.%d", t.partition(i), n)
}

// claim takes the lock called name, and holds it until ch closes. It returns errTaken if another process
// has the lock.
func claim(ch *amqp.Channel, name string) error {
	// The queue is auto-delete and exclusive. Consuming it makes it disappear when ch closes.
	_, err := ch.QueueDeclare(name, false, true, true, false, nil)
	if err == nil {
		_, err = ch.Consume(name, "", false, false, false, false, nil)
	}

	cause, ok := errors.AsType[*amqp.Error](err)
	if !ok {
		return err
	}
	switch cause.Code {
	case amqp.ResourceLocked:
		return errTaken
	case amqp.NotFound: // the previous owner's lock is being deleted, or its node is down
		return errTaken
	}
	return err
}

// takeOver consumes partition i, unless another process is about to. Each staleAfter for which the partition
// has been vacant allows one more lock to be tried.
func (m *member) takeOver(ctx context.Context, i int, vacant time.Duration) error {
	for lock := range int(vacant/staleAfter) + 1 {
		err := m.consume(ctx, i, lock)
		if errors.Is(err, errTaken) {
			continue
		}
		if err != nil {
			return err
		}

		delete(m.vacantSince, i)
		if vacant >= staleAfter {
			m.q.cfg.Logger.Warn("partition had no consumer, so this process has taken it over; a RabbitMQ node may be down",
				"queue", m.topology.partition(i), "vacant", vacant.Round(time.Second), "lock", m.topology.lock(i, lock))
		}
		return nil
	}
	return nil
}
