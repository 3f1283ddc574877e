// Command quickstart takes each order once, however often its request is sent.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

func main() {
	ctx := context.Background()
	keys, err := open(ctx, "shop.db")
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /orders", orders(keys))
	go func() { log.Fatal(http.ListenAndServe("127.0.0.1:8090", nil)) }()
	keys.Run(ctx, nil) // forgets old answers and sends events, once you give it a queue
}

func open(ctx context.Context, path string) (*idempotency.Keys[*sql.Tx], error) {
	db, err := sqlite.Open(ctx, sqlite.Config{Path: path, Tables: idempotency.Tables(), Migrate: true})
	if err != nil {
		return nil, err
	}
	err = db.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, item TEXT)")
		return err
	})
	if err != nil {
		return nil, err
	}
	caller := func(*http.Request) (string, error) { return "ann", nil } // whoever is signed in: keys are per caller
	return idempotency.New(db, idempotency.Config{Caller: caller})
}

func orders(keys *idempotency.Keys[*sql.Tx]) http.Handler {
	return keys.Tx(func(w http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
		row, err := tx.ExecContext(r.Context(), "INSERT INTO orders (item) VALUES (?)", r.FormValue("item"))
		if err != nil {
			return err // all is rolled back, and the same key may try again
		}
		id, _ := row.LastInsertId()
		w.WriteHeader(http.StatusCreated)
		fmt.Fprintln(w, "order", id)
		return keys.Publish(r.Context(), tx, retryproof.Event{Body: fmt.Appendf(nil, "order %d", id)})
	})
}
