package main

import (
	"context"
	"log/slog"
	"time"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
)

// dbosWorkflow runs one workflow per request, with the idempotency key as its ID. The workflow
// inserts one row. If withCall is set, it first calls the provider in a separate step.
func dbosWorkflow(withCall bool) setUpFunc {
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

		workflow := func(ctx dbos.Context, in charge) (int64, error) {
			if withCall {
				call := func(ctx context.Context) (int64, error) { return callProvider(ctx, "", in) }
				if _, err := dbos.RunAsStep(ctx, call); err != nil {
					return 0, err
				}
			}
			return dbos.RunAsTransaction(ctx, source, func(ctx context.Context, tx dbos.Tx) (int64, error) {
				_, err := tx.Exec(ctx, insertApplied, in.ID, "")
				return in.ID, err
			})
		}
		dbos.RegisterWorkflow(app, workflow)

		return func(key string, id int64) error {
			handle, err := dbos.RunWorkflow(app, workflow, chargeOf(id), dbos.WithWorkflowID(key))
			if err == nil {
				_, err = handle.GetResult()
			}
			return err
		}, dbos.Launch(app)
	}
}
