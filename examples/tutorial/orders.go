package main

import (
	"context"
	"database/sql"
	"net/http"
	"net/url"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

const ordersSchema = "CREATE TABLE IF NOT EXISTS orders (item text)"

// addOrders is added to main.go in part 2 of the tutorial.
func addOrders(mux *http.ServeMux, client *retryproof.Client[*sql.Tx], p provider) error {
	keys := idempotency.New(client, idempotency.Config{Caller: userID})

	mux.Handle("POST /orders", keys.Tx(func(w http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
		item := r.FormValue("item")
		if _, err := tx.ExecContext(r.Context(), "INSERT INTO orders (item) VALUES ($1)", item); err != nil {
			return err // rolls back, and the client may retry
		}

		w.WriteHeader(http.StatusCreated) // sent after the commit
		return client.Publish(r.Context(), tx, retryproof.Event{Type: "order.placed", Body: []byte(item)})
	}))

	email, err := retryproof.DefineJob(client, "email", p.mail)
	if err != nil {
		return err
	}

	return client.Subscribe("confirmations", func(ctx context.Context, tx *sql.Tx, m retryproof.Message) error {
		_, err := email.Start(ctx, tx, "You ordered "+string(m.Body))
		return err
	}, retryproof.SubscriptionConfig{Types: []string{"order.placed"}})
}

func (p provider) mail(ctx context.Context, text string) error {
	_, err := p.post(ctx, "/mail", url.Values{"text": {text}})
	return err
}
