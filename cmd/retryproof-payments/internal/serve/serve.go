// Package serve implements the serve command. This file declares the flags, service.go assembles
// and runs the payment service, and routes.go defines the HTTP routes.
package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"syscall"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/cmd/internal/server"
	"github.com/retryproof/retryproof/payments"
)

// Command runs the payment service.
type Command struct {
	Listen       string            `help:"Address to listen on, host:port." default:"127.0.0.1:8080"`
	Data         string            `help:"Directory for the embedded database, the embedded queue and the saved state of the provider emulators." default:".retryproof" type:"path"`
	Store        string            `type:"address" env:"RETRYPROOF_STORE" help:"Database URL: postgres://…, mysql://…, dynamodb://REGION/TABLE, sqlite:PATH or memory. Use file:PATH to read the URL from a file. Default: embedded SQLite." placeholder:"URL"`
	Queue        string            `type:"address" env:"RETRYPROOF_QUEUE" help:"Queue URL: nats://…, kafka://HOST:PORT/TOPIC, amqp://… (RabbitMQ), sns://REGION/TOPIC, sqs://REGION/QUEUE or memory. Use file:PATH to read the URL from a file. Default: embedded NATS JetStream." placeholder:"URL"`
	Stream       string            `help:"Name of the JetStream stream, RabbitMQ exchange, Kafka or SNS topic, or SQS queue. A topic or queue in the --queue URL overrides it. Default: derived from the database's random installation ID." placeholder:"NAME"`
	Window       string            `type:"address" env:"RETRYPROOF_WINDOW" help:"Valkey or Redis URL (valkey://…, redis://…) that remembers paid orders for 10 minutes, so that a buyer's second payment for one is declined even with a new idempotency key. Applies only to buyers in --tokens or the demo. Use file:PATH to read the URL from a file. Default: disabled." placeholder:"URL"`
	Keys         string            `type:"address" env:"RETRYPROOF_KEYS" help:"Separate store for idempotency keys and responses. Valkey or Redis (valkey://…, redis://…) is only a cache, and --store still detects duplicates. etcd (etcd://HOST:PORT,…) detects duplicates itself, and payments fail while it is down. Use file:PATH to read the URL from a file. Default: --store." placeholder:"URL"`
	PSP          string            `name:"psp" help:"Payment provider: https://api.stripe.com, a compatible URL, or emulator (charges no cards; the demo default). Credentials are read from STRIPE_API_KEY and STRIPE_WEBHOOK_SECRET." placeholder:"URL"`
	Push         []string          `help:"Notification providers: apns, fcm, webpush, smtp, gateway (your own email or SMS service), emulator (sends nothing), none, or the URL of a demo server's push emulator (/outside/push). Credentials are read from the environment. Required with --tokens. Default: emulator when serve runs its demo, otherwise none." placeholder:"NAME,…"`
	PushPolicy   map[string]string `name:"push-policy" help:"What to do when it is unknown whether a notification was sent: at-least-once (send again), at-most-once (do not) or lookup (query the provider first; gateway only). Set it per provider or per event type, as in apns=at-most-once,smtp/refund.succeeded=at-most-once. Default: at-least-once, except that your own email or SMS service (--push gateway) uses lookup." mapsep:"," placeholder:"PROVIDER[/TYPE]=POLICY"`
	TLSCert      string            `name:"tls-cert" help:"PEM certificate chain. With it, --listen serves HTTPS, and so does --admin-listen unless it is on loopback. Reloaded on change." placeholder:"FILE"`
	TLSKey       string            `name:"tls-key" help:"PEM private key for --tls-cert." placeholder:"FILE"`
	AdminListen  string            `name:"admin-listen" help:"Private address for /metrics and the operator API and console, which --listen then no longer serves. Both addresses serve health checks. Default: the --listen address." placeholder:"HOST:PORT"`
	Tokens       string            `help:"JSON file that maps bearer tokens to buyer names; reloaded on change. Needed only if buyers' apps call this service directly, rather than through a merchant's backend." placeholder:"FILE"`
	Merchants    string            `help:"JSON file that maps bearer tokens to merchant IDs; reloaded on change. Without it or --tokens, serve runs the loopback-only demo with the tokens demo-m1, demo-m2, demo-u1 and demo-u2." placeholder:"FILE"`
	Webhooks     string            `help:"JSON file that maps merchant IDs to webhook endpoints, each with a url and a list of secrets; reloaded on change." placeholder:"FILE"`
	Operators    string            `help:"JSON file that maps bearer tokens to operator names; reloaded on change. Requires --merchants or --tokens; the demo uses the token demo-operator." placeholder:"FILE"`
	BuyerRefunds time.Duration     `name:"buyer-refunds" help:"Period after a payment during which the buyer can refund it without the merchant's involvement. Default: disabled (24h in the demo)." placeholder:"TIME"`
	limitFlags
	totalsFlags
	arrivalFlags
	regionFlags
	Deadline       time.Duration `help:"Time limit for processing a payment or refund request. All durations accept ms, s, m, h or d." default:"5s"`
	Margin         time.Duration `help:"Maximum clock skew between servers. A server waits this much longer before it takes over work that another server did not finish in time." default:"1s"`
	ResponseTTL    time.Duration `name:"response-ttl" help:"How long a response is stored so that retries receive it again, such as 30d. Later retries get a response rebuilt from the payment record." default:"24h"`
	Workers        int           `help:"Maximum number of batches of queue messages processed concurrently." default:"16"`
	Relays         int           `help:"Number of concurrent outbox relays, the background tasks that send committed events from the database to the queue." default:"2"`
	MaxBacklog     int           `name:"max-backlog" help:"Reject new payments with 503 while the unsent outbox events and the unprocessed queue messages total at least this many." default:"100000"`
	MaxLag         time.Duration `name:"max-lag" help:"Reject a merchant's new payments with 429 while its messages keep waiting longer than this in the queue, and all new payments with 503 if all messages do." default:"30s"`
	MaxConnections int           `name:"max-connections" help:"Maximum open connections on --listen. Unauthenticated clients may use 25% of them. At the limit, the server makes room by closing a connection of the caller with the most connections." default:"2000"`
	AccessLog      bool          `name:"access-log" help:"Log every request on --listen at level info, with its idempotency key but not its query or body."`
	LogLevel       string        `name:"log-level" help:"Log level: debug, info, warn or error." enum:"debug,info,warn,error" default:"info"`
}

