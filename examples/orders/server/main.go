// Command server runs the example order service. It reads these environment variables:
//
//	DATABASE_URL    PostgreSQL; defaults to the PG* variables
//	NATS_URL        NATS with JetStream; defaults to nats://127.0.0.1:4222
//	STREAM          the stream and subject of its events; defaults to orders
//	CARDS_URL       the card processor; defaults to http://127.0.0.1:9090
//	LISTEN          defaults to 127.0.0.1:8080
//	WEBHOOK_SECRET  "whsec_" followed by base64; required
//	DEMO_PASSWORD   the password of every account; required
//
// To place an order:
//
//	curl -i -u "ann:$DEMO_PASSWORD" -H 'Idempotency-Key: k1' \
//		--json '{"item":"tea","amount":300}' http://127.0.0.1:8080/orders
package main

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/examples/orders"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/store/postgres"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	if os.Getenv("DEMO_PASSWORD") == "" || os.Getenv("WEBHOOK_SECRET") == "" {
		return errors.New("DEMO_PASSWORD and WEBHOOK_SECRET are required")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	defer pool.Close()
	if _, err := pool.Exec(ctx, orders.Schema); err != nil {
		return err
	}

	db, err := postgres.New(ctx, pool, postgres.Config{Migrate: true})
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	url, stream := env("NATS_URL", "nats://127.0.0.1:4222"), env("STREAM", "orders")
	queue, err := nats.Dial(ctx, url, nats.Config{Stream: stream, Subject: stream})
	if err != nil {
		return err
	}
	defer func() { _ = queue.Close() }()

	client, err := retryproof.New(db, retryproof.Config{Service: "orders", Queue: queue})
	if err != nil {
		return err
	}

	service, err := orders.New(client, orders.Config{
		Authenticate:  demoLogin(os.Getenv("DEMO_PASSWORD")),
		Cards:         orders.Cards{URL: env("CARDS_URL", "http://127.0.0.1:9090")},
		WebhookSecret: os.Getenv("WEBHOOK_SECRET"),
	})
	if err != nil {
		return err
	}
	return serve(ctx, client, service.Handler())
}

// serve runs the HTTP server and the background work until ctx is canceled, and then drains both.
func serve(ctx context.Context, client *retryproof.Client[pgx.Tx], handler http.Handler) error {
	server := &http.Server{Addr: env("LISTEN", "127.0.0.1:8080"), Handler: handler, ReadTimeout: 30 * time.Second}

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return client.Run(ctx) })
	group.Go(func() error {
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	group.Go(func() error {
		<-ctx.Done()
		drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
		defer cancel()
		return server.Shutdown(drain)
	})
	return group.Wait()
}

// demoLogin accepts the two demo accounts with one shared password. Replace it with your authentication.
func demoLogin(password string) func(*http.Request) (string, error) {
	return func(r *http.Request) (string, error) {
		name, given, _ := r.BasicAuth()
		known := name == "ann" || name == "bob"
		if !known || subtle.ConstantTimeCompare([]byte(given), []byte(password)) != 1 {
			return "", errors.New("wrong name or password")
		}
		return name, nil
	}
}

func env(name, fallback string) string { return cmp.Or(os.Getenv(name), fallback) }
