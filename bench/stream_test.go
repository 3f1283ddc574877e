package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/kafka/kafkastream"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// accountSpend is the result of the stream job.
type accountSpend struct {
	Account string
	Cents   int64
}

var accountSpends = stream.NewTables("spend", func(s *accountSpend, c *store.Columns) {
	store.Text(c, "account", &s.Account)
	c.Key()
	c.Changes()
	store.Int(c, "cents", &s.Cents)
})

// streamClicks sums the clicks with a stream job. The view "spend" shows the totals of its last checkpoint,
// so the measurement includes saving them.
func streamClicks(t *trial, _ retryproof.Sender, handled *atomic.Int64) (func(context.Context) error, error) {
	client, err := t.newClientWith(postgres.Config{Tables: accountSpends.Schemas()}, retryproof.Config{})
	if err != nil {
		return nil, err
	}

	sentAt := time.Now() // the clicks have no time of their own
	source, err := kafkastream.NewSource(t.kafka+"/"+t.name, func(m queue.Message) (stream.Event[click], error) {
		var c click
		err := json.Unmarshal(m.Body, &c)
		return stream.Event[click]{ID: c.ID, At: sentAt, Data: c}, err
	}, t.kafkaDialer().option())
	if err != nil {
		return nil, err
	}
	t.cleanup(source.Close)

	program := stream.Program[accountSpend, click]{
		Tables: accountSpends,
		Row:    func(c click) (accountSpend, error) { return accountSpend{Account: c.Account}, nil },
		Step: func(s accountSpend, c click) accountSpend {
			handled.Add(1)
			s.Cents += c.Cents
			return s
		},
	}
	return client.Run, errors.Join(
		t.exec("DROP TABLE spend; CREATE VIEW spend AS SELECT account, cents FROM library.stream_spend_state"),
		stream.Register(client, source, program, nil, stream.Config{}),
	)
}

// withStorage returns the CPU time that [hotRow] measures, and by how many bytes the library's tables and
// indexes grow for each click.
func withStorage(prepare clickConsumer) workload {
	const size = `SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class
		WHERE relnamespace = 'library'::regnamespace AND relkind = 'r'`

	return func(t *trial) ([]float64, error) {
		var before, after int64
		measured := func(t *trial, q retryproof.Sender, handled *atomic.Int64) (func(context.Context) error, error) {
			run, err := prepare(t, q, handled)
			if err != nil {
				return nil, err
			}
			return run, t.pool.QueryRow(t.ctx, size).Scan(&before)
		}

		values, err := hotRow(measured, false)(t)
		if err != nil {
			return nil, err
		}
		err = t.pool.QueryRow(t.ctx, size).Scan(&after)
		return []float64{values[0], float64(after-before) / float64(t.events)}, err
	}
}

// BenchmarkStreamTotals compares a stream job with SubscribeBatch, which both sum a backlog of clicks from
// Kafka in PostgreSQL. No click is late, so the job needs neither an archive nor a recount.
func BenchmarkStreamTotals(b *testing.B) {
	if os.Getenv("RETRYPROOF_TEST_KAFKA") == "" {
		b.Skip("RETRYPROOF_TEST_KAFKA is not set")
	}
	compare(b, []string{"cpu-µs/event", "stored-B/event"},
		entry{"batch-handler", withStorage(retryproofClicks)},
		entry{"stream-job", withStorage(streamClicks)},
	)
}
