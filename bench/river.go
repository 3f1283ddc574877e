package main

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

// Kind implements river.JobArgs: it returns the name of the job type.
func (event) Kind() string { return "insert" }

func riverPipeline(t *trial, _ broker) (publishFunc, error) {
	driver := riverpgxv5.New(t.pool)
	migrator, err := rivermigrate.New(driver, nil)
	if err != nil {
		return nil, err
	}
	if _, err := migrator.Migrate(t.ctx, rivermigrate.DirectionUp, nil); err != nil {
		return nil, err
	}

	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(_ context.Context, job *river.Job[event]) error {
		return t.exec(insertApplied, job.Args.ID, job.Args.Group)
	}))
	client, err := river.NewClient(driver, &river.Config{
		Queues:        map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 100}},
		FetchCooldown: 5 * time.Millisecond, // the default of 100 ms limits 100 workers to 1,000 jobs/s
		Workers:       workers,
		Logger:        slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, err
	}
	if err := client.Start(t.ctx); err != nil {
		return nil, err
	}
	t.cleanup(func() { <-client.Stopped() })

	return func(events ...event) error {
		jobs := make([]river.InsertManyParams, len(events))
		for i, e := range events {
			jobs[i].Args = e
		}
		return pgx.BeginFunc(t.ctx, t.pool, func(tx pgx.Tx) error {
			_, err := client.InsertManyTx(t.ctx, tx, jobs)
			return err
		})
	}, nil
}
