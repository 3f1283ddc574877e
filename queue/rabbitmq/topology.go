package rabbitmq

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"math"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// A producer hashes a message's group to one of 32 buckets, called slots, and puts the slot number
// in the header headerSlot. Each subscription routes slots to its partitions, so producers need not
// know the number of partitions.
const (
	slots      = 32
	headerSlot = "retryproof-slot"
)

func slotOf(group string) string { return strconv.Itoa(int(crc32.ChecksumIEEE([]byte(group)) % slots)) }

// topology is the base name of a subscription's RabbitMQ objects: it names the subscription's
// headers exchange and prefixes the names of its queues.
type topology string

func (q *Queue) topology(subscription string) topology {
	return topology(q.cfg.Exchange + "." + broker.SafeName(subscription, 100))
}

func (t topology) partition(i int) string { return fmt.Sprintf("%s.%d", t, i) }

// progress returns the name of the queue that stores the delivery counts of partition i. That queue
// keeps only its latest message.
func (t topology) progress(i int) string { return t.partition(i) + ".progress" }

// members returns the name of an empty queue that every process of the subscription consumes, so
// that its consumer count is the number of those processes.
func (t topology) members() string { return string(t) + ".members" }

// Subscribe implements [queue.Queue]: it declares the subscription's exchanges, queues and
// bindings. The timeout is 30 seconds if ctx has no deadline.
func (q *Queue) Subscribe(ctx context.Context, subscription string) error {
	if err := broker.CheckSubscription(subscription); err != nil {
		return err
	}
	ctx, cancel := broker.Bounded(ctx, setupTimeout)
	defer cancel()
	return q.in.do(ctx, func(ch *amqp.Channel) error { return q.declare(ch, q.topology(subscription)) })
}

// declare creates a subscription's exchanges, queues and bindings, and returns the first error. An
// error closes the AMQP channel, so the declarations after it have no effect.
func (q *Queue) declare(ch *amqp.Channel, t topology) error {
	// Messages without a slot go to the alternate exchange. Its name contains the partition count,
	// so the server rejects a process that is configured with a different count.
	alternate := fmt.Sprintf("%s.partitions-%d", t, q.cfg.Partitions)
	err := cmp.Or(
		declareExchange(ch, q.cfg.Exchange, amqp.ExchangeTopic, nil),
		declareExchange(ch, string(t), amqp.ExchangeHeaders, amqp.Table{"alternate-exchange": alternate}),
		declareExchange(ch, alternate, amqp.ExchangeFanout, nil),
		declareQueue(ch, t.members(), amqp.Table{}),
	)
	for i := range q.cfg.Partitions {
		err = cmp.Or(err,
			declareQueue(ch, t.partition(i), amqp.Table{"x-single-active-consumer": true}),
			declareQueue(ch, t.progress(i), amqp.Table{"x-max-length": 1}),
		)
	}
	// Producers hash each message's group to a slot. Route every slot to one partition.
	for slot := range slots {
		match := amqp.Table{headerSlot: strconv.Itoa(slot)}
		err = cmp.Or(err, ch.QueueBind(t.partition(slot%q.cfg.Partitions), "", string(t), false, match))
	}

	// The last binding starts the flow of messages, once every route exists.
	return cmp.Or(err,
		ch.QueueBind(t.partition(0), "", alternate, false, nil),
		ch.ExchangeBind(string(t), "#", q.cfg.Exchange, false, nil),
	)
}

func declareExchange(ch *amqp.Channel, name, kind string, args amqp.Table) error {
	return ch.ExchangeDeclare(name, kind, true, false, false, false, args)
}

// declareQueue declares a durable quorum queue that never drops a message for too many deliveries.
// It modifies args.
func declareQueue(ch *amqp.Channel, name string, args amqp.Table) error {
	args[amqp.QueueTypeArg] = amqp.QueueTypeQuorum
	// RabbitMQ 4 drops a message after 20 deliveries by default. The limit is set very high instead of
	// being disabled, because a queue without a limit may requeue messages at the back, out of order.
	args["x-delivery-limit"] = int32(math.MaxInt32)
	_, err := ch.QueueDeclare(name, true, false, false, false, args)
	return err
}

func inspect(ch *amqp.Channel, name string) (amqp.Queue, error) {
	return ch.QueueDeclarePassive(name, true, false, false, false, nil)
}

// Lag implements [queue.Queue]: it adds the messages waiting in the subscription's queues to those
// that this process holds. AMQP does not report prefetched messages, so the result omits those that
// other processes hold: at most Config.Prefetch per partition.
func (q *Queue) Lag(ctx context.Context, subscription string) (int64, error) {
	ctx, cancel := broker.Bounded(ctx, broker.RequestTimeout)
	defer cancel()

	ready := 0
	err := q.in.do(ctx, func(ch *amqp.Channel) error {
		for i := range q.cfg.Partitions {
			info, err := inspect(ch, q.topology(subscription).partition(i))
			if err != nil {
				return err
			}
			ready += info.Messages
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	return int64(ready + broker.Buffered(q.receivers, subscription)), nil
}
