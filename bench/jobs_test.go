package main

// These benchmarks compare plain jobs: they have no key, do nothing, and complete outside a transaction.

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof"
)

var plainJobs = flag.Int("jobs", 30_000, "number of plain jobs to drain; half as many are started singly")

type plainJob struct {
	N int `json:"n"`
}

func (plainJob) Kind() string { return "plain" }

// A jobQueue is one client of a library, with its own pool.
type jobQueue struct {
	start      func(n int) error // starts n jobs in one transaction
	run        func(context.Context) error
	unfinished string // a query that returns 0 once every job is recorded as finished
}

// An openQueue function returns a client whose jobs call work. Zero workers select the library's defaults.
type openQueue func(t *trial, workers int, work func()) (jobQueue, error)

const unfinishedOperations = "SELECT count(*) FROM library.operations WHERE due_service IS NOT NULL"

func retryproofJobs(t *trial, workers int, work func()) (jobQueue, error) {
	return jobsWithInput(t, workers, work, plainJob{})
}

func jobsWithInput[In any](t *trial, workers int, work func(), in In) (jobQueue, error) {
	if err := t.newPool(); err != nil {
		return jobQueue{}, err
	}
	client, err := t.newClient(retryproof.Config{})
	if err != nil {
		return jobQueue{}, err
	}
	job, err := retryproof.DefineJobWithHooks(client, "plain", func(context.Context, In) error {
		work()
		return nil
	}, retryproof.JobConfig{Concurrency: workers}, retryproof.JobHooks[pgx.Tx, In]{})

	start := func(n int) error {
		return client.Transact(t.ctx, func(ctx context.Context, tx pgx.Tx) error {
			if n == 1 {
				_, err := job.Start(ctx, tx, in)
				return err
			}
			_, err := job.StartMany(ctx, tx, slices.Repeat([]retryproof.StartItem[In]{{Input: in}}, n))
			return err
		})
	}
	return jobQueue{start: start, run: client.Run, unfinished: unfinishedOperations}, err
}

// callsWithInput returns a jobQueue whose start makes one call with Do. Its Commit inserts a row.
func callsWithInput[In any](t *trial, work func(), in In) (jobQueue, error) {
	client, err := t.newClient(retryproof.Config{})
	if err != nil {
		return jobQueue{}, err
	}
	var last atomic.Int64
	runner, err := retryproof.Define(client, "call", retryproof.Operation[pgx.Tx, In, int64, int64]{
		Call: func(context.Context, string, In) (int64, error) {
			work()
			return last.Add(1), nil
		},
		Repeat: retryproof.Within(time.Hour),
		Commit: func(ctx context.Context, tx pgx.Tx, _ In, id int64) (int64, error) {
			_, err := tx.Exec(ctx, insertApplied, id, "")
			return id, err
		},
	})

	start := func(int) error {
		_, err := runner.Do(t.ctx, scope(fmt.Sprint(rand.Uint64())), in)
		return err
	}
	return jobQueue{start: start, run: client.Run, unfinished: unfinishedOperations}, err
}

func riverJobs(t *trial, workers int, work func()) (jobQueue, error) {
	if err := t.newPool(); err != nil {
		return jobQueue{}, err
	}
	pool, driver := t.pool, riverpgxv5.New(t.pool)
	migrator, err := rivermigrate.New(driver, nil)
	if err != nil {
		return jobQueue{}, err
	}
	if _, err := migrator.Migrate(t.ctx, rivermigrate.DirectionUp, nil); err != nil {
		return jobQueue{}, err
	}

	config := &river.Config{Workers: river.NewWorkers(), Logger: slog.New(slog.DiscardHandler)}
	if workers == 0 {
		workers = 100 // River has no default, and its guide uses this number
	} else {
		config.FetchCooldown = 2 * time.Millisecond
		config.FetchPollInterval = 20 * time.Millisecond
	}
	config.Queues = map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: workers}}
	river.AddWorker(config.Workers, river.WorkFunc(func(context.Context, *river.Job[plainJob]) error {
		work()
		return nil
	}))
	client, err := river.NewClient(driver, config)

	start := func(n int) error {
		return pgx.BeginFunc(t.ctx, pool, func(tx pgx.Tx) error {
			_, err := client.InsertManyTx(t.ctx, tx, slices.Repeat([]river.InsertManyParams{{Args: plainJob{}}}, n))
			return err
		})
	}
	run := func(ctx context.Context) error {
		if err := client.Start(ctx); err != nil {
			return err
		}
		<-client.Stopped()
		return nil
	}
	const unfinished = "SELECT count(*) FROM river_job WHERE state IN ('available', 'running')"
	return jobQueue{start: start, run: run, unfinished: unfinished}, err
}

