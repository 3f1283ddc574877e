// Package rabbitmq is a queue on a RabbitMQ quorum queue, with publisher confirms and
// manual acknowledgements.
//
// It promises what package queue asks, and declares nothing of what JetStream and SQS FIFO
// add: there is no dedup window, and no order among several receivers. A Send that is
// repeated is a second message, and the inbox drops it.
//
//   - Send returns nil after the server has confirmed that a majority of the queue's replicas
//     have the message on disk. A message that no queue takes is returned by the server
//     (the mandatory flag) and is NotDone.
//   - A delivery is its receiver's until it is acked or nacked, or until the receiver's
//     connection ends; the server ends it after 30 minutes (its consumer_timeout).
//   - A nacked message stays with this process, unacknowledged, until its delay is over, and
//     is due earlier when the process ends. Up to 8 times [Config.Prefetch] such messages hold
//     back no others.
//
// It does not promise:
//
//   - A confirmed Ack: AMQP has no answer to one. True means that it was sent. If the
//     connection breaks at that moment the message comes again.
//   - An exact Attempt: the server counts a delivery that this process held and never handed
//     out, too.
//
// A queue that is deleted while processes run is made again, and what it held is lost:
// Config.Logger is told. A message that somebody else put into the queue is delivered under an id
// that is a hash of it ("foreign:QUEUE:HASH"), so that whoever receives it can set it aside.
//
// Both connections, one to send and one to receive, are made again when they are next
// needed. Source: rabbitmq.com/docs/quorum-queues, /docs/confirms and /docs/consumers.
package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

var _ queue.Queue = (*Queue)(nil)

// requestTimeout bounds the wait for an answer of the server.
const requestTimeout = 5 * time.Second

// maxNackDelay is well below the server's consumer_timeout, which ends the connection of who
// keeps a message for longer.
const maxNackDelay = 10 * time.Minute

// Config of a [Queue]. The zero value works.
type Config struct {
	// Queue is the name of the quorum queue, which is made if it is missing. Defaults to
	// RETRYPROOF_EVENTS.
	Queue string
	// Prefetch is how many messages this process may have at a time, in work or waiting for
	// it. When half of them are nacked with a delay that is not over, it takes as many more, up
	// to 16 times. Defaults to 64.
	Prefetch int
	// MaxWait is how long Receive waits when nothing is due. Defaults to 250 milliseconds.
	MaxWait time.Duration
	// MaxMessageBytes is the largest body that is sent. The server has a limit, too
	// (max_message_size, 16 MiB by default since 4.0). Defaults to 1 MiB.
	MaxMessageBytes int
	// Logger is told when the queue was gone, and of messages that others sent. Defaults to slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Queue = cmp.Or(c.Queue, "RETRYPROOF_EVENTS")
	c.Prefetch = cmp.Or(c.Prefetch, 64)
	c.MaxWait = cmp.Or(c.MaxWait, 250*time.Millisecond)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, 1<<20)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return c
}

func (c Config) validate() error {
	c = c.withDefaults()
	var p broker.Problems
	p.Check(len(c.Queue) <= 255, "Queue must have at most 255 bytes, has %d", len(c.Queue))
	p.Check(c.Prefetch >= 1 && c.Prefetch <= 65535, "1 <= Prefetch <= 65535 must hold, Prefetch is %d", c.Prefetch)
	p.Check(c.MaxWait >= time.Millisecond, "MaxWait >= 1ms must hold, MaxWait is %v", c.MaxWait)
	p.Check(c.MaxMessageBytes >= 1, "MaxMessageBytes must be > 0, is %d", c.MaxMessageBytes)
	return p.Err()
}

// Queue is one quorum queue. Its methods may be called at the same time. Use [Dial] to make
// one and Close to end it.
type Queue struct {
	cfg Config
	url string
	// out and in are apart, since a server that is short of memory or disk stops reading from
	// whoever sends, and must still hear what is acked.
	out, in link

	mu     sync.Mutex
	closed bool
	idle   []*publisher
	inbox  *receiver

	receiving sync.Mutex
}

