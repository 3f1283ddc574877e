// Package proxy implements the proxy command, a reverse proxy that adds idempotency keys to an
// existing HTTP service.
package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store"
)

// Command groups the proxy and its operator subcommands.
type Command struct {
	Run     RunCommand     `cmd:"" default:"withargs" help:"Forward requests to --upstream, deduplicating each --route by Idempotency-Key."`
	Unknown unknownCommand `cmd:"" help:"List unresolved requests."`
	Resolve resolveCommand `cmd:"" help:"Record the outcome of an unresolved request."`
}

type storeFlag struct {
	Store string `type:"address" env:"RETRYPROOF_STORE" help:"Database for keys and responses, shared by all instances: postgres://…, mysql://…, dynamodb://REGION/TABLE, sqlite:PATH or memory. Use file:PATH to read the URL from a file." placeholder:"URL" default:"sqlite:retryproof-proxy.db"`
}

// RunCommand runs the proxy.
type RunCommand struct {
	Upstream string   `help:"Base URL of the service, such as http://127.0.0.1:3000." required:"" placeholder:"URL"`
	Route    []string `sep:"none" required:"" help:"Method and path to deduplicate, such as 'POST /orders/{id}/pay'. Repeatable. A lost upstream response needs manual resolution unless you append a policy: '=> rerun' if the upstream deduplicates by key, or a lookup with an optional JSONPath, such as '=> GET /orders?key={key} $.orders[0]'." placeholder:"ROUTE"`
	Listen   string   `help:"Address to listen on, host:port." default:"127.0.0.1:8088"`
	storeFlag
	Caller      []string      `sep:"none" help:"Request header, or cookie:NAME, that identifies the caller. Its value must not change between retries." default:"Authorization" placeholder:"HEADER"`
	KeyHeader   string        `help:"Header that carries the derived key to the upstream." default:"Idempotency-Key" placeholder:"HEADER"`
	Optional    bool          `help:"Forward requests without a key, with no deduplication."`
	Deadline    time.Duration `help:"Time within which the upstream finishes any request, even if its response is lost. All durations accept ms, s, m, h or d." default:"30s"`
	Margin      time.Duration `help:"Maximum clock skew between instances. An expired lease is taken over only after this extra delay." default:"1s"`
	ResponseTTL time.Duration `name:"response-ttl" help:"How long responses are stored for replay." default:"30d"`
}

// Run serves until ctx is cancelled, then drains.
func (c *RunCommand) Run(ctx context.Context, out cli.Output) (err error) {
	if _, err := cli.WebURL("upstream", c.Upstream); err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(out.Stderr, nil))

	db, err := open.Store(ctx, c.Store, retryproof.Tables(), open.MigrateSchema)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	if db.Kind == "memory" {
		log.Warn("--store memory loses its keys on exit; later retries are executed again")
	}

	proxy, err := c.New(db.DB, log)
	if err != nil {
		return cli.Misuse(cli.InFlags(err))
	}
	listener, err := cli.Listen("listen", c.Listen)
	if err != nil {
		return err
	}

	stop := cli.Background(ctx, proxy.client.Run)
	defer func() { err = errors.Join(err, stop()) }()

	// There is no read or write timeout, because uploads and streams pass through.
	server := &http.Server{
		Handler:           proxy,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelWarn),
	}
	drained := make(chan error, 1)
	context.AfterFunc(ctx, func() {
		drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.Deadline)
		defer cancel()
		drained <- server.Shutdown(drain)
	})

	fmt.Fprintf(out.Stdout, "retryproof proxy is ready: http://%s → %s\n", listener.Addr(), c.Upstream)
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}

	return <-drained
}

// Proxy is an http.Handler that forwards every request and deduplicates the configured routes.
type Proxy struct {
	*forwarder
	client *retryproof.Client[*store.Tx]
}

// These names are part of every stored key and must not change. All routes share one operation, so
// that editing a route's pattern or policy does not discard its keys.
const (
	serviceName   = "proxy"
	operationName = "forward"
)

// alwaysRetry passes every retry of an unknown outcome to the forwarder, which applies the policy.
const alwaysRetry = 100 * 365 * 24 * time.Hour

// New returns a proxy that stores its keys in db.
func (c *RunCommand) New(db store.DB, log *slog.Logger) (*Proxy, error) {
	f, err := c.newForwarder(log)
	if err != nil {
		return nil, err
	}

	client, err := retryproof.New(store.Portable(db), retryproof.Config{
		Service:   serviceName,
		Retention: c.ResponseTTL,
		Timeout:   c.Deadline,
		ClockSkew: c.Margin,
		Logger:    log,
	})
	if err != nil {
		return nil, err
	}

	var opts []idempotency.HandlerOption
	if c.Optional {
		opts = append(opts, idempotency.OptionalKey())
	}
	keys := idempotency.New(client, idempotency.Config{Caller: f.caller})
	external := idempotency.External{RetryFor: alwaysRetry, TrustRejections: true}
	middleware, err := keys.Middleware(operationName, external, opts...)
	if err != nil {
		return nil, err
	}

	for _, text := range c.Route {
		route, err := parseRoute(text)
		if err != nil {
			return nil, err
		}
		if err := f.protect(route, middleware); err != nil {
			return nil, err
		}
	}

	return &Proxy{forwarder: f, client: client}, nil
}

func (c *RunCommand) newForwarder(log *slog.Logger) (*forwarder, error) {
	upstream, err := url.Parse(c.Upstream)
	if err != nil {
		return nil, err
	}

	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.Proxy = nil
	transport.DisableCompression = true
	transport.MaxIdleConns = 0
	transport.MaxIdleConnsPerHost = 256

	f := &forwarder{
		upstream:  upstream,
		transport: transport,
		keyHeader: c.KeyHeader,
		callers:   c.Caller,
		log:       log,
		routes:    map[string]http.Handler{},
	}
	f.plain = &httputil.ReverseProxy{
		Rewrite:        f.rewrite,
		Transport:      transport,
		ModifyResponse: classify,
		ErrorHandler:   f.handleError,
		ErrorLog:       slog.NewLogLogger(log.Handler(), slog.LevelWarn),
	}

	return f, nil
}
