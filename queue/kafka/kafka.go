// Package kafka is a first-in-first-out queue on one topic of Apache Kafka, or of a
// server that speaks its protocol.
//
// It promises what package queue asks, as far as Kafka can keep it:
//
//   - A message whose Send returned nil is on as many brokers as the topic's
//     min.insync.replicas says. The group is the record's key, and so decides the
//     partition; the id and the type are headers, so that others can read the topic too.
//   - Order and one at a time hold per partition. Groups that share a partition wait for
//     each other, also while one of them is put back with a delay.
//   - A position is committed only when the message before it is acked, and a caller
//     of Ack waits for that. Callers that wait at the same time share a request.
//   - Several processes, and several callers of Receive in one, share the work. More
//     processes than partitions do not help.
//
// It does not promise:
//
//   - A dedup window. Kafka's idempotent producer drops what its own client repeats, and
//     nothing else: a second Send is a second message, unless the first one is still on
//     its way in the same process. The inbox behind the queue has to know ids for as long
//     as the topic keeps messages, and [Open] refuses a topic for which it does not.
//   - A visibility timeout between processes. Within one it is [Config.Visibility]; what
//     a process had when it died goes to another 10 seconds later. When the group moves a
//     partition, its delivery ends at once: a late Ack is false.
//   - An exact Attempt. Deliveries are counted in the group's stored positions, and the
//     first one of a message is not stored: after a crash a message may have been
//     delivered once more than it says.
//   - That a delay outlives the process.
//   - Safety from a power failure on a topic that was not made here: Kafka answers first
//     and writes to disk later. Use three replicas, on machines that do not lose power
//     together, and min.insync.replicas=2; or flush.messages=1. [Open] warns of others.
//
// A record that somebody else wrote, without our headers, is delivered under an id that
// names its place and time ("foreign:TOPIC:PARTITION:OFFSET:MILLISECONDS"), so that
// whoever receives it can set it aside and its partition goes on. So is a batch that
// would take more than 64 MiB of memory, with an empty body.
//
// A crash of a sender leaves Unknown: it sends again with the same id. A crash of a
// receiver leaves its deliveries to the others, as said.
package kafka

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

var _ queue.Queue = (*Queue)(nil)

// requestTimeout bounds the wait for an answer when the caller's context does not.
const requestTimeout = 5 * time.Second

// openTimeout bounds the wait for the first broker: one that was killed needs a while.
const openTimeout = 30 * time.Second

// Config of a [Queue]. The zero value works with a topic that exists.
type Config struct {
	// Topic is where the messages are, if the URL names none. Defaults to
	// retryproof.events.
	Topic string
	// Group is the consumer group: processes with one name share the work, and each
	// group receives every message. Defaults to retryproof.
	Group string
	// Partitions creates the topic with so many when it does not exist. It is how many
	// messages can be in flight at a time, over all receivers. Adding some later breaks the
	// order of the groups that move. Defaults to 0: the topic must exist.
	Partitions int
	// Replicas is on how many brokers the topic is created, and at least has to be. With 3
	// or more, two of them must have a message before it counts as sent; with fewer, one
	// must have written it to disk. Defaults to 3, or to as many brokers as there are.
	Replicas int
	// InboxRetention is how long the receivers remember the id of a message
	// (payments.Config.InboxRetention). A topic that keeps messages for longer is
	// rejected: if the group's positions were lost, old messages would come again and have
	// their effect twice. Defaults to 30 days.
	InboxRetention time.Duration
	// Visibility is how long a delivery is its receiver's alone. Defaults to 30 seconds.
	Visibility time.Duration
	// MaxWait is how long Receive waits when nothing is due. Defaults to 250
	// milliseconds.
	MaxWait time.Duration
	// Logger is told what the client has to say, when Kafka has lost messages, and of
	// records that others wrote into the topic. Defaults to slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Topic = cmp.Or(c.Topic, "retryproof.events")
	c.Group = cmp.Or(c.Group, "retryproof")
	c.InboxRetention = cmp.Or(c.InboxRetention, 30*24*time.Hour)
	c.Visibility = cmp.Or(c.Visibility, 30*time.Second)
	c.MaxWait = cmp.Or(c.MaxWait, 250*time.Millisecond)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return c
}

