// Package serve is retryproof serve. This file has its flags; site.go opens the parts, hands them to payments.New and runs
// them; routes.go says what is served where.
package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/payments"
)

// Command runs the system.
type Command struct {
	Listen       string        `help:"Address to listen on, host:port." default:"127.0.0.1:8080"`
	Data         string        `help:"Folder of the embedded parts: ledger, queue, and the outside companies' own files." default:".retryproof" type:"path"`
	Store        string        `type:"address" env:"RETRYPROOF_STORE" help:"Ledger and key store: postgres://…, dynamodb://REGION/TABLE, sqlite:PATH or memory, or file:PATH of a file with the URL. Embedded SQLite by default." placeholder:"URL"`
	Queue        string        `type:"address" env:"RETRYPROOF_QUEUE" help:"Queue: nats://…, kafka://HOST:PORT/TOPIC, amqp://… (RabbitMQ), sqs://REGION/QUEUE or memory, or file:PATH of a file with the URL. Embedded NATS JetStream by default." placeholder:"URL"`
	Stream       string        `help:"JetStream stream, RabbitMQ or SQS queue, or Kafka topic and consumer group, of this ledger's events. Named after the ledger's id by default." placeholder:"NAME"`
	Window       string        `type:"address" env:"RETRYPROOF_WINDOW" help:"Valkey or Redis that remembers for 10 min which orders were paid, so that one that is paid again with another key is declined: valkey://… or redis://…, or file:PATH of a file with the URL. None by default." placeholder:"URL"`
	Keys         string        `type:"address" env:"RETRYPROOF_KEYS" help:"Valkey or Redis for keys and answers, in front of --store, which decides: as --window. Or etcd://HOST:PORT,…, which decides itself, for several Regions. In --store by default." placeholder:"URL"`
	PSP          string        `name:"psp" help:"Card processor: https://api.stripe.com or another server of Stripe's API; keys from STRIPE_API_KEY and STRIPE_WEBHOOK_SECRET. Without --tokens, or with the word emulator, the embedded one, which charges nothing." placeholder:"URL"`
	Push         []string      `help:"Push providers, one or several: apns, fcm, webpush, smtp, gateway, with their credentials in the environment, or the /outside/push of another serve. Without --tokens, or with the word emulator, the embedded one." placeholder:"NAME,…"`
	AdminListen  string        `name:"admin-listen" help:"Address for /metrics, the operators' API and console, and health, host:port; keep it from the public. Without it they are at --listen." placeholder:"HOST:PORT"`
	Tokens       string        `help:"JSON file of buyers' bearer tokens and their names; it is read again when it changes. Two demo buyers by default, on loopback only." placeholder:"FILE"`
	Merchants    string        `help:"JSON file of merchants' bearer tokens and their ids, as --tokens. The demo knows demo-m1 and demo-m2." placeholder:"FILE"`
	Operators    string        `help:"JSON file of operators' bearer tokens and their names, as --tokens. The demo knows one, demo-operator." placeholder:"FILE"`
	BuyerRefunds time.Duration `name:"buyer-refunds" help:"For how long a buyer can take a payment back without the merchant, in ms, s, m, h or d. Never by default; 24h in the demo." placeholder:"TIME"`
	totalsFlags
	arrivalFlags
	regionFlags
	Deadline       time.Duration `help:"How long a request may work, in ms, s, m, h or d." default:"5s"`
	Margin         time.Duration `help:"Clock margin of takeovers, in ms, s, m, h or d." default:"1s"`
	ResponseTTL    time.Duration `name:"answer-ttl" help:"How long an answer is kept with its key, in ms, s, m, h or d, such as 30d; the payment answers afterwards." default:"24h"`
	Workers        int           `help:"How many messages are handled at once." default:"16"`
	Relays         int           `help:"Relay loops." default:"2"`
	MaxConnections int           `name:"max-connections" help:"Open connections. A quarter of them is for those who have not shown a token." default:"2000"`
	LogLevel       string        `name:"log-level" help:"debug, info, warn or error." enum:"debug,info,warn,error" default:"info"`
}

// maxLoops bounds --workers and --relays: more of them only wait for each other, and a
// typing error should not take all memory.
const maxLoops = 1000

// minWork is the shortest --deadline and --margin. Below it not even a healthy ledger
// answers in time, and every payment would be refused.
const minWork = 100 * time.Millisecond

