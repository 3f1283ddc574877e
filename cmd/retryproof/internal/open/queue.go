package open

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/kafka"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
	"github.com/retryproof/retryproof/queue/rabbitmq"
	"github.com/retryproof/retryproof/queue/sqs"
)

// OpenedQueue is a queue and how to close it.
type OpenedQueue struct {
	queue.Queue
	Close func() error
	// Stored tells what it holds; nil when it does not say.
	Stored func(context.Context) (QueueSize, error)
}

// QueueSize is what a queue holds.
type QueueSize struct{ Messages, Bytes uint64 }

// Queue opens the queue that the URL names; an empty one starts the embedded server in dir. Its topic, subjects or
// queue are named after stream, so that two ledgers never share one.
func Queue(ctx context.Context, url, stream, dir string, log *slog.Logger) (q OpenedQueue, err error) {
	switch scheme := strings.SplitAfter(url, "://")[0]; {
	case url == "":
		if q, err = embeddedNATS(ctx, stream, dir, log); err != nil {
			return q, fmt.Errorf("the embedded queue: %w", err)
		}
	case url == "memory":
		log.Warn("--queue memory forgets unsent messages when the process ends")
		q.Close = func() error { return nil }
		q.Queue, err = queuememory.New(clock.System(), queuememory.Config{})
	case scheme == "nats://" || scheme == "tls://":
		q, err = dialNATS(ctx, url, stream, log)
	case scheme == "kafka://" || scheme == "kafka+ssl://":
		q, err = dialKafka(ctx, url, stream, log)
	case scheme == "amqp://" || scheme == "amqps://":
		var r *rabbitmq.Queue
		r, err = rabbitmq.Dial(url, rabbitmq.Config{Queue: stream, Log: log})
		q = OpenedQueue{Queue: r, Close: func() error { r.Close(); return nil }}
	case scheme == "sqs://":
		var s *sqs.Queue
		s, err = sqs.Open(ctx, sqs.Config{URL: url, Queue: stream})
		q = OpenedQueue{Queue: s, Close: func() error { return s.Close() }}
	default:
		return q, cli.Misusef("--queue %q: a queue is nats://…, kafka://…, amqp://…, sqs://REGION/QUEUE or memory", cli.Redacted(url))
	}
	if err != nil {
		return OpenedQueue{}, fmt.Errorf("--queue: %w", err)
	}
	return q, nil
}

// dialKafka connects to brokers. The topic is the URL's, if it has one, and is created if it is missing.
func dialKafka(ctx context.Context, url, stream string, log *slog.Logger) (OpenedQueue, error) {
	q, err := kafka.Open(ctx, url, kafka.Config{Topic: stream, Group: stream, Partitions: 16, Log: slog.New(warningsOnly{log.Handler()})})
	if err != nil {
		return OpenedQueue{}, err
	}
	return OpenedQueue{q, q.Close, func(ctx context.Context) (QueueSize, error) {
		s, err := q.Stats(ctx)
		return QueueSize{s.Messages, s.Bytes}, err
	}}, nil
}

// NATSConfig names a stream and its subjects.
func NATSConfig(stream string, log *slog.Logger) nats.Config {
	return nats.Config{Log: log, Stream: stream, Subject: "retryproof." + stream}
}

// dialNATS connects to a server, and says once what nobody can see from here: whether it syncs.
func dialNATS(ctx context.Context, url, stream string, log *slog.Logger) (OpenedQueue, error) {
	q, err := nats.Dial(ctx, url, NATSConfig(stream, log))
	if err != nil {
		return OpenedQueue{}, err
	}
	if err := q.VerifySync(ctx); err != nil {
		log.Warn("the queue's server may acknowledge before it syncs: its default loses up to two minutes of events in a power failure. "+
			"Have its operator set jetstream { sync_interval: always }", "error", err)
	}
	return openedNATS(q, q.Close), nil
}

// embeddedNATS starts a server that syncs every message to disk before it is acknowledged.
func embeddedNATS(ctx context.Context, stream, dir string, log *slog.Logger) (OpenedQueue, error) {
	server, err := embedded.Start(embedded.Config{Dir: dir, Log: slog.New(warningsOnly{log.Handler()})})
	if err != nil {
		return OpenedQueue{}, err
	}
	q, err := server.Open(ctx, NATSConfig(stream, log))
	if err != nil {
		return OpenedQueue{}, errors.Join(err, server.Close())
	}
	return openedNATS(q, func() error { return errors.Join(q.Close(), server.Close()) }), nil
}

func openedNATS(q *nats.Queue, close func() error) OpenedQueue {
	return OpenedQueue{q, close, func(ctx context.Context) (QueueSize, error) {
		s, err := q.Stats(ctx)
		return QueueSize{s.Messages, s.Bytes}, err
	}}
}

// warningsOnly drops what is below a warning, for libraries that tell of their work at length.
type warningsOnly struct{ slog.Handler }

// Enabled reports whether a line of this level is written.
func (h warningsOnly) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && h.Handler.Enabled(ctx, level)
}
