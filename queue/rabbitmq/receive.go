package rabbitmq

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// receiver is a channel on which messages arrive. Its deliveries end with it.
type receiver struct {
	number uint64
	ch     *amqp.Channel
	// closed can be read when the channel has ended.
	closed     chan *amqp.Error
	deliveries chan amqp.Delivery
	// Queue.mu guards the rest. held are the deliveries that are in somebody's hands (true)
	// or wait for the delay of a nack (false).
	held map[uint64]bool
	// delayed counts those that wait, and consumers who may hold Config.Prefetch each.
	delayed, consumers int
	// heard is when the last delivery came.
	heard time.Time
}

// idleWaits is after how many empty waits an idle receiver is replaced. A server does not tell
// the receivers of a quorum queue that was deleted and made again at once: they would wait for
// ever (seen with 3.10.8).
const idleWaits = 40

// maxConsumers bounds how many messages that failed can wait for their next try at a process
// before they hold back others: Config.Prefetch times as many.
const maxConsumers = 16

// usable reports whether messages may still arrive. q.mu is held.
func (q *Queue) usable(r *receiver) bool {
	return r != nil && !r.ch.IsClosed() && (len(r.held) > 0 || time.Since(r.heard) < idleWaits*q.cfg.MaxWait)
}

// receiver returns the one that there is, or a new one.
func (q *Queue) receiver() (*receiver, error) {
	q.receiving.Lock() // one at a time makes one
	defer q.receiving.Unlock()
	q.mu.Lock()
	last := q.inbox
	usable := q.usable(last)
	q.mu.Unlock()
	if usable {
		return last, nil
	}
	r, err := q.newReceiver()
	if err != nil {
		return nil, err
	}
	if last != nil {
		r.number = last.number + 1
		_ = last.ch.Close() // what is on its way to it is due again
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inbox = r
	return r, nil
}

func (q *Queue) newReceiver() (*receiver, error) {
	ch, err := q.open(&q.in)
	if err != nil {
		return nil, err
	}
	r := &receiver{ch: ch, closed: ch.NotifyClose(make(chan *amqp.Error, 1)), deliveries: make(chan amqp.Delivery),
		held: map[uint64]bool{}, consumers: 1, heard: time.Now()}
	if err = ch.Qos(q.cfg.Prefetch, 0, false); err == nil {
		err = q.consume(r)
	}
	if err != nil {
		_ = ch.Close()
		return nil, broker.Unavailable("the RabbitMQ server does not hand out messages", err)
	}
	return r, nil
}

// consume lets Prefetch more messages come to a receiver.
func (q *Queue) consume(r *receiver) error {
	arriving, err := r.ch.Consume(q.cfg.Queue, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	go func() {
		for d := range arriving {
			select {
			case r.deliveries <- d:
			case <-r.closed: //nolint:errcheck // why does not matter
				return
			}
		}
		if !r.ch.IsClosed() {
			q.cfg.Logger.Error("the server ended the delivery of messages: if the queue was deleted, what it held and was not acked is lost", "queue", q.cfg.Queue)
			_ = r.ch.Close() // the next Receive opens a new one
		}
	}()
	return nil
}

// Receive implements [queue.Queue]. When nothing is due it waits for up to MaxWait for the
// first message.
func (q *Queue) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	if limit <= 0 || ctx.Err() != nil {
		return nil, nil //nolint:nilerr // an ended context is no error: see queue.Queue
	}
	r, err := within(ctx, q.receiver, func(*receiver) {}) // a late one is the next call's
	if ctx.Err() != nil {
		return nil, nil //nolint:nilerr // an ended context is no error: see queue.Queue
	}
	if err != nil {
		return nil, err
	}
	var out []queue.Delivery
	select {
	case d := <-r.deliveries:
		out = q.handOut(r, d, out)
	case <-r.closed: //nolint:errcheck // why does not matter
	case <-time.After(q.cfg.MaxWait):
	case <-ctx.Done():
	}
	for before := 0; before < len(out) && len(out) < limit; { // what else is there, without waiting
		before = len(out)
		select {
		case d := <-r.deliveries:
			out = q.handOut(r, d, out)
		default:
		}
	}
	return out, nil
}

// handOut appends a delivery, unless its channel has ended: then the message is due again, for
// anybody.
func (q *Queue) handOut(r *receiver, d amqp.Delivery, out []queue.Delivery) []queue.Delivery {
	q.mu.Lock()
	defer q.mu.Unlock()
	if r.ch.IsClosed() {
		return out
	}
	r.held[d.DeliveryTag], r.heard = true, time.Now()
	return append(out, q.delivery(r, d))
}

// delivery reads a message.
func (q *Queue) delivery(r *receiver, d amqp.Delivery) queue.Delivery {
	m := queue.Message{Body: d.Body}
	var ok1, ok2, ok3 bool
	m.ID, ok1 = d.Headers[headerID].(string)
	m.Group, ok2 = d.Headers[headerGroup].(string)
	m.Type, ok3 = d.Headers[headerType].(string)
	m.Trace, _ = d.Headers[queue.HeaderTrace].(string)
	if !ok1 || !ok2 || !ok3 || m.ID == "" || m.Group == "" {
		// Somebody else sent it. Refused here it would come again for ever, and nobody
		// could set it aside.
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %d ", d.MessageId, d.RoutingKey, d.Type, d.Timestamp.Unix()))
		sum = sha256.Sum256(append(sum[:], d.Body...))
		m.ID, m.Group, m.Type = fmt.Sprintf("foreign:%s:%x", q.cfg.Queue, sum[:16]), "foreign", ""
		q.cfg.Logger.Warn("a message of the queue was not sent by this driver", "queue", q.cfg.Queue, "id", m.ID)
	}
	return queue.Delivery{Message: m, Receipt: receipt(r.number, d.DeliveryTag), Attempt: attempt(d.Headers), SentAt: d.Timestamp.UTC()}
}

// attempt is 1 and how often the message was given back before. Since 4.3 a server counts a
// nack in the second header only.
func attempt(headers amqp.Table) int {
	before := int64(0)
	for _, name := range []string{"x-delivery-count", "x-acquired-count"} {
		if n, ok := headers[name].(int64); ok {
			before = max(before, n)
		}
	}
	return int(before) + 1
}

// receipt names a delivery by its receiver and its number there.
func receipt(number, tag uint64) string { return fmt.Sprintf("%d %d", number, tag) }

func parseReceipt(s string) (number, tag uint64, ok bool) {
	_, err := fmt.Sscanf(s, "%d %d", &number, &tag)
	return number, tag, err == nil && s == receipt(number, tag)
}

// end ends the delivery that a receipt names, and returns its receiver; nil when it had ended.
// One that is delayed stays this process's until it is given back.
func (q *Queue) end(d queue.Delivery, delayed bool) (*receiver, uint64) {
	number, tag, ok := parseReceipt(d.Receipt)
	q.mu.Lock()
	defer q.mu.Unlock()
	r := q.inbox
	if !ok || r == nil || r.number != number || !r.held[tag] || r.ch.IsClosed() {
		return nil, 0
	}
	if r.held[tag] = false; !delayed {
		delete(r.held, tag)
	}
	return r, tag
}

// Ack implements [queue.Queue]. True means that the acknowledgement was sent.
func (q *Queue) Ack(_ context.Context, d queue.Delivery) (bool, error) {
	r, tag := q.end(d, false)
	if r == nil {
		return false, nil
	}
	err := ended(r.ch.Ack(tag, false))
	return err == nil, err
}

// Nack implements [queue.Queue]. This process keeps the message until the delay is over.
func (q *Queue) Nack(_ context.Context, d queue.Delivery, delay time.Duration) error {
	r, tag := q.end(d, delay > 0)
	if r == nil {
		return nil
	}
	if delay <= 0 {
		return ended(r.ch.Nack(tag, false, true))
	}
	q.mu.Lock()
	r.delayed++
	more := r.delayed > r.consumers*q.cfg.Prefetch/2 && r.consumers < maxConsumers
	if more {
		r.consumers++
	}
	q.mu.Unlock()
	time.AfterFunc(min(delay, maxNackDelay), func() {
		q.mu.Lock()
		delete(r.held, tag)
		r.delayed--
		q.mu.Unlock()
		_ = r.ch.Nack(tag, false, true) // lost with the connection, whose end makes the message due
	})
	if more {
		_ = q.consume(r) // fails with the channel only, and then all are given back
	}
	return nil
}

// Extend implements [queue.Queue]. There is no timeout to extend.
func (q *Queue) Extend(context.Context, queue.Delivery) (bool, error) { return false, nil }

// ended is what a failed ack or nack says.
func ended(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, amqp.ErrClosed):
		return broker.Unavailable("the connection has ended, and the message comes again", err)
	}
	return broker.Unknown("the connection may have ended before the acknowledgement was sent", err)
}
