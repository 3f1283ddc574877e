//go:build integration

package main

import (
	"context"
	"database/sql"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof/examples/storefront/fakestripe"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

// SQLite runs one transaction at a time, so it cannot show that the order's lock is missing.
func TestLock_LetsOnlyOneOfTwoConcurrentPaymentsPay(t *testing.T) {
	t.Parallel()
	pool, err := sql.Open("pgx", testservice.FreshPostgres(t))
	must(t, err)
	t.Cleanup(func() { _ = pool.Close() })
	db, err := postgres.NewSQL(t.Context(), pool, postgres.Config{Migrate: true})
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })

	f := newFixtureOn(t, db)
	id := f.placeOrder()
	first, second := f.link(id), f.laterLink(id)
	f.pay(first, fakestripe.Card)
	f.pay(second, fakestripe.Card)
	p, err := f.shop.retrieve(t.Context(), first)
	must(t, err)

	// The second payment is settled after the first has paid the order, but before that has committed.
	settled := make(chan error, 1)
	must(t, f.shop.withOrder(t.Context(), id, func(ctx context.Context, tx *sql.Tx, o order) error {
		if err := f.shop.record(ctx, tx, o, p); err != nil {
			return err
		}
		go func() { settled <- f.shop.settlePayment(t.Context(), o, second) }()

		_, err := tx.ExecContext(ctx, `DO $$ BEGIN
			WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) LOOP
				PERFORM pg_sleep(0.01);
			END LOOP;
		END $$`)
		return err
	}))
	must(t, <-settled)

	f.Drain()
	f.wantState(id, "paid")
	if got, want := f.stripeBooks(), (books{charges: 2, refunds: 1}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