// limitFlags limit how many declined payments each caller may have in 10 minutes, and how many
// unused idempotency keys it may void (block from ever running).
type limitFlags struct {
	MaxDeclines         int `name:"max-declines" help:"Number of declined payments after which a buyer's new payments get 429. Counted per server; the allowance refills over 10 minutes. 0 means no limit." default:"10"`
	MaxMerchantDeclines int `name:"max-merchant-declines" help:"Number of declined payments after which every new payment that a merchant creates gets 429. Declines after 3-D Secure are not counted, and each success offsets one. Counted per server; the allowance refills over 10 minutes. 0 means no limit." default:"50"`
	MaxVoids            int `name:"max-voids" help:"Number of unused idempotency keys that a client may void (block forever) by checking their status. Counted per server; the allowance refills over 10 minutes. 0 means no limit." default:"100"`
}

func (f limitFlags) apply(config *payments.Config) {
	const unlimited = -1
	config.MaxDeclines = cmp.Or(f.MaxDeclines, unlimited)
	config.MaxMerchantDeclines = cmp.Or(f.MaxMerchantDeclines, unlimited)
	config.MaxVoids = cmp.Or(f.MaxVoids, unlimited)
}

// maxLoops is the maximum of --workers and --relays. Higher values only add contention, and a typo
// should not exhaust memory.
const maxLoops = 1000

// minDuration is the minimum for --deadline, --margin and --response-ttl. With a shorter deadline,
// even a healthy database would time out and every payment would be rejected.
const minDuration = 100 * time.Millisecond

// Run runs the payment service until ctx is cancelled, then waits up to 25 seconds for in-flight
// requests and background tasks to finish.
func (c *Command) Run(ctx context.Context, out cli.Output) error {
	return server.LimitShutdown(ctx, func() error { return c.serve(ctx, out) })
}

