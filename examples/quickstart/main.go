// Command quickstart serves an order endpoint that is safe to retry. Send this twice:
//
//	curl -i -H 'Idempotency-Key: k1' -d item=tea http://127.0.0.1:8090/orders
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store/sqlite"
)

func main() {
	ctx := context.Background()
	client, err := open(ctx, "shop.db")
	if err != nil {
		log.Fatal(err)
	}

	go func() { log.Fatal(client.Run(ctx)) }() // background work, such as deleting expired keys

	log.Print("listening on http://127.0.0.1:8090")
	log.Fatal(http.ListenAndServe("127.0.0.1:8090", routes(client)))
}

func open(ctx context.Context, path string) (*retryproof.Client[*sql.Tx], error) {
	db, err := sqlite.Open(ctx, sqlite.Config{Path: path, Migrate: true})
	if err != nil {
		return nil, err
	}

	const schema = "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, item TEXT)"
	if _, err := db.Pool().ExecContext(ctx, schema); err != nil {
		return nil, err
	}
	return retryproof.New(db, retryproof.Config{Service: "shop"})
}

func routes(client *retryproof.Client[*sql.Tx]) http.Handler {
	// The row, the outbox event and the stored response commit in one transaction.
	createOrder := func(w http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
		var id int64
		const insert = "INSERT INTO orders (item) VALUES (?) RETURNING id"
		if err := tx.QueryRowContext(r.Context(), insert, r.FormValue("item")).Scan(&id); err != nil {
			return err // rolls back; the client may retry with the same key
		}

		w.WriteHeader(http.StatusCreated) // sent only after the commit
		fmt.Fprintln(w, "order", id)

		event := retryproof.Event{Type: "order.placed", Body: fmt.Append(nil, id)}
		return client.Publish(r.Context(), tx, event)
	}

	keys := idempotency.New(client, idempotency.Config{Caller: userID})
	mux := http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(createOrder))
	return mux
}

// userID scopes keys to a user. This demo has only one: return your authenticated user's ID instead.
func userID(*http.Request) (string, error) { return "ann", nil }
