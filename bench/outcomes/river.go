package main

import (
	"context"
	"log/slog"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

type riverLibrary struct{ care }

type callArgs struct {
	Number int `json:"number"`
}

// Kind implements river.JobArgs.
func (callArgs) Kind() string { return "call" }

const (
	riverRetryPause  = 5 * time.Second
	riverRescueAfter = 3 * callTimeout // long enough not to rescue a job that waits for the database
)

func (l riverLibrary) pause() time.Duration { return max(l.lag, riverRetryPause) }

func (l riverLibrary) settings() string {
	rescue := ", rescue after " + formatDuration(riverRescueAfter)
	if l.neverRepeat {
		return "one attempt" + rescue
	}
	return "retry after " + formatDuration(l.pause()) + rescue
}

type riverWorker struct {
	river.WorkerDefaults[callArgs]
	api   providerClient
	pool  *pgxpool.Pool
	pause time.Duration
}

// Work implements river.Worker.
func (w *riverWorker) Work(ctx context.Context, job *river.Job[callArgs]) error {
	err := w.api.callUnlessFound(ctx, strconv.FormatInt(job.ID, 10), job.Args.Number)
	if neverSent(err) {
		return river.JobSnooze(riverRetryPause) // uses up no attempt
	}
	if err != nil {
		return err
	}

	// Mark the job complete now. River would do that later, in a batch, so a kill would also repeat
	// the jobs that had just finished. If this write fails, Work still returns nil. River then
	// completes the job itself, and retries only that write, not the call.
	_ = pgx.BeginFunc(ctx, w.pool, func(tx pgx.Tx) error {
		_, err := river.JobCompleteTx[*riverpgxv5.Driver](ctx, tx, job)
		return err
	})
	return nil
}

// NextRetry replaces the default backoff, which can outlast the run. River also uses it for a job
// that it rescues after a crash.
func (w *riverWorker) NextRetry(*river.Job[callArgs]) time.Time { return time.Now().Add(w.pause) }

// enqueue creates River's tables and inserts one job per call. It returns the function that lists
// the calls that have not completed.
func (l riverLibrary) enqueue(ctx context.Context, pool *pgxpool.Pool, calls int) (listFunc, error) {
	driver := riverpgxv5.New(pool)
	migrator, err := rivermigrate.New(driver, nil)
	if err != nil {
		return nil, err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return nil, err
	}

	config := &river.Config{MaxAttempts: maxAttempts}
	if l.neverRepeat {
		config.MaxAttempts = 1
	}
	client, err := river.NewClient(driver, config)
	if err != nil {
		return nil, err
	}

	jobs := make([]river.InsertManyParams, calls)
	for number := range jobs {
		jobs[number].Args = callArgs{number}
	}
	if _, err := client.InsertMany(ctx, jobs); err != nil {
		return nil, err
	}

	const open = "SELECT (args->>'number')::int, finalized_at IS NULL FROM river_job WHERE state <> 'completed'"
	return listByQuery(pool, open), nil
}

// work runs River's jobs until the process is killed.
func (l riverLibrary) work(ctx context.Context, pool *pgxpool.Pool, api providerClient, _ string) error {
	workers := river.NewWorkers()
	river.AddWorker(workers, &riverWorker{api: api, pool: pool, pause: l.pause()})
	client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{
		Queues:               map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: concurrency}},
		JobTimeout:           callTimeout,
		RescueStuckJobsAfter: riverRescueAfter,
		Workers:              workers,
		Logger:               slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	if err := client.Start(ctx); err != nil {
		return err
	}
	<-client.Stopped()
	return nil
}
