// Package nats implements queue.Queue on NATS JetStream 2.12 or later.
//
// Messages are stored in one stream, which partitions them by group and drops duplicates within
// [Config.DedupWindow]. Each subscription is an entry in the key-value bucket STREAM_subscriptions.
// The entry assigns partitions to processes and holds their checkpoints. A JetStream durable
// consumer is not used because it keeps order only with one message in flight.
//
// A process reads up to 32 MiB ahead per subscription. A failing group delays the others in its
// partition only when its backlog fills that buffer. The partitions of a crashed process move in
// about two seconds, and those of an unresponsive one in about ten.
//
// Receivers remove a message from the stream once it is older than the deduplication window and
// every subscription and every other JetStream consumer has acknowledged it. If the stream is
// deleted, the driver logs the loss and recreates it.
//
// By default a NATS server acknowledges writes up to two minutes before fsync. To survive a power
// failure, set jetstream { sync_interval: always } or use three replicas in independent power
// domains; see [VerifySync].
//
// Like the API for driver authors, this package may change in a minor release.
package nats

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

var _ queue.Queue = (*Queue)(nil)

const maxNackDelay = 24 * time.Hour

// receivers provides Receive, Leave, Ack, Nack and Extend.
type receivers = broker.Receivers

// Config configures a [Queue]. The zero value is valid.
type Config struct {
	// Stream is the name of the JetStream stream. Defaults to RETRYPROOF_EVENTS.
	Stream string

	// Subject is the subject prefix. Messages are published to Subject.GROUP and stored as
	// Subject.PARTITION.GROUP. Defaults to retryproof.events.
	Subject string

	// Partitions is the maximum number of processes that share a subscription, from 1 to 256. It
	// does not limit concurrency within a process, and is fixed once the stream exists. Defaults to 16.
	Partitions int

	// DedupWindow is how long the stream drops duplicates. Defaults to 5 minutes.
	DedupWindow time.Duration

	// Visibility is the time after which an unacknowledged message is redelivered. Defaults to 30 seconds.
	Visibility time.Duration

	// Replicas is the number of servers that store the stream and its bucket, at most 5. Defaults to 3
	// in a cluster, and to 1 on a single server. If an existing stream or bucket has fewer, Dial fails
	// when Replicas is set, and otherwise logs a warning.
	Replicas int

	// Logger receives reports of lost messages and background errors. Defaults to slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Stream = cmp.Or(c.Stream, "RETRYPROOF_EVENTS")
	c.Subject = cmp.Or(c.Subject, "retryproof.events")
	c.Partitions = cmp.Or(c.Partitions, 16)
	c.DedupWindow = cmp.Or(c.DedupWindow, 5*time.Minute)
	c.Visibility = min(cmp.Or(c.Visibility, 30*time.Second), core.MaxWait)
	c.Logger = clip.Logger(cmp.Or(c.Logger, slog.Default()))
	return c
}

var streamName = regexp.MustCompile(`^[a-zA-Z0-9_-]{1,200}$`)

func (c Config) validate() error {
	c = c.withDefaults()
	literal := !slices.Contains(strings.Split(c.Subject, "."), "") && !strings.ContainsAny(c.Subject, "$ *>\t\r\n")

	var p core.Problems
	p.Check(streamName.MatchString(c.Stream), "Stream must be up to 200 letters, digits, '-' or '_', got %q", c.Stream)
	p.Check(literal, "Subject must be dot-separated tokens without wildcards, spaces or '$', got %q", c.Subject)
	p.Check(c.Partitions >= 1 && c.Partitions <= 256, "Partitions must be 1 to 256, got %d", c.Partitions)
	p.Check(c.DedupWindow >= 100*time.Millisecond, "DedupWindow must be at least 100ms, got %v", c.DedupWindow)
	p.Check(c.Visibility >= 100*time.Millisecond, "Visibility must be at least 100ms, got %v", c.Visibility)
	p.Check(c.Replicas >= 0 && c.Replicas <= 5, "Replicas must be 0 to 5, got %d", c.Replicas)
	return p.Err()
}

