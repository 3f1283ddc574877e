// Command saga is a shop whose checkout is a saga: reserve the stock, charge the card and ship,
// or else undo. Begin reading at checkout.go; the guide is
// https://github.com/retryproof/retryproof/blob/main/docs/library/sagas.md.
//
// Without flags, it runs on a temporary SQLite database and emulates its providers:
//
//	go run ./examples/saga
//	curl -i http://127.0.0.1:8091/checkouts -H 'Idempotency-Key: k1' --json \
//		'{"item":"tea","cents":1200,"card":"pm_card_visa","address":"1 Main St","email":"ann@example.com"}'
//
// The card "pm_card_chargeDeclined" is declined, the address "Atlantis" is rejected, and mail to
// "ann@example.invalid" is rejected. The console is at /admin/.
//
// With a future "ship_at", the order waits until then. POST /checkouts/ID/cancel cancels it.
//
// With -stripe, -carrier and -smtp-port, it starts no emulators, and reads STRIPE_KEY and
// CARRIER_SECRET from the environment.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"log"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib" // the driver "pgx"
	"github.com/stripe/stripe-go/v85"
	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/examples/saga/emulators"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

type config struct {
	listen                    string
	postgres                  string
	stripeURL, stripeKey      string
	carrierURL, carrierSecret string
	smtpPort                  int
}

func main() {
	c := config{stripeKey: os.Getenv("STRIPE_KEY"), carrierSecret: os.Getenv("CARRIER_SECRET")}
	flag.StringVar(&c.listen, "listen", "127.0.0.1:8091", "address to serve on; the demo has no authentication")
	flag.StringVar(&c.postgres, "postgres", "", "URL of a PostgreSQL database (default: temporary SQLite)")
	flag.StringVar(&c.stripeURL, "stripe", "", "URL of Stripe's API (default: emulate all providers)")
	flag.StringVar(&c.carrierURL, "carrier", "", "URL of the carrier's API")
	flag.IntVar(&c.smtpPort, "smtp-port", 25, "port of the local mail relay")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, c)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, c config) error {
	if c.stripeURL == "" {
		providers, err := emulators.Start(ctx, "http://"+c.listen+"/webhooks/carrier")
		if err != nil {
			return err
		}
		defer providers.Close()
		c.stripeURL, c.carrierURL, c.smtpPort = providers.URL, providers.URL, providers.SMTPPort
		c.stripeKey, c.carrierSecret = emulators.StripeKey, emulators.CarrierSecret
	}
	if c.stripeKey == "" || c.carrierSecret == "" {
		return errors.New("-stripe requires STRIPE_KEY and CARRIER_SECRET")
	}

	dir, err := os.MkdirTemp("", "checkout")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()

	db, err := open(ctx, c.postgres, dir)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	client, err := retryproof.New(db, retryproof.Config{Service: "shop"})
	if err != nil {
		return err
	}

	// An operation with a SearchLag sets a timeout on its connections, so other requests must not share them.
	stripeHTTP := &http.Client{Transport: http.DefaultTransport.(*http.Transport).Clone(), Timeout: 80 * time.Second}
	carrierHTTP := newNoResendClient() // the carrier takes no keys, so a resend would order a second parcel
	s := &shop{
		client:  client,
		cards:   newCards(c.stripeKey, &stripe.BackendConfig{URL: &c.stripeURL, HTTPClient: stripeHTTP}),
		carrier: carrier{url: c.carrierURL, secret: c.carrierSecret, http: carrierHTTP},
		mail:    mailer{c.smtpPort}.sendReceipt,
	}
	if err := errors.Join(s.defineCheckout(), s.defineReceipt(), s.defineNightlyJob()); err != nil {
		return err
	}
	restore.RequireCheck(client, s.check)
	return s.serve(ctx, c.listen)
}

type database interface {
	store.Transactor[*sql.Tx]
	Close() error
}

// open connects to PostgreSQL, or else creates an SQLite database in dir.
func open(ctx context.Context, postgresURL, dir string) (database, error) {
	if postgresURL == "" {
		db, err := sqlite.Open(ctx, sqlite.Config{Path: filepath.Join(dir, "shop.db"), Migrate: true})
		if err != nil {
			return nil, err
		}
		_, err = db.Pool().ExecContext(ctx, schema)
		return db, err
	}

	pool, err := sql.Open("pgx", postgresURL)
	if err != nil {
		return nil, err
	}
	pool.SetMaxOpenConns(8)
	pool.SetMaxIdleConns(8)
	if _, err := pool.ExecContext(ctx, schema); err != nil {
		return nil, err
	}
	return postgres.NewSQL(ctx, pool, postgres.Config{Migrate: true})
}

// serve runs the HTTP server and the background work until ctx is canceled, and then drains both.
func (s *shop) serve(ctx context.Context, address string) error {
	anyone := func(*http.Request) (string, error) { return "demo", nil } // authenticate your staff here
	console, err := admin.New(s.client).Handler(admin.Config{Authorize: anyone})
	if err != nil {
		return err
	}
	mux := s.routes()
	mux.Handle("/admin/", console)
	server := &http.Server{Addr: address, Handler: mux, ReadTimeout: 30 * time.Second}

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return s.client.Run(ctx) })
	group.Go(func() error {
		log.Printf("listening on http://%s; the console is at /admin/", address)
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
