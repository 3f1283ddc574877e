// Package bench implements "retryproof bench", which measures the throughput, latency and CPU cost
// of the library, the payment service and the proxy.
package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/cmd/retryproof-payments/internal/broker"
	"github.com/retryproof/retryproof/payments"
)

// Command runs one benchmark. Most benchmarks also measure a baseline of single-row commits on the
// same database and report the ratio of the two, which is comparable across machines.
type Command struct {
	What     string        `arg:"" enum:"e2e,payments,once,operations,duplicates,replays,relay,inbox,dedup,workers,stream,sim" help:"Name of the benchmark to run, from the list in this help."`
	Store    string        `type:"address" help:"URL of an empty database to benchmark on: postgres://…, sqlite:PATH (for sim, just sqlite) or memory. Default: a temporary SQLite file, or memory for the stream and sim benchmarks." placeholder:"URL"`
	Queue    string        `type:"address" help:"URL of an empty queue for the e2e, relay and workers benchmarks, in the same format as serve --queue. Default: an in-process queue." placeholder:"URL"`
	Clients  int           `help:"Number of concurrent clients or workers. The stream and sim benchmarks ignore it." default:"64"`
	Duration time.Duration `help:"Duration of each measurement." default:"10s"`
	e2eFlags
	cli.FormatFlag
}

// Help returns the list of benchmarks, which "bench --help" prints above the flags.
func (c *Command) Help() string {
	return `Benchmarks of the payment service:

    e2e          a serve process, from HTTP request to notification
    payments     POST /payments
    replays      retries that get a stored response
    workers      crediting merchants from queued events
    stream       computing merchants' daily totals, on one core

Benchmarks of the library and the tools:

    once         database transactions with an idempotency key
    operations   external calls with an idempotency key, without HTTP
    duplicates   the same, but every fifth call is a duplicate
    relay        sending outbox events to the queue
    inbox        a subscriber that updates an account balance
    dedup        a subscriber that writes nothing
    sim          simulated payments, on one core`
}

// systemResult is the output of a library or payment service benchmark, together with the baseline
// of single-row commits that it is compared with.
type systemResult struct {
	What    string `json:"what"`
	Store   string `json:"store"`
	Clients int    `json:"clients"`
	Done    int    `json:"done"`
	speed
	// RawPerSecond is the baseline rate: single-row INSERTs, one per transaction, with the same
	// database and client count. It is 0 for stores other than SQLite and PostgreSQL.
	RawPerSecond float64 `json:"raw_commits_per_second"`
	RawCPU       float64 `json:"raw_cpu_us"`
	// Ratio and CPURatio compare the benchmark with the baseline of single-row commits: Ratio is
	// PerSecond / RawPerSecond, and CPURatio is CPU / RawCPU.
	Ratio    float64 `json:"ratio"`
	CPURatio float64 `json:"cpu_ratio"`
}

// Run executes the selected benchmark and prints the result.
func (c *Command) Run(ctx context.Context, out cli.Output) error {
	if c.Clients < 1 || c.Duration <= 0 {
		return cli.Misusef("--clients and --duration must be positive")
	}

	tables, path := payments.Tables(), c.system
	switch c.What {
	case "sim":
		return c.sim(ctx, out)
	case "stream":
		c.Store, path = cmp.Or(c.Store, "memory"), c.stream
	case "e2e":
		path = c.e2e
	}

	dir, err := os.MkdirTemp("", "retryproof-bench-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()

	c.Store = cmp.Or(c.Store, "sqlite:"+filepath.Join(dir, "bench.db"))
	store, err := open.Store(ctx, c.Store, tables, open.MigrateSchema)
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }()

	return path(ctx, out, store)
}

// system runs one of the library or payment service benchmarks.
func (c *Command) system(ctx context.Context, out cli.Output, store open.OpenedStore) (err error) {
	second := store // models a second process, which shares no cache with the first
	if store.Kind == "postgres" {
		if second, err = open.Store(ctx, c.Store, payments.Tables(), open.RequireSchema); err != nil {
			return err
		}
		defer func() { _ = second.Close() }()
	}

	var q broker.Queue
	if c.Queue != "" {
		if q, err = broker.Open(ctx, c.Queue, "retryproof-bench", "", slog.New(slog.DiscardHandler)); err != nil {
			return err
		}
		defer func() { _ = q.Close() }()
	}

	r := &rig{db: store.DB, second: second.DB, queue: q.Queue, clients: c.Clients, runID: rand.Text()}
	op, err := r.prepare(ctx, c.What, c.Duration)
	if err != nil {
		return err
	}

	progress := func(what string) {
		fmt.Fprintf(out.Stderr, "measuring %s on %s with %d clients for %v …\n",
			what, store.Kind, c.Clients, c.Duration)
	}

	cpu := openCPUClock(ctx, c.Store)
	table, err := openRaw(ctx, store.Kind, c.Store, c.Clients)
	if err != nil {
		return open.StoreError(err)
	}

	var raw speed // zero for the memory store
	if table != nil {
		// Close last: a backend that exits during a measurement distorts the server's CPU time.
		defer func() { _ = table.close(context.WithoutCancel(ctx)) }()
		progress("one-row commits")
		if raw, err = measure(ctx, cpu, c.Clients, c.Duration, table.insert); err != nil {
			return err
		}
	}

	progress(c.What)
	run, err := measure(ctx, cpu, c.Clients, c.Duration, op)
	if err != nil {
		return err
	}

	return c.print(out, store.Kind, raw, run)
}

func (c *Command) print(out cli.Output, kind string, raw, run speed) error {
	r := systemResult{
		What:         c.What,
		Store:        kind,
		Clients:      c.Clients,
		Done:         run.done,
		speed:        run,
		RawPerSecond: raw.PerSecond,
		RawCPU:       raw.CPU,
		Ratio:        ratio(run.PerSecond, raw.PerSecond),
		CPURatio:     ratio(run.CPU, raw.CPU),
	}
	if c.Format == "json" {
		return out.JSON(r)
	}

	beside := "no commit baseline to compare with (single-row commits are measured only on SQLite and PostgreSQL)"
	if r.RawPerSecond > 0 {
		beside = fmt.Sprintf("baseline of one-row commits: %.0f/s, %.0f µs of CPU each; "+
			"benchmark relative to baseline: throughput ratio %.2f, CPU ratio %.2f",
			r.RawPerSecond, r.RawCPU, r.Ratio, r.CPURatio)
	}

	_, err := fmt.Fprintf(out.Stdout, "%s on %s, %d clients: %.0f/s, %.0f µs of CPU each (p50 %.2f ms, p99 %.2f ms); %s\n",
		r.What, r.Store, r.Clients, r.PerSecond, r.CPU, r.P50ms, r.P99ms, beside)
	return err
}
