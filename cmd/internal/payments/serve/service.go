package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/cmd/internal/payments/backend"
	"github.com/retryproof/retryproof/cmd/internal/payments/broker"
	"github.com/retryproof/retryproof/cmd/internal/payments/demo"
	"github.com/retryproof/retryproof/cmd/internal/payments/regions"
	"github.com/retryproof/retryproof/cmd/internal/server"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/store"
)

// service holds the components of one serve process.
type service struct {
	flags    *Command
	backends backend.Set
	log      *slog.Logger
	tokens   *tokens
	metrics  *promMetrics
	server   *server.Server
	// region, traces and arrivals are optional features. region is nil unless --region is set,
	// traces unless an OTLP endpoint is set, and arrivals unless --trusted-proxies is set.
	region    *regions.Node
	traces    backend.Traces
	arrivals  *deadline.Arrivals
	store     open.OpenedStore
	emulators emulators
	faults    *demo.Injector // nil outside the demo
	// deps and config are the arguments of app.New. openStore, openQueue and the other open
	// methods fill them in.
	deps    payments.Deps
	config  app.Config
	system  *app.App
	console http.Handler
	tasks   []extend.Task // extra background tasks for the payment system's retryproof.Client
	closers []func() error
}

// unlimited disables a limit of payments.Config. The flags use 0 for that.
const unlimited = -1

// compose opens the database, queue and providers, and builds the payment system from them. address
// is this server's base URL, to which the emulated payment provider sends its webhooks.
func (s *service) compose(ctx context.Context, address string) (err error) {
	c := s.flags
	s.emulators.webhooks = address + "/webhooks/psp"
	s.deps = payments.Deps{
		Logger:     s.log,
		Metrics:    s.metrics,
		Currencies: psp.StripeCurrencies(), // every --psp is Stripe-compatible

		LosslessFailovers: s.flags.Lossless,
	}

	s.config.API = httpapi.Config{
		Authenticate: s.tokens.As(server.Buyer),
		Merchant:     s.tokens.As(server.Merchant),
		Operator:     s.tokens.As(server.Operator),
		BuyerRefunds: c.BuyerRefunds,
	}
	s.config.Config = payments.Config{
		Deadline:    c.Deadline,
		Margin:      c.Margin,
		ResponseTTL: c.ResponseTTL,
		PushTimeout: c.PushTimeout,
		Workers:     c.Workers,
		Relays:      c.Relays,
		MaxBacklog:  c.MaxBacklog,
		MaxLag:      c.MaxLag,
		MaxDeclines: cmp.Or(c.MaxDeclines, unlimited),
		MaxVoids:    cmp.Or(c.MaxVoids, unlimited),
	}
	if s.config.FingerprintSecrets, err = cli.FingerprintSecrets(); err != nil {
		return err
	}
	if c.Merchants != "" {
		s.deps.IsMerchant = s.tokens.Knows(server.Merchant)
	} else if !s.tokens.demo {
		s.log.Warn("buyers can pay any merchant_id: set --merchants to accept only known merchants")
	}
	if s.tokens.demo {
		s.config.API.Merchants = slices.Sorted(maps.Keys(demoOpening))
		s.config.API.BuyerRefunds = cmp.Or(c.BuyerRefunds, 24*time.Hour)
		s.config.API.DefaultMerchant = "m1"
		s.faults = &demo.Injector{}
		s.config.API.AmendHops = s.faults.AmendHops
		s.deps.SkipOrderGuard = s.faults.SkipsOrderGuard
	}

	// The order matters: most steps need the database, whose installation ID they use.
	for _, part := range []func(context.Context) error{
		s.openStore, s.requireRegion, s.openProcessor, s.openKeys, s.openQueue, s.openPush,
		s.openWebhooks, s.openRegion, s.openArrivals, s.openTraces, s.openTotals,
	} {
		if err := part(ctx); err != nil {
			return err
		}
	}

	if s.faults != nil {
		s.deps.DB = s.faults.Ledger(s.deps.DB)
		s.deps.Queue = s.faults.Queue(s.deps.Queue)
	}
	if s.region != nil {
		s.deps.Superseded = s.region.Superseded
	}
	if s.system, err = app.New(s.deps, s.config); err != nil {
		return cli.Misuse(err)
	}

	for _, m := range s.config.API.Merchants {
		if err := s.system.OpenMerchant(ctx, m, "USD", demoOpening[m]); err != nil {
			return fmt.Errorf("opening balances: %w", err)
		}
	}

	return s.watch()
}

// watch adds the metrics and background tasks that belong to the process.
func (s *service) watch() error {
	s.metrics.Gauge("retryproof_consumer_lag_seconds", func() float64 { return s.system.ConsumerLag().Seconds() })
	if err := watchStore(s.metrics, s.system.Client(), s.store.DB); err != nil {
		return err
	}

	for _, task := range append(s.tasks, s.tokens.ReloadTask(s.log)) {
		if err := extend.AddTask(s.system.Client(), task); err != nil {
			return err
		}
	}

	return nil
}

