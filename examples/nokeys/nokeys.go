// Package nokeys has a handler that is safe to retry without this library, and one that only looks safe.
// See https://github.com/retryproof/retryproof/blob/main/docs/do-you-need-this.md.
package nokeys

import (
	"context"
	"database/sql"
	"net/http"
)

// Schema creates the tables. A worker, which is not shown, sends a message for each row of emails.
const Schema = `
	CREATE TABLE addresses (name text PRIMARY KEY, city text NOT NULL);
	CREATE TABLE emails (id integer PRIMARY KEY, name text, subject text)`

// A Save stores the city in which a user lives.
type Save func(ctx context.Context, tx *sql.Tx, name, city string) error

// SaveUnsafely sends another email for each retry.
func SaveUnsafely(ctx context.Context, tx *sql.Tx, name, city string) error {
	const upsert = `INSERT INTO addresses VALUES ($1, $2)
		ON CONFLICT (name) DO UPDATE SET city = excluded.city`
	if _, err := tx.ExecContext(ctx, upsert, name, city); err != nil {
		return err
	}
	return notify(ctx, tx, name) // queues the email "Your address has changed"
}

// SaveSafely sends an email only if the address has changed.
func SaveSafely(ctx context.Context, tx *sql.Tx, name, city string) error {
	const upsert = `INSERT INTO addresses VALUES ($1, $2)
		ON CONFLICT (name) DO UPDATE SET city = excluded.city WHERE addresses.city <> excluded.city`
	result, err := tx.ExecContext(ctx, upsert, name, city)
	if err != nil {
		return err
	}

	changed, err := result.RowsAffected()
	if err != nil {
		return err
	}
	if changed == 0 {
		return nil // a retry
	}
	return notify(ctx, tx, name)
}

func notify(ctx context.Context, tx *sql.Tx, name string) error {
	_, err := tx.ExecContext(ctx, "INSERT INTO emails (name, subject) VALUES ($1, 'Your address has changed')", name)
	return err
}

// Handler serves PUT /addresses/{name}, and runs save in a transaction.
func Handler(db *sql.DB, save Save) http.Handler {
	put := func(r *http.Request) error {
		tx, err := db.BeginTx(r.Context(), nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()

		if err := save(r.Context(), tx, r.PathValue("name"), r.FormValue("city")); err != nil {
			return err
		}
		return tx.Commit()
	}

	mux := http.NewServeMux()
	mux.HandleFunc("PUT /addresses/{name}", func(w http.ResponseWriter, r *http.Request) {
		if err := put(r); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	return mux
}
