// Command tutorial is the service that the tutorial builds. It reads DATABASE_URL, PROVIDER_URL and
// CONSOLE_PASSWORD. See https://github.com/retryproof/retryproof/blob/main/docs/tutorial.md.
package main

import (
	"context"
	"crypto/subtle"
	"database/sql"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/store/postgres"
)

func main() {
	handle, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err == nil {
		err = run(handle)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func run(handle *sql.DB) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	db, err := postgres.NewSQL(ctx, handle, postgres.Config{Migrate: true})
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	client, err := retryproof.New(db, retryproof.Config{Service: "shop"})
	if err != nil {
		return err
	}

	mux, err := routes(client, provider(os.Getenv("PROVIDER_URL")))
	if err != nil {
		return err
	}

	console, err := admin.New(client).Handler(admin.Config{Authorize: operator, Challenge: `Basic realm="shop"`})
	if err != nil {
		return err
	}
	mux.Handle("/admin/", console)

	server := &http.Server{Addr: "127.0.0.1:8090", Handler: mux, ReadTimeout: 30 * time.Second}
	go func() {
		log.Print(server.ListenAndServe())
		stop()
	}()

	// After SIGTERM, the requests end first, so that Run can still store their results.
	running, stopRunning := context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() {
		defer stopRunning()
		drain, cancel := context.WithTimeout(context.Background(), 15*time.Second)
		defer cancel()
		_ = server.Shutdown(drain)
	})
	return client.Run(running)
}

// operator stands for your staff's login. It returns the name for the audit log.
func operator(r *http.Request) (string, error) {
	name, given, _ := r.BasicAuth()
	if given == "" || subtle.ConstantTimeCompare([]byte(given), []byte(os.Getenv("CONSOLE_PASSWORD"))) != 1 {
		return "", errors.New("wrong password")
	}
	return name, nil
}
