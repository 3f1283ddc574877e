//go:build integration

package main

import (
	"context"
	"database/sql"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

func init() { testDatabases["postgres"] = testservice.FreshPostgres }

// awaitWaiter returns once another transaction waits for a lock of this one.
const awaitWaiter = `DO $$ BEGIN
	WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) LOOP
		PERFORM pg_sleep(0.01);
	END LOOP;
END $$`

// whileBlocked runs first in a transaction, and commits that once second is waiting for its locks.
// SQLite runs one transaction at a time, so it cannot show that a lock is missing.
func (f *fixture) whileBlocked(first func(context.Context, *sql.Tx) error, second func(context.Context) error) {
	f.t.Helper()
	done := make(chan error, 1)
	must(f.t, f.Client.Transact(f.t.Context(), func(ctx context.Context, tx *sql.Tx) error {
		if err := first(ctx, tx); err != nil {
			return err
		}
		go func() { done <- second(f.t.Context()) }()

		_, err := tx.ExecContext(ctx, awaitWaiter)
		return err
	}))
	must(f.t, <-done)
}

func TestClose_BillsABatchThatHasLockedTheCustomer(t *testing.T) {
	t.Parallel()
	f := newFixture(t, testservice.FreshPostgres(t))
	batch := []record{used("acme", "1", 1, f.Now())}

	f.whileBlocked(
		func(ctx context.Context, tx *sql.Tx) error { return f.service.store(ctx, tx, batch) },
		func(ctx context.Context) error {
			return f.service.closeMonth(ctx, period{"acme", utc("2026-10-01 00:00")})
		},
	)
	f.want(selectInvoices, sums{"acme 2026-10": 2})
}

func TestClose_MovesAWaitingBatchToTheNextInvoice(t *testing.T) {
	t.Parallel()
	f := newFixture(t, testservice.FreshPostgres(t))

	f.whileBlocked(
		func(ctx context.Context, _ *sql.Tx) error { // closeMonth joins the transaction
			return f.service.closeMonth(ctx, period{"acme", utc("2026-10-01 00:00")})
		},
		func(context.Context) error {
			f.send(used("acme", "1", 1, f.Now()))
			return nil
		},
	)
	f.want(`SELECT invoice, cents FROM daily_totals`, sums{"2026-11": 2})
	f.reconcile(f.cards)
}

// Transact would hide a deadlock by retrying it, so this test checks the order of the locks.
func TestUsage_LocksCustomersInOrder(t *testing.T) {
	t.Parallel()
	f := newFixture(t, testservice.FreshPostgres(t))
	f.exec(`UPDATE customers SET paid = 0 WHERE id = 'acme'`) // moves the row to the table's end

	tx, err := f.db.BeginTx(t.Context(), nil)
	must(t, err)
	defer func() { _ = tx.Rollback() }()
	_, err = tx.ExecContext(t.Context(), `SELECT FROM customers WHERE id = 'acme' FOR UPDATE`)
	must(t, err)

	done := make(chan struct{})
	go func() {
		defer close(done)
		f.send(used("poor", "1", 1, f.Now()), used("bolt", "1", 1, f.Now()), used("acme", "1", 1, f.Now()))
	}()
	_, err = tx.ExecContext(t.Context(), awaitWaiter+`; SELECT FROM customers FOR UPDATE NOWAIT`)
	if err != nil {
		t.Errorf("a batch that waits for acme has locked a later customer: %v", err)
	}
	must(t, tx.Rollback())
	<-done
}