func (c Config) validate() error {
	c = c.withDefaults()
	var p broker.Problems
	p.Check(validTopic(c.Topic), "Topic must be 1 to 249 letters, digits, dots, dashes and underscores, is %q", c.Topic)
	p.Check(c.Partitions >= 0 && c.Partitions <= 10_000, "0 <= Partitions <= 10000 must hold, Partitions is %d", c.Partitions)
	p.Check(c.Replicas >= 0 && c.Replicas <= 100, "0 <= Replicas <= 100 must hold, Replicas is %d", c.Replicas)
	p.Check(c.InboxRetention >= minRetention,
		"InboxRetention >= %v must hold, InboxRetention is %v: a topic has to keep messages for so long", minRetention, c.InboxRetention)
	p.Check(c.Visibility >= 100*time.Millisecond && c.Visibility <= 30*time.Minute,
		"100ms <= Visibility <= 30m must hold, Visibility is %v", c.Visibility)
	p.Check(c.MaxWait >= time.Millisecond && c.MaxWait <= c.Visibility/2,
		"1ms <= MaxWait <= Visibility/2 must hold, MaxWait is %v, Visibility is %v", c.MaxWait, c.Visibility)
	return p.Err()
}

// Queue is a queue on one topic. Its methods may be called at the same time. Use [Open]
// to make one and Close to end it.
type Queue struct {
	cfg     Config
	options []kgo.Opt // for every client
	client  *kgo.Client
	admin   *kadm.Client
	// largest is the topic's max.message.bytes, as far as receivers can take it.
	largest int
	turn    sync.Mutex // held while positions are on their way to the coordinator

	mu      sync.Mutex
	closed  bool
	sending map[string]*sending // by id
	// consumer joins the group with the first Receive: a process that only sends must not
	// be given partitions.
	consumer *kgo.Client
	lanes    lanes
	next     *commit       // the request that gathers positions
	wake     chan struct{} // closed when a lane has changed
	problem  error         // what went wrong while fetching, for the next Receive
}

// maxNackDelay is the longest delay. One that is long holds back a whole partition.
const maxNackDelay = 24 * time.Hour

// Features implements [queue.Queue]. The largest body is that of the topic at the time of
// Open.
func (q *Queue) Features() queue.Features {
	return queue.Features{
		DedupScope: queue.DedupPerProducer, Order: queue.FIFO, MaxNackDelay: maxNackDelay,
		Visibility: q.cfg.Visibility, ExtendsVisibility: true, MaxMessageBytes: q.largest - aroundBody - 3*1000,
	}
}

// Open connects to the brokers that the URL names, for example
// kafka://host:9092,other:9092/topic, and checks the topic: one with settings that would
// lose or repeat messages is refused, and the error names all that is wrong. It waits for a
// broker that cannot be reached, for 30 seconds if the context has no end. kafka+ssl://
// connects with TLS. A user and a password in the URL are for SASL, whose mechanism is
// ?sasl=SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN, which is the default with TLS. Further options
// of the client are applied last.
func Open(ctx context.Context, url string, cfg Config, options ...kgo.Opt) (*Queue, error) {
	topic, connect, err := ParseURL(url)
	if err != nil {
		return nil, fmt.Errorf("queue/kafka: %w", err)
	}
	cfg.Topic = cmp.Or(topic, cfg.Topic)
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("queue/kafka: %w", err)
	}
	q := &Queue{
		cfg: cfg.withDefaults(), sending: map[string]*sending{}, lanes: newLanes(time.Now()), wake: make(chan struct{}),
		largest: maxBatch, // until the topic has said
	}
	q.options = slices.Concat([]kgo.Opt{logTo(q.cfg.Logger)}, connect, options)
	q.client, err = kgo.NewClient(append([]kgo.Opt{
		kgo.DefaultProduceTopic(q.cfg.Topic),
		kgo.ProducerLinger(0), // senders wait for their answers
		kgo.ProducerBatchMaxBytesFn(func(string) int32 { return int32(q.largest) }),
		// Requests end with their callers' contexts, which leave a few seconds.
		kgo.RequestRetries(1000),
		kgo.RetryBackoffFn(func(tries int) time.Duration {
			return min(time.Duration(tries)*100*time.Millisecond, 500*time.Millisecond)
		}),
	}, q.options...)...)
	if err != nil {
		return nil, fmt.Errorf("queue/kafka: %w", err)
	}
	q.admin = kadm.NewClient(q.client)
	ctx, cancel := broker.Bounded(ctx, openTimeout)
	defer cancel()
	if err := q.findTopic(ctx); err != nil {
		q.client.Close()
		return nil, fmt.Errorf("queue/kafka: %w", err)
	}
	return q, nil
}

// Close leaves the group, so that others get its partitions at once, and closes the
// connections. Deliveries that are in the hands of receivers end: ack them first.
func (q *Queue) Close() error {
	q.mu.Lock()
	already, consumer := q.closed, q.consumer
	q.closed = true
	q.broadcast()
	q.mu.Unlock()
	if already {
		return nil
	}
	if consumer != nil {
		consumer.CloseAllowingRebalance()
	}
	q.client.Close()
	return nil
}

// broadcast wakes the callers of Receive that wait. q.mu is held.
func (q *Queue) broadcast() {
	close(q.wake)
	q.wake = make(chan struct{})
}
