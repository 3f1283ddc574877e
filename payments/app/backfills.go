package app

import (
	"context"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/backfill"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/totals"
	"github.com/retryproof/retryproof/store"
)

// backfills returns the service's data migrations. Append to the list, and never renumber it.
func backfills(db store.DB, clock clock.Clock) backfill.Runner {
	return backfill.Runner{
		DB:      db,
		Service: payments.ServiceName,
		Clock:   clock,
		List: []backfill.Migration{
			{Version: 1, Name: "totals of earlier postings", Step: totals.Backfill(db, clock)},
		},
	}
}

// Backfills returns the progress of the service's data migrations, which [App.Run] applies.
func Backfills(ctx context.Context, db store.DB) ([]backfill.Progress, error) {
	return backfills(db, clock.System()).Status(ctx)
}