var jobUnits = []string{"done/s", "cpu-µs/done", "go-µs/done", "kB/done", "allocs/done", "goroutines/done"}

// runJobs returns a workload with a backlog, and with further jobs that the clients start singly while
// the workers run. It is timed until the database shows every job as finished.
func runJobs(open openQueue, workers, backlog, singly int) workload {
	return func(t *trial) ([]float64, error) {
		var ran atomic.Int64
		queue, err := open(t, workers, func() { ran.Add(1) })
		if err != nil {
			return nil, err
		}
		for left := backlog; left > 0; left -= 5000 {
			if err := queue.start(min(left, 5000)); err != nil {
				return nil, err
			}
		}
		if backlog > 0 {
			if err := t.exec("ANALYZE"); err != nil {
				return nil, err
			}
		}

		total := int64(backlog + singly)
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		used, goroutines := cpuTime(os.Getpid()), goroutinesCreated()

		values, err := t.timed(func() (int64, error) {
			t.background(queue.run)
			if err := queue.startSingly(singly); err != nil {
				return 0, err
			}
			for ran.Load() < total {
				if err := t.sleep(5 * time.Millisecond); err != nil {
					return 0, err
				}
			}
			return total, t.await(queue.unfinished, 0)
		})
		if err != nil {
			return nil, err
		}
		if ran.Load() != total {
			return nil, fmt.Errorf("%d jobs ran %d times", total, ran.Load())
		}

		used = cpuTime(os.Getpid()) - used
		runtime.ReadMemStats(&after)
		kilobytes := float64(after.TotalAlloc-before.TotalAlloc) / 1000
		allocations := float64(after.Mallocs - before.Mallocs)
		for _, sum := range []float64{float64(used.Microseconds()), kilobytes, allocations, goroutinesCreated() - goroutines} {
			values = append(values, sum/float64(total))
		}
		return values, nil
	}
}

func goroutinesCreated() float64 {
	samples := []metrics.Sample{{Name: "/sched/goroutines-created:goroutines"}}
	metrics.Read(samples)
	return float64(samples[0].Value.Uint64())
}

func (q jobQueue) startSingly(jobs int) error {
	var group errgroup.Group
	var started atomic.Int64
	for range clients {
		group.Go(func() error {
			for started.Add(1) <= int64(jobs) {
				if err := q.start(1); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// compareJobs measures River and then retryproof, with each number of workers.
func compareJobs(b *testing.B, units []string, workers []int, load func(openQueue, int) workload) {
	for _, n := range workers {
		name := fmt.Sprint(n)
		if n == 0 {
			name = "defaults"
		}
		b.Run(name, func(b *testing.B) {
			compare(b, units, entry{"river", load(riverJobs, n)}, entry{"retryproof", load(retryproofJobs, n)})
		})
	}
}

// BenchmarkPlainDrain finishes a backlog.
func BenchmarkPlainDrain(b *testing.B) {
	compareJobs(b, jobUnits, []int{100, 2000, 0}, func(open openQueue, workers int) workload {
		return runJobs(open, workers, *plainJobs, 0)
	})
}

// BenchmarkPlainStart starts each job in its own transaction, while the workers run.
func BenchmarkPlainStart(b *testing.B) {
	compareJobs(b, jobUnits, []int{100, 0}, func(open openQueue, workers int) workload {
		return runJobs(open, workers, 0, *plainJobs/2)
	})
}

// BenchmarkRequests measures Once and Do, for a comparison of two commits.
func BenchmarkRequests(b *testing.B) {
	b.Run("Once", func(b *testing.B) { measure(b, requests(retryproofOnce), throughputUnits...) })
	b.Run("Do", func(b *testing.B) { measure(b, requests(retryproofCall), throughputUnits...) })
}

// BenchmarkInputs measures a job and a Do with a small and a larger input. The small one hides the cost
// of encoding and decoding.
func BenchmarkInputs(b *testing.B) {
	b.Run("65B", func(b *testing.B) { measureInput(b, chargeOf(0)) })
	b.Run("1kB", func(b *testing.B) { measureInput(b, slices.Repeat([]charge{chargeOf(0)}, 16)) })
}

func measureInput[In any](b *testing.B, in In) {
	jobs := func(t *trial, workers int, work func()) (jobQueue, error) { return jobsWithInput(t, workers, work, in) }
	calls := func(t *trial, _ int, work func()) (jobQueue, error) { return callsWithInput(t, work, in) }

	b.Run("job", func(b *testing.B) { measure(b, runJobs(jobs, 0, *plainJobs, 0), jobUnits...) })
	b.Run("Do", func(b *testing.B) { measure(b, runJobs(calls, 0, 0, *plainJobs/2), jobUnits...) })
}
