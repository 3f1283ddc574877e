package main

import (
	"context"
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
	})
}
