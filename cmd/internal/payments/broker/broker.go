// Package broker opens a queue by URL. It has the NATS and in-memory drivers.
package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
)

// Queue is an open queue connection.
type Queue struct {
	queue.Queue
	Close func() error
	// Stored returns the queue's size. It is nil if the driver does not report one.
	Stored func(context.Context) (Size, error)
}

// Size is the amount of data stored in a queue.
type Size struct{ Messages, Bytes uint64 }

// Dialer connects to the broker at url.
type Dialer func(ctx context.Context, url string, c Config) (Queue, error)

// Config describes the queue that a [Dialer] opens.
type Config struct {
	Stream               string
	Partitions, Replicas int // zero selects the default
	Log                  *slog.Logger
}

// Open connects to the broker at url, or starts an embedded NATS server in dir if url is empty. The url
// "memory" selects an in-memory queue. For a broker other than NATS, Open calls dial. The broker's
// topic, subjects or queue are named after stream, so that installations with different stream names can
// share a broker.
func Open(ctx context.Context, dial Dialer, url, stream, dir string, log *slog.Logger) (q Queue, err error) {
	url, size, err := cutSizing(url)
	if err != nil {
		return q, err
	}

	switch scheme := strings.SplitAfter(url, "://")[0]; {
	case url == "":
		if q, err = embeddedNATS(ctx, stream, dir, log); err != nil {
			return q, fmt.Errorf("start embedded queue: %w", err)
		}

	case url == "memory":
		log.Warn("--queue memory loses undelivered messages when the process exits")
		q.Close = func() error { return nil }
		q.Queue, err = queuememory.New(clock.System(), queuememory.Config{})

	case scheme == "nats://" || scheme == "tls://":
		q, err = dialNATS(ctx, url, stream, size, log)
	default:
		return dial(ctx, url, Config{Stream: stream, Partitions: size.partitions, Replicas: size.replicas, Log: log})
	}

	if err != nil {
		return Queue{}, fmt.Errorf("--queue: %w", err)
	}

	return q, nil
}

// sizing holds the queue's partition and replica counts, from the "partitions" and "replicas"
// parameters of the broker URL. Zero selects the default.
type sizing struct{ partitions, replicas int }

// cutSizing removes the "partitions" and "replicas" parameters from url and returns their values.
// It returns an error for one that the URL's broker does not support.
func cutSizing(url string) (rest string, size sizing, err error) {
	base, query, _ := strings.Cut(url, "?")

	// Each parameter maps to where its value goes, or to nil if this broker does not support it.
	fields := map[string]*int{"partitions": nil, "replicas": nil}
	switch scheme, _, _ := strings.Cut(base, "://"); scheme {
	case "nats", "tls", "kafka", "kafka+ssl":
		fields["partitions"], fields["replicas"] = &size.partitions, &size.replicas
	case "amqp", "amqps":
		fields["partitions"] = &size.partitions
	}

	var others []string
	for parameter := range strings.SplitSeq(query, "&") {
		name, value, _ := strings.Cut(parameter, "=")
		switch field, known := fields[name]; {
		case !known:
			others = append(others, parameter)
		case field == nil:
			return "", size, cli.Misusef("--queue: this broker has no %s parameter; remove it from the URL", name)
		default:
			*field, err = strconv.Atoi(value)
			if err != nil || *field < 1 {
				return "", size, cli.Misusef("--queue: %s must be a positive number", name)
			}
		}
	}
	return strings.TrimSuffix(base+"?"+strings.Join(others, "&"), "?"), size, nil
}

// natsConfig returns the JetStream configuration for stream.
func natsConfig(stream string, log *slog.Logger) nats.Config {
	return nats.Config{Logger: log, Stream: stream, Subject: "retryproof." + stream}
}

// dialNATS connects to NATS and warns unless the server is known to fsync before acknowledging.
func dialNATS(ctx context.Context, url, stream string, size sizing, log *slog.Logger) (Queue, error) {
	config := natsConfig(stream, log)
	config.Partitions, config.Replicas = size.partitions, size.replicas
	q, err := nats.Dial(ctx, url, config)
	if err != nil {
		return Queue{}, err
	}
	if err := q.VerifySync(ctx); err != nil {
		log.Warn("cannot confirm that NATS writes events to disk before it acknowledges them; unless the server "+
			"has jetstream { sync_interval: always }, a power failure loses up to two minutes of events", "error", err)
	}
	return openedNATS(q, q.Close), nil
}

// embeddedNATS starts an in-process NATS server that stores its data in dir, and connects to it.
// The server syncs every message to disk before acknowledging it.
func embeddedNATS(ctx context.Context, stream, dir string, log *slog.Logger) (Queue, error) {
	server, err := embedded.Start(embedded.Config{Dir: dir, Logger: log})
	if err != nil {
		return Queue{}, err
	}
	q, err := server.Open(ctx, natsConfig(stream, log))
	if err != nil {
		return Queue{}, errors.Join(err, server.Close())
	}
	return openedNATS(q, func() error { return errors.Join(q.Close(), server.Close()) }), nil
}

func openedNATS(q *nats.Queue, close func() error) Queue {
	return Queue{q, close, func(ctx context.Context) (Size, error) {
		s, err := q.Stats(ctx)
		return Size{s.Messages, s.Bytes}, err
	}}
}