// Dial connects to the server at url (amqp://user:password@host:port/vhost, or amqps://),
// and makes the queue if it is missing. One that exists with other settings is refused.
func Dial(url string, cfg Config) (*Queue, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("queue/rabbitmq: %w", err)
	}
	q := &Queue{cfg: cfg.withDefaults(), url: url}
	p, err := q.publisher()
	if err != nil {
		q.Close()
		return nil, fmt.Errorf("queue/rabbitmq: %w", err)
	}
	q.keep(p)
	return q, nil
}

// Features implements [queue.Queue].
func (q *Queue) Features() queue.Features {
	return queue.Features{MaxNackDelay: maxNackDelay, MaxMessageBytes: q.cfg.MaxMessageBytes}
}

// Close ends the connections. What this process has received and not acked is due again at
// once, also what was nacked with a delay.
func (q *Queue) Close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.out.close()
	q.in.close()
}

// within ends the wait for a server that is silent when ctx ends. What comes later is given
// to late.
func within[T any](ctx context.Context, get func() (T, error), late func(T)) (T, error) {
	type result struct {
		value T
		err   error
	}
	got := make(chan result, 1)
	go func() {
		value, err := get()
		got <- result{value, err}
	}()
	select {
	case r := <-got:
		return r.value, r.err
	case <-ctx.Done():
		go func() {
			if r := <-got; r.err == nil {
				late(r.value)
			}
		}()
		var none T
		return none, broker.Unavailable("the RabbitMQ server did not answer in time", context.Cause(ctx))
	}
}

// link is a connection that is made when it is needed, and again when it was lost.
type link struct {
	mu   sync.Mutex
	conn *amqp.Connection
	// full: the server is short of memory or disk. It is read without mu, which is held while connecting.
	full atomic.Bool
}

// open returns a new channel of the link's connection, with the queue there.
func (q *Queue) open(l *link) (*amqp.Channel, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	q.mu.Lock()
	closed := q.closed
	q.mu.Unlock()
	if closed {
		return nil, broker.Unavailable("the queue is closed", nil)
	}
	ch, err := l.channel()
	if err != nil {
		conn, err := amqp.DialConfig(q.url, amqp.Config{Dial: amqp.DefaultDial(requestTimeout), Properties: amqp.Table{"connection_name": "retryproof"}})
		if err != nil {
			return nil, broker.Unavailable("no connection to the RabbitMQ server", withoutURL(err))
		}
		l.conn = conn
		go l.watch(conn.NotifyBlocked(make(chan amqp.Blocking, 1)))
		if ch, err = l.channel(); err != nil {
			return nil, broker.Unavailable("no channel to the RabbitMQ server", err)
		}
	}
	args := amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum}
	if version, _ := l.conn.Properties["version"].(string); !before4(version) {
		args["x-delivery-limit"] = -1 // else a message is dropped after 20 deliveries
	}
	if _, err := ch.QueueDeclare(q.cfg.Queue, true, false, false, false, args); err != nil {
		_ = ch.Close()
		return nil, broker.Unavailable("queue "+q.cfg.Queue+" cannot be used", err)
	}
	return ch, nil
}

// channel is one of the connection that there is, which may turn out to be broken.
func (l *link) channel() (*amqp.Channel, error) {
	if l.conn == nil {
		return nil, amqp.ErrClosed
	}
	return l.conn.Channel()
}

// before4 reports a server whose quorum queues have no delivery limit by default, and do not
// take -1 for none.
func before4(version string) bool {
	return len(version) > 1 && version[0] < '4' && version[1] == '.'
}

// withoutURL keeps the password out of an error.
func withoutURL(err error) error {
	if bad, ok := errors.AsType[*url.Error](err); ok {
		return bad.Err
	}
	return err
}

// watch keeps full true to what the server says, until the connection ends.
func (l *link) watch(blocked chan amqp.Blocking) {
	for b := range blocked {
		l.full.Store(b.Active)
	}
	l.full.Store(false)
}

// close says good-bye; a server that does not hear it sees the connection end.
func (l *link) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn != nil {
		_ = l.conn.CloseDeadline(time.Now().Add(requestTimeout))
	}
}
