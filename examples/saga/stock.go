package main

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
)

// The statements in this file run on both SQLite and PostgreSQL.
const schema = `
CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, cents BIGINT NOT NULL, units BIGINT NOT NULL);
CREATE TABLE IF NOT EXISTS reorders (day TEXT NOT NULL, item TEXT NOT NULL, units BIGINT NOT NULL);
INSERT INTO stock VALUES ('tea', 1200, 1000), ('teapot', 4500, 0) ON CONFLICT DO NOTHING`

// reserve takes one unit of the item out of stock. It returns a Failure if none is left at the
// order's price.
func reserve(ctx context.Context, tx *sql.Tx, order *Order) error {
	const take = "UPDATE stock SET units = units - 1 WHERE item = $1 AND cents = $2 AND units > 0 RETURNING units"
	err := tx.QueryRowContext(ctx, take, order.Item, order.Cents).Scan(new(int64))
	if errors.Is(err, sql.ErrNoRows) {
		return &retryproof.Failure{Code: "sold_out", Message: "the item is not in stock at that price"}
	}
	return err
}

func release(ctx context.Context, tx *sql.Tx, order *Order) error {
	_, err := tx.ExecContext(ctx, "UPDATE stock SET units = units + 1 WHERE item = $1", order.Item)
	return err
}

// reorder writes the day's list of items that are running low.
func reorder(ctx context.Context, tx *sql.Tx, due time.Time) error {
	const list = "INSERT INTO reorders SELECT $1, item, 100 - units FROM stock WHERE units < 100"
	_, err := tx.ExecContext(ctx, list, due.Format(time.DateOnly))
	return err
}
