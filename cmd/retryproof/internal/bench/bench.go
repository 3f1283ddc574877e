// Package bench is retryproof bench.
package bench

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/payments"
)

// Command measures one path of the system beside the raw commits of the same
// store in the same run, so that the ratio says something on any machine.
type Command struct {
	What     string        `arg:"" enum:"payments,effects,repeats,replays,relay,inbox,notes,workers,stream,proxy,sim" help:"payments, effects (begin and settle through the engine, no HTTP), repeats (the same, every fifth a repeat at another process), replays, relay, inbox (the effect of an event), notes (only its id), workers (an event from the queue to its effect), stream (events in daily totals, on one core), proxy (a request through retryproof proxy, beside one through a plain reverse proxy) or sim (explored payments on one core)."`
	Store    string        `type:"address" help:"An empty postgres://… or sqlite:PATH, or memory. A temporary SQLite file by default; memory for stream." placeholder:"URL"`
	Queue    string        `type:"address" help:"An empty queue for relay and workers, as for serve. In memory by default." placeholder:"URL"`
	Clients  int           `help:"How many callers at a time." default:"64"`
	Duration time.Duration `help:"How long each measurement takes." default:"10s"`
	cli.FormatFlag
}

// systemResult is one measurement.
type systemResult struct {
	What    string `json:"what"`
	Store   string `json:"store"`
	Clients int    `json:"clients"`
	Done    int    `json:"done"`
	speed
	// RawPerSecond are one-row INSERTs of the same database and clients, each committed
	// alone; 0 in memory.
	RawPerSecond float64 `json:"raw_commits_per_second"`
	RawCPU       float64 `json:"raw_cpu_us"`
	// Ratio is PerSecond / RawPerSecond, CPURatio is CPU / RawCPU.
	Ratio    float64 `json:"ratio"`
	CPURatio float64 `json:"cpu_ratio"`
}

// Run measures and prints one line.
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
	case "proxy":
		tables, path = effect.Tables(), c.proxy
	}
	dir, err := os.MkdirTemp("", "retryproof-bench-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	c.Store = cmp.Or(c.Store, "sqlite:"+filepath.Join(dir, "bench.db"))
	store, err := open.Store(ctx, c.Store, tables, open.MigrateLacking)
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }()
	return path(ctx, out, store)
}

// system measures a path of the payment system.
func (c *Command) system(ctx context.Context, out cli.Output, store open.OpenedStore) (err error) {
	another := store // what stands for a second process has a memory of its own
	if store.Kind == "postgres" {
		if another, err = open.Store(ctx, c.Store, payments.Tables(), open.RefuseLacking); err != nil {
			return err
		}
		defer func() { _ = another.Close() }()
	}
	var q open.OpenedQueue
	if c.Queue != "" {
		if q, err = open.Queue(ctx, c.Queue, "retryproof-bench", "", slog.New(slog.DiscardHandler)); err != nil {
			return err
		}
		defer func() { _ = q.Close() }()
	}
	rig, err := newBenchRig(store, another, q.Queue)
	if err != nil {
		return err
	}
	op, err := rig.operation(ctx, c.What, c.Clients, c.Duration)
	if err != nil {
		return err
	}
	progress := func(what string) {
		fmt.Fprintf(out.Stderr, "measuring %s on %s with %d clients for %v …\n", what, store.Kind, c.Clients, c.Duration)
	}
	cpu := openCPUClock(ctx, c.Store)
	table, err := openRaw(ctx, store.Kind, c.Store, c.Clients)
	if err != nil {
		return open.StoreError(err)
	}
	var raw speed // nothing in memory
	if table != nil {
		// Closed at the end: the CPU time of server processes that end meanwhile moves.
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
	r := systemResult{What: c.What, Store: kind, Clients: c.Clients, Done: run.done, speed: run,
		RawPerSecond: raw.PerSecond, RawCPU: raw.CPU, Ratio: ratio(run.PerSecond, raw.PerSecond), CPURatio: ratio(run.CPU, raw.CPU)}
	if c.Format == "json" {
		return out.JSON(r)
	}
	beside := "nothing is committed"
	if r.RawPerSecond > 0 {
		beside = fmt.Sprintf("one-row commits: %.0f/s, %.0f µs of CPU; ratio %.2f, of CPU %.2f", r.RawPerSecond, r.RawCPU, r.Ratio, r.CPURatio)
	}
	_, err := fmt.Fprintf(out.Stdout, "%s on %s, %d clients: %.0f/s, %.0f µs of CPU each (p50 %.2f ms, p99 %.2f ms); %s\n",
		r.What, r.Store, r.Clients, r.PerSecond, r.CPU, r.P50ms, r.P99ms, beside)
	return err
}
