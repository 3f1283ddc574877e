package main

import (
	"cmp"
	"flag"
	"log/slog"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

var (
	sample   = flag.Duration("sample", time.Minute, "length of each time-limited measurement")
	latency  = flag.Duration("latency", 0, "delay added to each database and broker round trip, such as 1ms")
	backlog  = flag.Int("backlog", 50_000, "number of waiting operations or jobs")
	events   = flag.Int("events", 10_000, "number of events in each throughput measurement")
	poolSize = flag.Int("pool", 32, "database connections per replica")
	cooldown = flag.Duration("cooldown", 5*time.Millisecond, "River's FetchCooldown")
)

// measure runs one trial, whatever b.N is, and reports its values in the given units.
func measure(b *testing.B, run workload, units ...string) []float64 {
	b.Helper()
	slog.SetLogLoggerLevel(slog.LevelError)
	o := options{
		postgres: os.Getenv("RETRYPROOF_TEST_POSTGRES"),
		nats:     os.Getenv("RETRYPROOF_TEST_NATS"),
		kafka:    os.Getenv("RETRYPROOF_TEST_KAFKA"),
		duration: *sample, latency: *latency, backlog: *backlog, events: *events,
	}
	if o.postgres == "" {
		b.Skip("RETRYPROOF_TEST_POSTGRES is not set")
	}

	values, err := runTrial(b.Context(), o, run)
	if err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(0, "ns/op")
	for i, unit := range units {
		b.ReportMetric(values[i], unit)
	}
	return values
}

// entry is a contender in a comparison.
type entry struct {
	name string
	run  workload
}

// compare measures each entry in turn. It also reports the first value of each ÷ that of the first entry.
func compare(b *testing.B, units []string, entries ...entry) {
	var base float64
	for _, e := range entries {
		b.Run(e.name, func(b *testing.B) {
			value := measure(b, e.run, units...)[0]
			if e.name == entries[0].name {
				base = value
			} else if base > 0 {
				b.ReportMetric(value/base, "x-"+entries[0].name)
			}
		})
	}
}

// sentStatements, if set, counts the statements of the pools that [trial.newPool] creates.
var sentStatements *atomic.Int64

// newPool replaces t.pool with the pool of a further replica.
func (t *trial) newPool() error {
	config, err := pgxpool.ParseConfig(t.postgres)
	if err != nil {
		return err
	}
	config.MaxConns = int32(*poolSize)
	if sentStatements != nil {
		config.ConnConfig.DialFunc = countingDialer(sentStatements)
	}
	pool, err := pgxpool.NewWithConfig(t.ctx, config)
	if err == nil {
		t.pool = pool
		t.cleanup(pool.Close)
	}
	return err
}

// await waits until a query returns want.
func (t *trial) await(query string, want int64) error {
	for {
		var got int64
		if err := t.pool.QueryRow(t.ctx, query).Scan(&got); err != nil || got == want {
			return err
		}
		if err := t.sleep(20 * time.Millisecond); err != nil {
			return err
		}
	}
}

// throughputUnits are those of [trial.timed].
var throughputUnits = []string{"done/s", "cpu-µs/done"}

// timed returns how many items work finishes per second, and the CPU time of this process and
// PostgreSQL for each. The latter includes other users of the server.
func (t *trial) timed(work func() (int64, error)) ([]float64, error) {
	postmaster, err := t.postmaster()
	used, began := cpuTime(os.Getpid(), postmaster), time.Now()
	n, failed := work()
	took, used := time.Since(began), cpuTime(os.Getpid(), postmaster)-used
	return []float64{float64(n) / took.Seconds(), float64(used.Microseconds()) / float64(n)}, cmp.Or(err, failed)
}

// BenchmarkBatches measures a subscriber that only inserts rows and has opted in to batches.
func BenchmarkBatches(b *testing.B) {
	for _, via := range []broker{viaNATS, viaKafka} {
		b.Run(string(via), func(b *testing.B) {
			if via == viaKafka && os.Getenv("RETRYPROOF_TEST_KAFKA") == "" {
				b.Skip("RETRYPROOF_TEST_KAFKA is not set")
			}
			measure(b, eventWorkload(via, sharedPipeline, true, throughput(1000)), "events/s")
		})
	}
}
