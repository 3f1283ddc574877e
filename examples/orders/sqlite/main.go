// Command sqlite is a service that keeps its orders in an SQLite file.
package main

import (
	"context"
	"database/sql"
	_ "embed" // the tables
	"errors"
	"net/http"

	"github.com/retryproof/retryproof/examples/orders"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

//go:embed schema.sql
var schema string

func main() {
	ctx := orders.Context()
	db, err := sqlite.Open(ctx, sqlite.Config{Path: orders.Setting("DATABASE_URL", "orders.db"), Tables: idempotency.Tables(), Migrate: true})
	orders.Must(err)
	orders.Must(db.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, schema)
		return err
	}))
	keys, err := idempotency.New(db, idempotency.Config{Caller: orders.Caller})
	orders.Must(err)
	go keys.Run(ctx, orders.Queue(ctx))

	mux := http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(func(w http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
		order, err := orders.Read(r)
		if err == nil {
			err = place(r.Context(), tx, &order)
		}
		if err == nil {
			err = keys.Publish(r.Context(), tx, orders.Placed(order))
		}
		return orders.Answer(w, order, err)
	}))
	orders.Serve(ctx, mux)
}

// place is what the service did before: rows of its own, in a transaction.
func place(ctx context.Context, tx *sql.Tx, o *orders.Order) error {
	var left int64
	err := tx.QueryRowContext(ctx, "UPDATE accounts SET balance = balance - $2 WHERE name = $1 AND balance >= $2 RETURNING balance", o.Account, o.Amount).Scan(&left)
	if errors.Is(err, sql.ErrNoRows) {
		return orders.ErrNoMoney
	}
	if err != nil {
		return err
	}
	err = tx.QueryRowContext(ctx, "INSERT INTO orders (account, item, amount) VALUES ($1, $2, $3) RETURNING id", o.Account, o.Item, o.Amount).Scan(&o.ID)
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, "INSERT INTO outbox (order_id) VALUES ($1)", o.ID)
	return err
}