// openStore opens the --store database, by default an SQLite file in --data, and creates any
// missing tables.
func (s *service) openStore(ctx context.Context) (err error) {
	if err := checkDatabaseFile(ctx, s.flags.Data, s.flags.Store); err != nil {
		return err
	}

	url := cmp.Or(s.flags.Store, "sqlite:"+filepath.Join(s.flags.Data, "ledger.db"))
	if s.store, err = s.backends.Store(ctx, url, app.Tables(), open.MigrateSchema); err != nil {
		return err
	}

	s.closers = append(s.closers, s.store.Close)
	s.deps.DB = s.store.DB
	// No other process can use a database that is in memory, or in the locked data directory.
	s.config.Totals.SingleProcess = s.flags.Store == "" || s.store.Kind == "memory"
	if s.store.Kind == "dynamodb" {
		s.config.Totals.Interval = 2 * time.Second // each poll is billed
	}

	if err := repair.Initialize(ctx, s.store.DB, time.Now()); err != nil {
		return fmt.Errorf("--store: %w", err)
	}
	return markStarted(s.flags.Data, s.flags.Store)
}

// openQueue connects to the --queue broker, or starts the embedded one. The default stream name
// contains the installation ID, so that several installations can share a broker.
func (s *service) openQueue(ctx context.Context) error {
	stream := cmp.Or(s.flags.Stream, "RETRYPROOF_"+string(s.store.DB.ID()))
	q, err := broker.Open(ctx, s.backends.Queue, s.flags.Queue, stream, filepath.Join(s.flags.Data, "queue"), s.log)
	if err != nil {
		return err
	}
	s.closers = append(s.closers, q.Close)
	s.deps.Queue = q
	watchQueue(s.metrics, q)
	return nil
}

// openKeys connects to the separate idempotency key store in --keys, if set. If that store is
// Valkey, it is only a cache and the main database still detects duplicate requests. If it is etcd,
// etcd detects them.
func (s *service) openKeys(ctx context.Context) (err error) {
	switch url := s.flags.Keys; {
	case s.flags.strongClaims():
		s.deps.StrongClaims = true
		s.deps.KeyStore, err = s.openEtcd(ctx, url)
	case url != "":
		s.deps.KeyStore, err = s.openValkey(ctx, url)
	}
	return err
}

// prefix returns the prefix of this installation's keys in Valkey or etcd, so that several
// installations can share a server.
func (s *service) prefix() string { return "retryproof:" + string(s.store.DB.ID()) + ":" }

func (s *service) openEtcd(ctx context.Context, url string) (store.DB, error) {
	db, err := s.backends.Etcd(url, s.prefix())
	if err != nil {
		return nil, cli.Misusef("--keys %q: %w", cli.Redacted(url), err)
	}
	s.closers = append(s.closers, db.Close)

	// Test the connection by reading an arbitrary row. Any read needs a quorum, whether or not the row
	// exists.
	if _, err := payments.PaymentsTable.Find(ctx, db, store.S("probe")); err != nil {
		s.log.Warn("--keys: etcd is unavailable; payments fail until it has a quorum", "error", err)
	}
	return db, nil
}

// openValkey connects to the Valkey (or Redis) server at url. Payments work without it, so if it is
// unavailable, openValkey only logs a warning.
func (s *service) openValkey(ctx context.Context, url string) (store.DB, error) {
	logLimit := rate.Sometimes{Interval: time.Minute}
	onError := func(err error) {
		s.metrics.Add("retryproof_valkey_errors_total", 1)
		logLimit.Do(func() {
			s.log.Warn("--keys: a call to Valkey failed; payments continue without it (this log line is rate-limited)",
				"error", err)
		})
	}

	db, err := s.backends.Valkey(url, s.prefix(), onError)
	if err != nil {
		return nil, cli.Misusef("--keys %q: %w", cli.Redacted(url), err)
	}

	s.closers = append(s.closers, db.Close)
	if err := db.CheckMemory(ctx); err != nil {
		s.log.Warn("--keys: Valkey is unavailable or may evict keys; payments continue without it", "error", err)
	}

	return db, nil
}

// run serves until ctx is cancelled, then shuts down in order: it stops the payment emulator's
// webhooks (while the listener is still open), waits for in-flight requests, and stops the
// background tasks last, so that they can still process the work that those requests created.
func (s *service) run(ctx context.Context, listener net.Listener, handler http.Handler) (err error) {
	ctx, stopTasks := cli.Essential(ctx, s.system.Run)
	stopEmulators := cli.Background(ctx, s.deliverWebhooks)

	failed := make(chan error, 1)
	go func() { failed <- s.server.Serve(listener, handler) }()
	err = s.joinRegions(ctx)
	if err == nil {
		select {
		case err = <-failed:
		case <-ctx.Done():
		}
	}

	err = errors.Join(err, stopEmulators())
	s.log.Info("stopping: draining requests and background tasks")
	drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
	defer cancel()

	return errors.Join(err, s.server.Shutdown(drain), stopTasks())
}

// close releases resources in reverse order of opening.
func (s *service) close() {
	for _, closer := range slices.Backward(s.closers) {
		if err := closer(); err != nil {
			s.log.Warn("failed to close a component", "error", err)
		}
	}
}
