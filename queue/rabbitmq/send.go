package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// The headers of a message. AMQP's own properties for an id and a type end at 255 bytes.
const (
	headerID    = "retryproof-id"
	headerGroup = "retryproof-group"
	headerType  = "retryproof-type"
)

// maxNames is how long the names of a message may be together: its headers travel in one
// frame, of 128 KiB by default, and a longer one ends the connection.
const maxNames = 64 << 10

// Send implements [queue.Queue]. A context without a deadline is given 5 seconds.
func (q *Queue) Send(ctx context.Context, m queue.Message) error {
	if err := cmp.Or(q.fits(m), broker.Sendable(ctx, m)); err != nil {
		return err
	}
	if q.out.full.Load() {
		return broker.Unavailable("the RabbitMQ server is short of memory or disk and takes no messages", nil)
	}
	ctx, cancel := broker.Bounded(ctx, requestTimeout)
	defer cancel()
	p, err := within(ctx, q.publisher, q.keep)
	if err != nil {
		return err
	}
	err = p.publish(ctx, q.cfg.Queue, amqp.Publishing{
		Headers:      amqp.Table{headerID: m.ID, headerGroup: m.Group, headerType: m.Type, queue.HeaderTrace: m.Trace},
		DeliveryMode: amqp.Persistent,
		Timestamp:    time.Now(),
		Body:         m.Body,
	})
	if errors.Is(err, errNoRoute) {
		q.cfg.Logger.Error("the queue is gone and is made again: messages that it held and that were not acked are lost", "queue", q.cfg.Queue)
	}
	if err != nil {
		go func() { _ = p.ch.Close() }() // a late answer must not be the next message's; it may take long to close
		return err
	}
	q.keep(p)
	return nil
}

// fits refuses what is too large.
func (q *Queue) fits(m queue.Message) error {
	names := len(m.ID) + len(m.Group) + len(m.Type) + len(m.Trace)
	switch {
	case names > maxNames:
		return broker.Permanent(fmt.Sprintf("the message's names have %d bytes, the queue takes %d", names, maxNames), nil)
	case len(m.Body) > q.cfg.MaxMessageBytes:
		return broker.Permanent(fmt.Sprintf("the body has %d bytes, the queue takes %d", len(m.Body), q.cfg.MaxMessageBytes), nil)
	}
	return nil
}

// publisher is a channel that carries one message at a time, so that what comes back
// belongs to that one.
type publisher struct {
	ch       *amqp.Channel
	returned chan amqp.Return
	closed   chan *amqp.Error
}

// publisher returns an idle one, or a new one.
func (q *Queue) publisher() (*publisher, error) {
	q.mu.Lock()
	for len(q.idle) > 0 {
		p := q.idle[len(q.idle)-1]
		q.idle = q.idle[:len(q.idle)-1]
		if !p.ch.IsClosed() {
			q.mu.Unlock()
			return p, nil
		}
	}
	q.mu.Unlock()
	ch, err := q.open(&q.out)
	if err != nil {
		return nil, err
	}
	p := &publisher{ch, ch.NotifyReturn(make(chan amqp.Return, 1)), ch.NotifyClose(make(chan *amqp.Error, 1))}
	if err := ch.Confirm(false); err != nil {
		return nil, broker.Unavailable("the RabbitMQ server does not confirm", err)
	}
	return p, nil
}

// keep makes a publisher idle again.
func (q *Queue) keep(p *publisher) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.idle = append(q.idle, p)
}

// errNoRoute: the server returned the message, since no queue took it.
var errNoRoute = errors.New("the server knows no such queue")

// publish sends one message and waits for what became of it. After an error the publisher
// cannot be used again.
func (p *publisher) publish(ctx context.Context, to string, m amqp.Publishing) error {
	response, err := p.ch.PublishWithDeferredConfirm("", to, true, false, m)
	if errors.Is(err, amqp.ErrClosed) { // before the first byte
		return broker.Unavailable("no connection to the RabbitMQ server", err)
	}
	if err != nil {
		return broker.Unknown("the message may not have been sent as a whole", err)
	}
	taken, err := response.WaitContext(ctx)
	if err != nil {
		return broker.Unknown("the RabbitMQ server did not confirm in time", err)
	}
	select {
	case _, ok := <-p.returned: // comes before the confirmation; closed with the channel
		if ok {
			return broker.Unavailable("the message was returned", errNoRoute)
		}
	default:
	}
	if taken {
		return nil
	}
	select {
	case closed := <-p.closed:
		if closed != nil && closed.Code == amqp.PreconditionFailed {
			return broker.Permanent("the RabbitMQ server refused the message", closed)
		}
		return broker.Unknown("the connection ended before the RabbitMQ server confirmed", cmp.Or(closed, amqp.ErrClosed))
	default:
		return broker.Unknown("the RabbitMQ server did not store the message for certain", nil)
	}
}
