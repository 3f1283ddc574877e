package bench

import (
	"context"
	"fmt"
	"runtime"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// streamResult is the output of bench stream.
type streamResult struct {
	Store string `json:"store"`
	// PerSecond is the number of distinct events that the stream job processes per second of CPU
	// time, including the time spent writing checkpoints.
	PerSecond float64 `json:"events_per_cpu_second"`
	OpenIDs   int     `json:"open_ids"`
	BytesOfID float64 `json:"bytes_per_id"`
	// LoadMS is the time in milliseconds that the job computing merchants' daily totals takes to load
	// a checkpoint of event IDs kept for deduplication. OpenIDs is the number of those IDs.
	LoadMS   float64         `json:"start_with_ids_ms"`
	Restores []restoreResult `json:"restores"`
}

// restoreResult is the time that the stream job computing merchants' daily totals takes to restart
// after a crash.
type restoreResult struct {
	// Total is the number of daily totals that the stream job had stored when it crashed. Since is
	// how many of them were written after its last checkpoint.
	Total int     `json:"results"`
	Since int     `json:"written_since_checkpoint"`
	MS    float64 `json:"ms"`
}

// syntheticSource generates payment events for the stream benchmark. Its limit field is the number
// of events to generate, or 0 for no limit.
type syntheticSource struct {
	n, limit, merchants int
	start               time.Time
	// interval is the time between the timestamps of consecutive generated events.
	interval time.Duration
}

func (f *syntheticSource) Seek(_ context.Context, at stream.Position) error {
	f.n, _ = strconv.Atoi(string(at))
	return nil
}

func (f *syntheticSource) Read(_ context.Context, limit int) ([]stream.Event[payments.Movement], stream.Position, error) {
	if f.limit > 0 {
		limit = max(0, min(limit, f.limit-f.n))
	}

	out := make([]stream.Event[payments.Movement], limit)
	for i := range out {
		at := f.start.Add(time.Duration(f.n) * f.interval)
		ref := "pay_" + strconv.Itoa(f.n) + ":SUCCEEDED"
		account := payments.MerchantAccount(strconv.Itoa(f.n % f.merchants))
		out[i] = stream.Event[payments.Movement]{
			ID: ref,
			At: at,
			Data: payments.Movement{
				Posting: ledger.Posting{Account: account, Currency: "USD", Amount: 3000, Ref: ref},
				At:      at,
			},
		}
		f.n++
	}

	return out, stream.Position(strconv.Itoa(f.n)), nil
}

func (*syntheticSource) Confirm(context.Context, stream.Position) error { return nil }

func totalsJob(db store.DB, source *syntheticSource, name string, horizon, checkpoints time.Duration) (*stream.Job[payments.Total, payments.Movement], error) {
	return stream.New(db, source, payments.TotalsProgram(func(string) *time.Location { return time.UTC }),
		stream.Config{
			Job:             name,
			Horizon:         horizon,
			SingleProcess:   true,
			Batch:           4000,
			CheckpointEvery: checkpoints,
			Lease:           2 * checkpoints,
		})
}

// stream benchmarks the job that computes merchants' daily totals.
func (c *Command) stream(ctx context.Context, out cli.Output, opened open.OpenedStore) error {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	r := streamResult{Store: opened.Kind}
	fmt.Fprintf(out.Stderr, "measuring the daily totals job on %s for %v, after a warm-up of over a million events …\n",
		opened.Kind, c.Duration)

	if err := c.streamSpeed(ctx, opened.DB, &r); err != nil {
		return err
	}

	for _, n := range []struct{ total, since int }{
		{20_000, 100},
		{200_000, 100},
		{20_000, 1000},
		{200_000, 1000},
		{20_000, 10_000},
		{200_000, 10_000},
	} {
		fmt.Fprintf(out.Stderr, "measuring a restore after a crash: %d daily totals, "+
			"%d of them written since the last checkpoint …\n",
			n.total, n.since)
		ms, err := restoreTime(ctx, opened.DB, n.total, n.since)
		if err != nil {
			return err
		}
		r.Restores = append(r.Restores, restoreResult{n.total, n.since, ms})
	}

	if c.Format == "json" {
		return out.JSON(r)
	}

	fmt.Fprintf(out.Stdout, "daily totals on %s, one core: %.0f events per CPU second, "+
		"while keeping %d event IDs of %.0f bytes each for deduplication; startup takes %.0f ms\n",
		r.Store, r.PerSecond, r.OpenIDs, r.BytesOfID, r.LoadMS)
	for _, m := range r.Restores {
		fmt.Fprintf(out.Stdout, "restore after a crash: %7d daily totals, "+
			"%6d of them written since the last checkpoint: %6.1f ms\n",
			m.Total, m.Since, m.MS)
	}

	return nil
}

// openIDs is the number of event IDs that the benchmarked stream job must remember for
// deduplication: that many generated events fall within its two-hour deduplication window.
const openIDs = 1_000_000

func (c *Command) streamSpeed(ctx context.Context, db store.DB, r *streamResult) error {
	source := &syntheticSource{
		merchants: 1000,
		start:     time.Now().AddDate(0, -2, 0),
		interval:  2 * time.Hour / openIDs,
	}

	job, err := totalsJob(db, source, "speed", 2*time.Hour, 2*time.Second)
	if err != nil {
		return err
	}

	run := func(until func() bool) error {
		for !until() {
			if _, err := job.RunOnce(ctx); err != nil {
				return err
			}
		}
		return ctx.Err()
	}
	if err := run(func() bool { return source.n > openIDs*5/4 }); err != nil {
		return err
	}

	began, used, from := time.Now(), cpuClock{}.now(), source.n
	if err := run(func() bool { return time.Since(began) >= c.Duration }); err != nil {
		return err
	}

	r.PerSecond = ratio(float64(source.n-from), (cpuClock{}.now() - used).Seconds())
	if err := job.Close(ctx); err != nil {
		return err
	}

	r.OpenIDs = job.TrackedIDs()
	with := heap()
	runtime.KeepAlive(job)
	r.BytesOfID = (with - heap()) / float64(r.OpenIDs)
	source.limit = source.n
	r.LoadMS, err = startTime(ctx, db, source, "speed", 2*time.Hour)
	return err
}

// restoreTime returns the milliseconds that the benchmarked stream job takes to restart after a
// crash. total is the number of results that it has stored, and since is how many of them were
// updated after its last checkpoint.
func restoreTime(ctx context.Context, db store.DB, total, since int) (float64, error) {
	name, horizon := fmt.Sprintf("restore-%d-%d", total, since), time.Second // loading IDs is measured separately
	// Keep all events on one day, so that the later ones update checkpointed results.
	source := &syntheticSource{
		merchants: total,
		limit:     total,
		start:     time.Now().AddDate(0, -1, 0).Truncate(24 * time.Hour),
		interval:  100 * time.Millisecond,
	}

	job, err := totalsJob(db, source, name, horizon, time.Hour)
	if err != nil {
		return 0, err
	}

	for source.n < source.limit {
		if _, err := job.RunOnce(ctx); err != nil {
			return 0, err
		}
		if err := job.Save(ctx); err != nil {
			return 0, err
		}
	}

	if err := job.Close(ctx); err != nil {
		return 0, err
	}

	source.limit += since
	for source.n < source.limit {
		if _, err := job.RunOnce(ctx); err != nil {
			return 0, err
		}
	}

	time.Sleep(time.Second) // wait until the last results are due to be flushed
	if _, err := job.RunOnce(ctx); err != nil {
		return 0, err
	}

	source.limit = 1 // exclude reprocessing from the measurement
	return startTime(ctx, db, source, name, horizon)
}

// startTime returns the milliseconds that the benchmarked stream job takes to start from its
// checkpoint. It takes the fastest of ten starts, to filter out machine noise.
func startTime(ctx context.Context, db store.DB, source *syntheticSource, name string, horizon time.Duration) (float64, error) {
	best := time.Hour
	for range 10 {
		job, err := totalsJob(db, source, name, horizon, time.Hour)
		if err != nil {
			return 0, err
		}
		began := time.Now()
		if _, err := job.RunOnce(ctx); err != nil {
			return 0, err
		}
		best = min(best, time.Since(began))
	}

	return float64(best) / float64(time.Millisecond), nil
}
