package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"

	"github.com/retryproof/retryproof"
)

const (
	stockRows   = 1000
	createStock = `CREATE TABLE stock (id int PRIMARY KEY, sold bigint NOT NULL DEFAULT 0);
		INSERT INTO stock SELECT generate_series(0, 999)`
	updateStock = "UPDATE stock SET sold = sold + 1 WHERE id = $1"
)

// stockReplica starts a replica that updates a random row for each event. It counts its handler's calls.
type stockReplica func(t *trial, calls *atomic.Int64) (publishFunc, error)

func retryproofStock(t *trial, calls *atomic.Int64) (publishFunc, error) {
	if err := t.newPool(); err != nil {
		return nil, err
	}
	client, err := t.newClient(retryproof.Config{})
	if err != nil {
		return nil, err
	}

	err = client.Subscribe("stock", func(ctx context.Context, tx pgx.Tx, m retryproof.Message) error {
		calls.Add(1)
		_, err := decode(m.Body)
		if err == nil {
			_, err = tx.Exec(ctx, updateStock, rand.N(stockRows))
		}
		return err
	})
	t.background(client.Run)
	return t.publisher(client), err
}

func riverStock(t *trial, calls *atomic.Int64) (publishFunc, error) {
	client, err := riverReplica(t, func(context.Context, event) (string, []any, error) {
		calls.Add(1)
		return updateStock, []any{rand.N(stockRows)}, nil
	})
	return func(events ...event) error {
		jobs := make([]river.InsertManyParams, len(events))
		for i, e := range events {
			jobs[i].Args = e
		}
		_, err := client.InsertMany(t.ctx, jobs)
		return err
	}, err
}

// sharedRows also returns the number of repeated handler calls, such as after a deadlock.
func sharedRows(start stockReplica, replicas int) workload {
	return func(t *trial) (values []float64, err error) {
		var publish publishFunc
		var calls atomic.Int64
		err = t.exec(createStock)
		for i := 0; i < replicas && err == nil; i++ {
			publish, err = start(t, &calls)
		}

		var total int64
		for _, n := range []int{t.events / 10, t.events} { // the first pass is a warm-up
			if err != nil {
				return nil, err
			}
			total += int64(n)
			values, err = t.timed(func() (int64, error) {
				err := publishAll(publish, n, 1000)
				for err == nil && calls.Load() < total { // cheaper than polling the table
					err = t.sleep(5 * time.Millisecond)
				}
				return int64(n), cmp.Or(err, t.await("SELECT sum(sold) FROM stock", total))
			})
		}
		return append(values, float64(calls.Load()-total)), err
	}
}

// BenchmarkSharedRows measures a default subscriber, without a broker, that updates one of 1,000
// rows. It is timed from the first Publish. Events have 1,000 groups, which River ignores.
func BenchmarkSharedRows(b *testing.B) {
	for _, replicas := range []int{1, 3} {
		b.Run(fmt.Sprint(replicas), func(b *testing.B) {
			compare(b, append(throughputUnits[:2:2], "repeats"),
				entry{"river", sharedRows(riverStock, replicas)}, entry{"retryproof", sharedRows(retryproofStock, replicas)})
		})
	}
}

// countingConn counts the Query and Execute messages on an unencrypted PostgreSQL connection.
type countingConn struct {
	net.Conn
	statements *atomic.Int64
}

func (c countingConn) Write(data []byte) (int, error) {
	// A message is a type and a length. Only the startup message has no type, and so begins with zero.
	for rest := data; len(rest) >= 5 && rest[0] != 0; {
		if rest[0] == 'Q' || rest[0] == 'E' {
			c.statements.Add(1)
		}
		rest = rest[min(len(rest), 1+int(binary.BigEndian.Uint32(rest[1:]))):]
	}
	return c.Conn.Write(data)
}

func countingDialer(statements *atomic.Int64) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return countingConn{conn, statements}, err
	}
}

// BenchmarkIdle counts the statements of a client with 20 operations and 15 subscriptions.
func BenchmarkIdle(b *testing.B) {
	measure(b, func(t *trial) (_ []float64, err error) {
		var statements atomic.Int64
		config := t.pool.Config()
		config.ConnConfig.DialFunc = countingDialer(&statements)
		if t.pool, err = pgxpool.NewWithConfig(t.ctx, config); err != nil {
			return nil, err
		}
		t.cleanup(t.pool.Close)

		client, err := t.newClient(retryproof.Config{})
		if err != nil {
			return nil, err
		}

		for i := range 20 {
			_, failed := retryproof.Define(client, fmt.Sprint("call-", i), retryproof.Operation[pgx.Tx, charge, int64, int64]{Repeat: retryproof.Never(), Call: callProvider})
			err = errors.Join(err, failed)
		}
		for i := range 15 {
			err = errors.Join(err, client.Subscribe(fmt.Sprint("handle-", i), func(context.Context, pgx.Tx, retryproof.Message) error { return nil }))
		}
		t.background(client.Run)
		if err := errors.Join(err, t.sleep(3*warmUp)); err != nil {
			return nil, err
		}

		before := statements.Load()
		err = t.sleep(t.duration)
		return []float64{float64(statements.Load()-before) / t.duration.Seconds()}, err
	}, "statements/s")
}
