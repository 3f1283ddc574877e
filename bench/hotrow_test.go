package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
)

const (
	hotBatch    = 500
	createSpend = `CREATE TABLE spend (account text PRIMARY KEY, cents bigint NOT NULL);
		CREATE TABLE inbox (id text PRIMARY KEY, at timestamptz NOT NULL DEFAULT now());
		CREATE INDEX ON inbox (at)`
)

type click struct {
	ID      string `json:"id"`
	Account string `json:"account"`
	Cents   int64  `json:"cents"`
}

// debit sums clicks by account, and adds the sums to their rows in sorted order.
func debit(ctx context.Context, tx pgx.Tx, clicks []click) error {
	sums := map[string]int64{}
	for _, c := range clicks {
		sums[c.Account] += c.Cents
	}
	accounts := slices.Sorted(maps.Keys(sums))
	cents := make([]int64, len(accounts))
	for i, account := range accounts {
		cents[i] = sums[account]
	}

	_, err := tx.Exec(ctx, `INSERT INTO spend SELECT * FROM unnest($1::text[], $2::bigint[])
		ON CONFLICT (account) DO UPDATE SET cents = spend.cents + excluded.cents`, accounts, cents)
	return err
}

// clickConsumer prepares a consumer of the trial's topic, which adds each click that it has debited to handled.
type clickConsumer func(t *trial, q retryproof.Sender, handled *atomic.Int64) (run func(context.Context) error, _ error)

func retryproofClicks(t *trial, q retryproof.Sender, handled *atomic.Int64) (func(context.Context) error, error) {
	client, err := t.newClient(retryproof.Config{Queue: q})
	if err != nil {
		return nil, err
	}

	return client.Run, client.SubscribeBatch("debit", func(ctx context.Context, tx pgx.Tx, batch []retryproof.Message) error {
		clicks := make([]click, len(batch))
		for i, m := range batch {
			if err := json.Unmarshal(m.Body, &clicks[i]); err != nil {
				return err
			}
		}
		defer handled.Add(int64(len(clicks)))
		return debit(ctx, tx, clicks)
	}, retryproof.SubscriptionConfig{Types: []string{"clicked"}, BatchSize: hotBatch})
}

// handwrittenClicks is one loop with an inbox of its own, which has an index for its expiry. The client commits
// the offsets of earlier polls automatically.
func handwrittenClicks(t *trial, _ retryproof.Sender, handled *atomic.Int64) (func(context.Context) error, error) {
	dialer := t.kafkaDialer()
	return func(ctx context.Context) error {
		client, err := kgo.NewClient(kgo.SeedBrokers(dialer.address), dialer.option(),
			kgo.ConsumerGroup(t.name), kgo.ConsumeTopics(t.name))
		if err != nil {
			return err
		}
		defer client.Close()

		for {
			fetches := client.PollRecords(ctx, hotBatch)
			if err := fetches.Err(); err != nil {
				return err
			}
			if err := pgx.BeginFunc(ctx, t.pool, func(tx pgx.Tx) error { return debitNew(ctx, tx, fetches.Records()) }); err != nil {
				return err
			}
			handled.Add(int64(fetches.NumRecords()))
		}
	}, nil
}

// debitNew debits the clicks that are not in the table "inbox" yet.
func debitNew(ctx context.Context, tx pgx.Tx, records []*kgo.Record) error {
	byID := make(map[string]click, len(records))
	for _, r := range records {
		var c click
		if err := json.Unmarshal(r.Value, &c); err != nil {
			return err
		}
		byID[c.ID] = c
	}

	rows, _ := tx.Query(ctx, "INSERT INTO inbox (id) SELECT unnest($1::text[]) ON CONFLICT DO NOTHING RETURNING id",
		slices.Collect(maps.Keys(byID)))
	clicks, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (click, error) {
		var id string
		err := row.Scan(&id)
		return byID[id], err
	})
	if err != nil {
		return err
	}
	return debit(ctx, tx, clicks)
}

// sendClicks sends t.events clicks of one cent. Four of five are for one account.
func (t *trial) sendClicks(q retryproof.Sender, grouped bool) error {
	messages := make([]queue.Message, t.events)
	for i := range messages {
		c := click{ID: rand.Text(), Account: "hot", Cents: 1}
		if i%5 == 0 {
			c.Account = strconv.Itoa(i / 5 % 1000)
		}

		body, _ := json.Marshal(c) // these fields always encode
		messages[i] = queue.Message{ID: c.ID, Type: "clicked", Group: c.ID, Body: body}
		if grouped {
			messages[i].Group = c.Account
		}
	}

	for part := range slices.Chunk(messages, hotBatch) {
		if err := q.Send(t.ctx, part...); err != nil {
			return err
		}
	}
	return nil
}

// hotRow measures what a consumer costs for each click of a backlog: the CPU time of this process and
// PostgreSQL, statements, and commits. The last are those of the whole server.
func hotRow(prepare clickConsumer, grouped bool) workload {
	return func(t *trial) (_ []float64, err error) {
		var statements, handled atomic.Int64
		config := t.pool.Config()
		config.ConnConfig.DialFunc = countingDialer(&statements)
		if t.pool, err = pgxpool.NewWithConfig(t.ctx, config); err != nil {
			return nil, err
		}
		t.cleanup(t.pool.Close)

		q, err := t.openQueue(viaKafka)
		if err != nil {
			return nil, err
		}
		if err := errors.Join(t.exec(createSpend), t.sendClicks(q, grouped)); err != nil {
			return nil, err
		}
		run, err := prepare(t, q, &handled)
		if err != nil {
			return nil, err
		}

		var first, last int64
		const nextTransaction = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint"
		if err := t.pool.QueryRow(t.ctx, nextTransaction).Scan(&first); err != nil {
			return nil, err
		}
		statements.Store(0)

		n := int64(t.events)
		timed, err := t.timed(func() (int64, error) {
			t.background(run)
			for handled.Load() < n { // cheaper than polling the table
				if err := t.sleep(5 * time.Millisecond); err != nil {
					return 0, err
				}
			}
			return n, t.await("SELECT coalesce(sum(cents), 0) FROM spend", n)
		})
		if err != nil {
			return nil, err
		}

		err = t.pool.QueryRow(t.ctx, nextTransaction).Scan(&last)
		rate, cpu := timed[0], timed[1]
		return []float64{cpu, float64(statements.Load()) / float64(n), float64(last-first) / float64(n), rate}, err
	}
}

// BenchmarkHotRow compares SubscribeBatch with a hand-written consumer on Kafka, both with batches of 500.
func BenchmarkHotRow(b *testing.B) {
	if os.Getenv("RETRYPROOF_TEST_KAFKA") == "" {
		b.Skip("RETRYPROOF_TEST_KAFKA is not set")
	}
	for _, grouped := range []bool{true, false} {
		b.Run(fmt.Sprint("groups=", grouped), func(b *testing.B) {
			compare(b, []string{"cpu-µs/event", "statements/event", "commits/event", "events/s"},
				entry{"hand-written", hotRow(handwrittenClicks, grouped)},
				entry{"retryproof", hotRow(retryproofClicks, grouped)},
			)
		})
	}
}
