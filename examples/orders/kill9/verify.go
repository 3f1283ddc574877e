package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/examples/orders/internal/testbed"
)

const openingBalance = 1_000_000_000 // cents

// totals is the result of totalsQuery.
type totals struct {
	Orders, Keys                int64
	Shipments, ShippedOrders    int64
	DebitedCents, CreditedCents int64
	DuplicateInvoices           int64
	UnresolvedTopUps            int64
}

const totalsQuery = `SELECT
	(SELECT count(*) FROM orders),
	(SELECT count(DISTINCT item) FROM orders),
	(SELECT count(*) FROM shipments),
	(SELECT count(DISTINCT order_id) FROM shipments),
	(SELECT $1 - balance FROM accounts WHERE name = 'ann'),
	(SELECT balance - $1 FROM accounts WHERE name = 'bob'),
	(SELECT count(*) - count(DISTINCT (account, day)) FROM invoices),
	(SELECT count(*) FROM retryproof.operations WHERE state IN ('PENDING', 'UNKNOWN'))`

// verify waits until the database matches what the clients and the processor saw. It must match
// three times in a row, so that a duplicate still in flight is noticed.
func verify(ctx context.Context, pool *pgxpool.Pool, l *load, processor *testbed.Processor) error {
	n := l.orders.Load()
	if n == 0 || processor.Charged() == 0 {
		return errors.New("the run made no order or no top-up; increase -uptime")
	}
	want := totals{Orders: n, Keys: n, Shipments: n, ShippedOrders: n, DebitedCents: l.cents.Load()}

	deadline := time.Now().Add(5 * time.Minute)
	for matches := 0; matches < 3; time.Sleep(time.Second) {
		rows, _ := pool.Query(ctx, totalsQuery, openingBalance) // CollectOneRow reports the error
		got, err := pgx.CollectOneRow(rows, pgx.RowToStructByPos[totals])
		want.CreditedCents = processor.Charged()

		switch {
		case err != nil:
			return err
		case got == want:
			matches++
		case time.Now().After(deadline):
			return fmt.Errorf("totals differ:\n got %+v\nwant %+v", got, want)
		default:
			matches = 0
		}
	}

	fmt.Printf("exact: %+v\n", want)
	return nil
}