// Run serves until ctx ends, then drains.
func (c *Command) Run(ctx context.Context, out cli.Output) error {
	tokens, err := openTokens(c.Tokens, c.Merchants, c.Operators)
	if err != nil {
		return err
	}
	if err := errors.Join(tokens.checkListen("listen", c.Listen), tokens.checkListen("admin-listen", cmp.Or(c.AdminListen, "localhost:0")), c.check()); err != nil {
		return cli.Misuse(err)
	}
	if !tokens.demo {
		signal.Ignore(syscall.SIGHUP) // what others mean by it happens by itself: the tokens are read again
	}
	var level slog.Level
	_ = level.UnmarshalText([]byte(c.LogLevel)) // kong checked the word
	log := slog.New(slog.NewTextHandler(out.Stderr, &slog.HandlerOptions{Level: level}))
	if err := os.MkdirAll(c.Data, 0o700); err != nil {
		return fmt.Errorf("--data: %w", err)
	}
	warnReadable(log, c.Data, filepath.Join(c.Data, "ledger.db"), c.Tokens, c.Merchants, c.Operators)
	c.warnOpen(log)
	unlock, err := lockFolder(c.Data)
	if err != nil {
		return err
	}
	defer func() { _ = unlock() }()
	listener, err := cli.Listen("listen", c.Listen)
	if err != nil {
		return err
	}
	defer func() { _ = listener.Close() }()
	s := &site{flags: c, log: log, tokens: tokens, metrics: newPromMetrics()}
	defer s.close()
	if err := s.compose(ctx, "http://"+listener.Addr().String()); err != nil {
		return err
	}
	handler, err := s.routes()
	if err != nil {
		return err
	}
	fmt.Fprintf(out.Stdout, "retryproof is ready: http://%s  (data in %s; Ctrl-C stops it)\n", listener.Addr(), c.Data)
	return s.run(ctx, listener, handler)
}

// check refuses flags that would silently mean something else.
func (c *Command) check() error {
	var errs []error
	for _, f := range []struct {
		name  string
		value time.Duration
	}{{"deadline", c.Deadline}, {"margin", c.Margin}, {"answer-ttl", c.ResponseTTL}} {
		switch {
		case f.value <= 0:
			errs = append(errs, fmt.Errorf("--%s %v must be positive", f.name, f.value))
		case f.value < minWork:
			errs = append(errs, fmt.Errorf("--%s ≥ %v fails: %v", f.name, minWork, f.value))
		}
	}
	if len(errs) == 0 {
		if err := (payments.Config{Deadline: c.Deadline, Margin: c.Margin, ResponseTTL: c.ResponseTTL}).Validate(); err != nil {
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
	if c.MaxConnections < 2*strangersShare {
		errs = append(errs, fmt.Errorf("--max-connections %d must be %d or more", c.MaxConnections, 2*strangersShare))
	}
	if c.Totals == "decoding" && !open.IsPostgres(c.Store) {
		errs = append(errs, errors.New("--totals decoding reads PostgreSQL's log: give --store postgres://…"))
	}
	if c.Queue == "memory" && c.Store != "memory" {
		errs = append(errs, errors.New("--queue memory forgets its messages when the process ends, and a durable --store would have deleted their events: give --store memory too, or a durable queue"))
	}
	if c.Store == "memory" && c.Queue != "memory" {
		errs = append(errs, errors.New("--store memory forgets its payments when the process ends, and a durable --queue remembers their events and would drop those of the next ones: give --queue memory too, or a durable store"))
	}
	if err := open.NATSConfig(c.Stream, nil).Validate(); err != nil && c.Stream != "" {
		errs = append(errs, fmt.Errorf("--stream %q: %w", c.Stream, err))
	}
	for _, raw := range []string{c.Store, c.Queue, c.DecodingURL} {
		if _, err := url.Parse(raw); err != nil {
			errs = append(errs, errors.New("a URL among --store, --queue and --decoding-url cannot be read: is a special character of a password not percent-encoded?"))
		}
	}
	return errors.Join(append(errs, c.checkOutside())...)
}

// emulated asks for an embedded company by name.
const emulated = "emulator"

// checkOutside refuses a fake company that nobody asked for beside real buyers, and real
// cards beside the demo's buyers, whose tokens are public.
func (c *Command) checkOutside() error {
	var errs []error
	for _, o := range []struct{ flag, value, real, fake string }{
		{"psp", c.PSP, "https://api.stripe.com", "no card is charged"}, {"push", strings.Join(c.Push, ","), "fcm, apns or webpush", "no notification leaves this machine"},
	} {
		switch {
		case o.value == "" && c.Tokens != "":
			errs = append(errs, fmt.Errorf("--tokens names real buyers, and without --%s %s: give --%s %s, or --%s %s to have it so", o.flag, o.fake, o.flag, o.real, o.flag, emulated))
		case o.flag == "psp" && o.value != "" && o.value != emulated:
			_, err := cli.WebURL(o.flag, o.value)
			errs = append(errs, err)
		}
	}
	errs = append(errs, checkPush(c.Push))
	if c.Tokens == "" && strings.Contains(os.Getenv("STRIPE_API_KEY"), "_live_") {
		errs = append(errs, errors.New("STRIPE_API_KEY is a live key, and without --tokens anybody on this machine may pay as a demo buyer: give --tokens FILE, or a test key"))
	}
	return errors.Join(errs...)
}

// warnOpen tells of what anybody on the network could read.
func (c *Command) warnOpen(log *slog.Logger) {
	for flag, address := range map[string]string{"listen": c.Listen, "admin-listen": c.AdminListen} {
		if host, _, err := net.SplitHostPort(address); err != nil || cli.Loopback(host) {
			continue
		}
		log.Warn("tokens and payments cross the network in plain text: put a proxy with TLS in front of --"+flag, "address", address)
		if flag == "listen" && c.AdminListen == "" {
			log.Warn("whoever reaches --listen can read /metrics and try tokens at /ops: give --admin-listen", "address", address)
		}
	}
}
