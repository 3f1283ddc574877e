package payments

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/patterns/backfill"
	"github.com/retryproof/retryproof/payments/ledger"
)

// backfills returns the service's data migrations. Append to the list, and never renumber it.
func (s *System) backfills() backfill.Runner {
	return backfill.Runner{
		DB:      s.deps.DB,
		Service: serviceName,
		Clock:   s.deps.Clock,
		List: []backfill.Migration{
			{Version: 1, Name: "totals of earlier postings", Step: s.backfillTotals},
		},
	}
}

// Backfills returns the progress of the service's data migrations, which [System.Run] applies.
func (r Reader) Backfills(ctx context.Context) ([]backfill.Progress, error) {
	idle := &System{deps: Deps{DB: r.db}} // reading the progress runs no step
	return idle.backfills().Status(ctx)
}

// backfillTotals is one step of the data migration that computes daily totals for postings written
// before the service kept totals. It finds the first day with postings on or after cursor, a UTC
// date, and schedules that day's totals to be computed from the ledger. It returns the next date,
// or "" when it is done.
func (s *System) backfillTotals(ctx context.Context, cursor string) (string, error) {
	from := time.Unix(0, 0)
	if day, err := time.Parse(time.DateOnly, cursor); err == nil {
		from = day
	}

	first, err := ledger.FirstMerchantPosting(ctx, s.deps.DB, from)
	if err != nil || first.IsZero() {
		return "", err
	}

	day := first.Truncate(dayLength)
	next := day.Add(dayLength)
	return next.Format(time.DateOnly), s.markStale(ctx, day, next)
}
