package main

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/migrate"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/store"
)

type migrateCommand struct{ migrate.Flags }

// Run manages the tables of the library and the payment service.
func (c *migrateCommand) Run(ctx context.Context, out cli.Output) error {
	return c.Apply(ctx, out, migrate.Schema{
		Tables:     app.Tables(),
		Initialize: func(db store.DB) error { return repair.Initialize(ctx, db, time.Now()) },
		Status:     func(db store.DB) error { return printBackfills(ctx, db, out) },
	})
}

// printBackfills prints whether each data migration of the payment service is applied or pending.
// "retryproof-payments serve" applies them in the background.
func printBackfills(ctx context.Context, db store.DB, out cli.Output) error {
	backfills, err := app.Backfills(ctx, db)
	for _, b := range backfills {
		status := "applied"
		if b.Passes == 0 {
			status = "pending"
		}
		fmt.Fprintf(out.Stdout, "%s  backfill %d (%s)\n", status, b.Version, b.Name)
	}
	return err
}
