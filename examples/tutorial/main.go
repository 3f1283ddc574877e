// Command shop takes payments that are safe to retry. The tutorial builds it; see
// https://github.com/retryproof/retryproof/blob/main/docs/tutorial.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

const schema = "CREATE TABLE IF NOT EXISTS payments (charge text, buyer text, cents bigint)"

func main() {
	if err := run("http://127.0.0.1:8091"); err != nil {
		log.Fatal(err)
	}
}

func run(p provider) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	features := []store.Feature{store.FeatureOperations}
	db, err := sqlite.Open(ctx, sqlite.Config{Path: "shop.db", Features: features, Migrate: true})
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	if _, err := db.Pool().ExecContext(ctx, schema); err != nil {
		return err
	}

	client, err := retryproof.New(db, retryproof.Config{Service: "shop"})
	if err != nil {
		return err
	}

	mux := http.NewServeMux()
	if err := addPayments(mux, client, p); err != nil {
		return err
	}

	listener, err := net.Listen("tcp", "127.0.0.1:8090")
	if err != nil {
		return err
	}
	fmt.Println("shop: listening on", listener.Addr())

	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go func() {
		defer stop()
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Print(err)
		}
	}()

	// After SIGTERM, the requests end first, so that Run can still store their results.
	running, stopRunning := context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() {
		defer stopRunning()
		drain, cancel := context.WithTimeout(context.Background(), 15*time.Second)
		defer cancel()
		_ = server.Shutdown(drain)
	})
	return client.Run(running) // finishes what a crash has interrupted
}