func (c *Command) serve(ctx context.Context, out cli.Output) error {
	tokens, err := openTokens(c.Tokens, c.Merchants, c.Operators)
	if err != nil {
		return err
	}
	if err := errors.Join(tokens.checkListen("listen", c.Listen), tokens.checkListen("admin-listen", cmp.Or(c.AdminListen, "localhost:0")), c.check()); err != nil {
		return cli.Misuse(err)
	}
	if !tokens.demo {
		signal.Ignore(syscall.SIGHUP) // token files are reloaded automatically
	}

	var level slog.Level
	_ = level.UnmarshalText([]byte(c.LogLevel)) // validated by the flag parser
	log := slog.New(slog.NewTextHandler(out.Stderr, &slog.HandlerOptions{Level: level}))
	if err := c.admitRegion(ctx, log); err != nil {
		return err
	}
	if err := os.MkdirAll(c.Data, 0o700); err != nil {
		return fmt.Errorf("--data: %w", err)
	}

	warnReadable(log, c.Data, filepath.Join(c.Data, "ledger.db"), c.Tokens, c.Merchants, c.Operators, c.Webhooks)
	c.warnOpen(log)
	unlock, err := lockDir(c.Data)
	if err != nil {
		return err
	}
	defer func() { _ = unlock() }()

	listener, err := cli.Listen("listen", c.Listen)
	if err != nil {
		return err
	}
	defer func() { _ = listener.Close() }()

	s := &service{flags: c, log: log, tokens: tokens, metrics: newPromMetrics()}
	defer s.close()
	return s.serve(ctx, listener, out)
}

// serve builds the service and runs it on listener.
func (s *service) serve(ctx context.Context, listener net.Listener, out cli.Output) (err error) {
	c := s.flags
	s.server, err = server.New(server.Config{
		CertFile:       c.TLSCert,
		KeyFile:        c.TLSKey,
		MaxConnections: c.MaxConnections,
		AccessLog:      c.AccessLog,
		Tokens:         s.tokens.Tokens,
		BuyerTimeout:   c.Deadline + time.Minute,
		Log:            s.log,
	})
	if err != nil {
		return cli.Misusef("--tls-cert and --tls-key: %w", err)
	}

	// The emulator would not trust the certificate, so with TLS it gets a loopback listener.
	webhooks := listener
	if c.TLSCert != "" && cmp.Or(c.PSP, emulated) == emulated {
		if webhooks, err = cli.Listen("psp", "127.0.0.1:0"); err != nil {
			return err
		}
		defer func() { _ = webhooks.Close() }()
	}
	if err := s.compose(ctx, "http://"+webhooks.Addr().String()); err != nil {
		return err
	}

	handler, err := s.routes()
	if err != nil {
		return err
	}

	if webhooks != listener {
		mux := http.NewServeMux()
		mux.Handle("/webhooks/psp", handler)
		s.closers = append(s.closers, s.server.ServePrivate(webhooks, mux))
	}

	fmt.Fprintf(out.Stdout, "retryproof is ready: %s  (data in %s; Ctrl-C stops it)\n",
		s.server.URL(listener), c.Data)
	return s.run(ctx, listener, handler)
}

