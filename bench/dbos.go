package main

import (
	"context"
	"log/slog"
	"time"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
)

// dbosWorkflow runs one workflow per request, with the idempotency key as its ID.
func dbosWorkflow(withCall bool) func(*trial) (requestFunc, error) {
	return func(t *trial) (requestFunc, error) {
		app, err := dbos.NewContext(t.ctx, dbos.Config{AppName: "bench", SystemDBPool: t.pool, Logger: slog.Default()})
		if err != nil {
			return nil, err
		}
		t.cleanup(func() { _ = dbos.Shutdown(app, 10*time.Second) })

		source, err := dbos.NewDataSource(app, t.pool)
		if err != nil {
			return nil, err
		}

		workflow := func(ctx dbos.Context, id int64) (int64, error) {
			if withCall {
				if _, err := dbos.RunAsStep(ctx, func(context.Context) (int64, error) { return id, nil }); err != nil {
					return 0, err
				}
			}
			return dbos.RunAsTransaction(ctx, source, func(ctx context.Context, tx dbos.Tx) (int64, error) {
				_, err := tx.Exec(ctx, insertApplied, id, "")
				return id, err
			})
		}
		dbos.RegisterWorkflow(app, workflow)

		return func(key string, id int64) error {
			handle, err := dbos.RunWorkflow(app, workflow, id, dbos.WithWorkflowID(key))
			if err == nil {
				_, err = handle.GetResult()
			}
			return err
		}, dbos.Launch(app)
	}
}
