// Package rabbitmq implements queue.Queue on RabbitMQ quorum queues. It needs no plugins.
//
// Messages are published to a topic exchange with their type as the routing key. Each subscription
// has one queue per partition, named EXCHANGE.SUBSCRIPTION.N, with a single active consumer to keep
// the order. Messages from other producers go to partition 0.
//
// RabbitMQ stores a message only for subscriptions that exist. If there are none, Send fails with
// a retryable error. There is no deduplication window.
//
// A failing group delays the others in its partition only when its backlog reaches
// [Config.Prefetch]. If a message stays unacknowledged beyond the server's consumer_timeout
// (30 minutes), the server requeues the partition's messages and the driver resumes them in order.
// If a queue is deleted, the driver logs the loss and recreates it.
//
// Source: https://www.rabbitmq.com/docs/quorum-queues, /docs/confirms and /docs/consumers.
//
// Like the API for driver authors, this package may change in a minor release.
package rabbitmq

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

var _ queue.Queue = (*Queue)(nil)

const maxNackDelay = 10 * time.Minute

// receivers provides Receive, Leave, Ack, Nack and Extend.
type receivers = broker.Receivers

// Config configures a [Queue]. The zero value is valid.
type Config struct {
	// Exchange is the topic exchange, which is created if missing. Defaults to retryproof.events.
	Exchange string

	// Partitions is the maximum number of processes that share a subscription, from 1 to 32. It
	// does not limit concurrency within a process, and is fixed once the subscription exists.
	// Defaults to 4.
	Partitions int

	// Prefetch is the number of unacknowledged messages that a process holds in memory per
	// partition, at most 2000. Defaults to 500. RabbitMQ has no limit in bytes, so a subscription can
	// hold Prefetch × Partitions messages of any size: lower it if they are large.
	Prefetch int

	// Visibility is the time after which an unacknowledged message is redelivered. Defaults to 30 seconds.
	Visibility time.Duration

	// MaxMessageBytes limits the body. It must not exceed the server's max_message_size.
	// Defaults to 1 MiB.
	MaxMessageBytes int

	// Logger logs an error when a RabbitMQ queue is found deleted, which loses its messages, and a
	// warning when a partition has had no consumer for 10 seconds. Defaults to slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Exchange = cmp.Or(c.Exchange, "retryproof.events")
	c.Partitions = cmp.Or(c.Partitions, 4)
	c.Prefetch = cmp.Or(c.Prefetch, 500)
	c.Visibility = min(cmp.Or(c.Visibility, 30*time.Second), core.MaxWait)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, 1<<20)
	c.Logger = clip.Logger(cmp.Or(c.Logger, slog.Default()))
	return c
}

func (c Config) validate() error {
	var p core.Problems
	p.Check(len(c.Exchange) <= 100, "Exchange must be at most 100 bytes, got %d", len(c.Exchange))
	p.Check(c.Partitions >= 1 && c.Partitions <= slots, "Partitions must be 1 to %d, got %d", slots, c.Partitions)
	p.Check(c.Prefetch >= 1 && c.Prefetch <= 2000, "Prefetch must be 1 to 2000, got %d", c.Prefetch)
	p.Check(c.Visibility >= 100*time.Millisecond, "Visibility must be at least 100ms, got %v", c.Visibility)
	p.Check(c.MaxMessageBytes >= 1, "MaxMessageBytes must be positive, got %d", c.MaxMessageBytes)
	return p.Err()
}

// Queue is a [queue.Queue] on one RabbitMQ exchange.
//
// The first Receive joins the subscription, and the process consumes its share of the partitions
// until Leave or Close. Visibility timeouts and Nack delays are kept in this process, so they end
// early if a partition moves. The server does not confirm acknowledgements, so a connection failure can
// still cause a redelivery.
type Queue struct {
	*receivers

	cfg Config
	// Publishing and consuming use separate connections, because a server that is low on memory or
	// disk stops reading from publishers and must still receive acknowledgements.
	out, in    *link
	publishers chan *publisher // idle AMQP channels that Send can reuse
}

// Dial connects to url (amqp://user:password@host:port/vhost, or amqps://) and declares the
// exchange. A connection that fails or is silent for 9 seconds is replaced when next needed.
func Dial(ctx context.Context, url string, cfg Config) (*Queue, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("queue/rabbitmq: %w", err)
	}

	q := &Queue{cfg: cfg, out: newLink(url), in: newLink(url), publishers: make(chan *publisher, 64)}
	q.receivers = broker.NewReceivers(cfg.Visibility, maxNackDelay, q.join)

	ctx, cancel := broker.Bounded(ctx, setupTimeout)
	defer cancel()
	p, err := q.publisher(ctx)
	if err != nil {
		_ = q.Close()
		return nil, fmt.Errorf("queue/rabbitmq: %w", err)
	}
	q.recycle(p)
	return q, nil
}

// Features implements [queue.Queue]: FIFO order within a group, and no deduplication.
func (q *Queue) Features() queue.Features {
	return queue.Features{
		Order:             queue.FIFO,
		MaxNackDelay:      maxNackDelay,
		Visibility:        q.cfg.Visibility,
		ExtendsVisibility: true,
		MaxMessageBytes:   q.cfg.MaxMessageBytes,
	}
}

// Close closes the connections. The server requeues unacknowledged messages.
func (q *Queue) Close() error {
	q.receivers.Close()
	q.out.close()
	q.in.close()
	return nil
}