// check validates the flags and reports all problems together.
func (c *Command) check() error {
	var errs []error
	for _, f := range []struct {
		name  string
		value time.Duration
	}{{"deadline", c.Deadline}, {"margin", c.Margin}, {"response-ttl", c.ResponseTTL}} {
		switch {
		case f.value <= 0:
			errs = append(errs, fmt.Errorf("--%s %v must be positive", f.name, f.value))
		case f.value < minDuration:
			errs = append(errs, fmt.Errorf("--%s must be at least %v, got %v", f.name, minDuration, f.value))
		}
	}

	if len(errs) == 0 {
		if err := (payments.Config{
			Deadline:    c.Deadline,
			Margin:      c.Margin,
			ResponseTTL: c.ResponseTTL,
		}).Validate(); err != nil {
			errs = append(errs, cli.InFlags(err))
		}
	}

	for _, n := range []struct {
		name  string
		value int
	}{{"workers", c.Workers}, {"relays", c.Relays}} {
		if n.value < 1 || n.value > maxLoops {
			errs = append(errs, fmt.Errorf("--%s %d must be 1 to %d", n.name, n.value, maxLoops))
		}
	}

	if c.MaxConnections < server.MinConnections {
		errs = append(errs,
			fmt.Errorf("--max-connections %d must be %d or more", c.MaxConnections, server.MinConnections))
	}
	if min(c.MaxDeclines, c.MaxMerchantDeclines, c.MaxVoids) < 0 {
		errs = append(errs, errors.New("--max-declines, --max-merchant-declines and --max-voids must not be negative"))
	}
	if c.Totals == "decoding" && !open.IsPostgres(c.Store) {
		errs = append(errs, errors.New("--totals decoding uses PostgreSQL logical decoding and "+
			"requires --store postgres://…"))
	}
	if c.Queue == "memory" && c.Store != "memory" {
		errs = append(errs,
			errors.New("--queue memory would lose events on exit that a durable --store has marked as sent: set --store memory too, or use a durable queue"))
	}

	if c.Store == "memory" && c.Queue != "memory" {
		errs = append(errs,
			errors.New("--store memory loses payments on exit, but a durable --queue (the default) "+
				"would keep their events: set --queue memory too, or use a durable store"))
	}
	if !regexp.MustCompile(`^[\w-]{0,75}$`).MatchString(c.Stream) {
		errs = append(errs, fmt.Errorf("--stream %q: use up to 75 letters, digits, '-' or '_'", c.Stream))
	}

	for _, raw := range []string{c.Store, c.Queue, c.DecodingURL} {
		if _, err := url.Parse(raw); err != nil {
			errs = append(errs,
				errors.New("--store, --queue or --decoding-url is not a valid URL: percent-encode special characters in the password"))
		}
	}

	return errors.Join(append(errs, c.checkProviders())...)
}

// emulated is the --psp or --push value that selects a built-in emulator in place of a real payment
// or push notification provider.
const emulated = "emulator"

// checkProviders validates the payment (--psp) and notification (--push) providers. So that nothing
// is emulated or skipped by accident, --psp is required outside the demo, and --push is required if
// buyers have bearer tokens (--tokens). The demo must not use a live Stripe key, because its bearer
// tokens are public.
func (c *Command) checkProviders() error {
	var errs []error
	demo := c.Tokens == "" && c.Merchants == ""
	switch {
	case c.PSP == "" && !demo:
		errs = append(errs, errors.New("without --psp no card is charged: "+
			"set --psp https://api.stripe.com, or --psp emulator if that is intended"))
	case c.PSP != "" && c.PSP != emulated:
		_, err := cli.WebURL("psp", c.PSP)
		errs = append(errs, err)
	}
	if c.Tokens != "" && len(c.Push) == 0 {
		errs = append(errs, errors.New("without --push the buyers in --tokens get no notifications: "+
			"set --push fcm, apns or webpush, or --push none or --push emulator if that is intended"))
	}

	errs = append(errs, checkPush(c.Push), checkPolicies(c.PushPolicy, c.Push))
	if demo && hasLiveKey() {
		errs = append(errs,
			errors.New("STRIPE_API_KEY is a live key, and any local user can pay with the demo bearer tokens: "+
				"set --merchants or --tokens FILE, or use a test key"))
	}

	return errors.Join(errs...)
}

// warnOpen logs a warning if a listener on a non-loopback address has no TLS, or if the public
// listener exposes /metrics and the operator console to the network.
func (c *Command) warnOpen(log *slog.Logger) {
	for flag, address := range map[string]string{"listen": c.Listen, "admin-listen": c.AdminListen} {
		if host, _, err := net.SplitHostPort(address); err != nil || cli.Loopback(host) {
			continue
		}
		if c.TLSCert == "" {
			log.Warn("bearer tokens and payments cross the network in plain text: set --tls-cert, "+
				"or put a proxy with TLS in front of --"+flag, "address", address)
		}
		if flag == "listen" && c.AdminListen == "" {
			log.Warn("/metrics and the operator console are exposed on --listen: set --admin-listen", "address", address)
		}
	}
}