// Queue is a [queue.Queue] on one JetStream stream.
//
// The first Receive joins the subscription, and the process consumes its share of the partitions
// until Leave or Close. Visibility timeouts and Nack delays are kept in this process, so they end
// early if a partition moves. Acknowledgements are saved to NATS in the background after 200 ms.
type Queue struct {
	*receivers

	cfg      Config
	nc       *natsgo.Conn
	js       jetstream.JetStream
	states   jetstream.KeyValue
	maxBytes int // the size limit of a message, including headers

	created atomic.Int64 // when the stream was created, in Unix nanoseconds
	// unsaved holds, for each subscription, the checkpoints and partition assignments (a state value)
	// that could not be saved because JetStream's storage was full.
	unsaved  sync.Map
	trimming sync.Once
	// life is the context of the background goroutines. Close cancels it.
	life context.Context
	stop context.CancelFunc
}

// Dial connects to url, a comma-separated list of nats://host:port. It creates the stream, or
// returns an error if an existing one has settings that could lose messages. While a cluster
// elects a leader, Dial retries until ctx ends, or for 30 seconds if ctx has no deadline.
//
// The connection reconnects indefinitely and is replaced after 15 seconds of silence. options,
// such as credentials, override the driver's defaults.
func Dial(ctx context.Context, url string, cfg Config, options ...natsgo.Option) (*Queue, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("queue/nats: %w", err)
	}

	defaults := []natsgo.Option{
		natsgo.Name("retryproof"),
		natsgo.Timeout(broker.RequestTimeout),
		natsgo.MaxReconnects(-1),
		natsgo.ReconnectWait(250 * time.Millisecond),
		natsgo.ReconnectBufSize(-1), // a send while disconnected is then certainly not done
		natsgo.PingInterval(5 * time.Second),
		natsgo.MaxPingsOutstanding(2),
		natsgo.FlusherTimeout(broker.RequestTimeout),
		natsgo.ReconnectOnFlusherError(),
	}
	nc, err := natsgo.Connect(url, append(defaults, options...)...)
	if err != nil {
		return nil, broker.Unavailable("queue/nats: connect", err)
	}

	q := &Queue{cfg: cfg.withDefaults(), nc: nc}
	if err := q.open(ctx); err != nil {
		nc.Close()
		return nil, fmt.Errorf("queue/nats: %w", err)
	}

	q.life, q.stop = context.WithCancel(context.Background())
	q.receivers = broker.NewReceivers(q.cfg.Visibility, maxNackDelay, q.join)
	return q, nil
}

// Features implements [queue.Queue]: FIFO order within a group, and deduplication across all
// producers for Config.DedupWindow.
func (q *Queue) Features() queue.Features {
	return queue.Features{
		DedupWindow:       q.cfg.DedupWindow,
		DedupScope:        queue.DedupPerQueue,
		Order:             queue.FIFO,
		MaxNackDelay:      maxNackDelay,
		Visibility:        q.cfg.Visibility,
		ExtendsVisibility: true,
		MaxMessageBytes:   max(q.maxBytes-broker.HeaderRoom, 0),
		Replay:            q.cfg.DedupWindow, // see trim
	}
}

// Close saves acknowledgements, releases the partitions and closes the connection.
func (q *Queue) Close() error {
	q.stop()
	q.receivers.Close()
	q.nc.Close()
	return nil
}

// request runs call, a request to NATS, with a deadline, and prefixes its error with action. The
// NATS client can block on a stalled socket regardless of the context, so call runs in its own
// goroutine.
func request[T any](ctx context.Context, action string, call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := broker.Bounded(ctx, broker.RequestTimeout)
	defer cancel()

	result, err := broker.Await(ctx, func() (T, error) { return call(ctx) })
	if err != nil {
		err = broker.Unavailable("queue/nats: "+action, err)
	}
	return result, err
}
