// Package proxy is retryproof proxy: idempotency keys in front of a service that has none.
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

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// Command puts keys in front of a service, and lets a person decide what is unknown.
type Command struct {
	Run     RunCommand     `cmd:"" default:"withargs" help:"Forward to --upstream; requests to a --route run once per Idempotency-Key."`
	Unknown unknownCommand `cmd:"" help:"List requests whose answers were lost."`
	Verdict verdictCommand `cmd:"" help:"Say what became of one, with a reason that is kept."`
}

// storeFlag is where the keys are.
type storeFlag struct {
	Store string `type:"address" env:"RETRYPROOF_STORE" help:"Keys and answers: postgres://…, dynamodb://REGION/TABLE, sqlite:PATH or memory, or file:PATH of a file with the URL. All instances share it." placeholder:"URL" default:"sqlite:retryproof-proxy.db"`
}

// RunCommand is the proxy itself.
type RunCommand struct {
	Upstream string   `help:"The service, such as http://127.0.0.1:3000." required:"" placeholder:"URL"`
	Route    []string `sep:"none" required:"" help:"A method and path whose requests run once per key, such as 'POST /orders' or 'POST /orders/{id}/pay'. After => follows what to do when the answer was lost: nothing (a person decides), rerun (the service recognises the key), or a question: 'POST /orders => GET /orders?key={key}', and perhaps where in the JSON the order is: '=> GET /orders?key={key} $.orders[0]'. Repeat it for more." placeholder:"ROUTE"`
	Listen   string   `help:"Address to listen on, host:port." default:"127.0.0.1:8088"`
	storeFlag
	Caller      []string      `sep:"none" help:"What tells callers apart: a request header, or cookie:NAME. It must stay the same from a request to its repeat." default:"Authorization" placeholder:"HEADER"`
	KeyHeader   string        `help:"The header in which the service gets the derived key." default:"Idempotency-Key" placeholder:"HEADER"`
	Optional    bool          `help:"Let requests without a key through, unprotected."`
	Deadline    time.Duration `help:"How long the service may work on a request, in ms, s, m, h or d. It must be done by then, whether its answer arrives or not." default:"30s"`
	Margin      time.Duration `help:"Clock margin of takeovers." default:"1s"`
	ResponseTTL time.Duration `name:"response-ttl" help:"How long answers are kept for repeats." default:"30d"`
}

// Run forwards until ctx ends, then lets requests finish.
func (c *RunCommand) Run(ctx context.Context, out cli.Output) error {
	if _, err := cli.WebURL("upstream", c.Upstream); err != nil {
		return err
	}

	log := slog.New(slog.NewTextHandler(out.Stderr, nil))
	stores, err := open.Store(ctx, c.Store, effect.Tables(), open.MigrateSchema)
	if err != nil {
		return err
	}
	defer func() { _ = stores.Close() }()

	if stores.Kind == "memory" {
		log.Warn("--store memory forgets its keys when the process ends: a repeat then runs again")
	}

	handler, err := c.Handler(stores.DB, log)
	if err != nil {
		return cli.Misuse(cli.InFlags(err))
	}

	listener, err := cli.Listen("listen", c.Listen)
	if err != nil {
		return err
	}

	prune := store.Pruner{DB: stores.DB, Tables: effect.Tables(), Clock: clock.System()}
	stop := cli.Background(ctx, worker.Config{Log: log}, worker.Loop{
		Name: "clean-up",
		Idle: time.Minute,
		Step: prune.RunOnce,
	})
	defer stop()

	// No limits on bodies and answers: uploads and streams may take as long as they like.
	server := &http.Server{
		Handler:           handler,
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

// Handler forwards everything, and the routes once per key.
func (c *RunCommand) Handler(db store.DB, log *slog.Logger) (http.Handler, error) {
	upstream, err := url.Parse(c.Upstream)
	if err != nil {
		return nil, err
	}

	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.Proxy, transport.DisableCompression = nil, true
	transport.MaxIdleConns, transport.MaxIdleConnsPerHost = 0, 256
	k := &forwarder{
		upstream:  upstream,
		transport: transport,
		keyHeader: c.KeyHeader,
		callers:   c.Caller,
		log:       log,
		routes:    map[string]http.Handler{},
	}

	k.plain = &httputil.ReverseProxy{
		Rewrite:        k.rewrite,
		Transport:      transport,
		ErrorHandler:   k.noAnswer,
		ModifyResponse: checkAnswer,
		ErrorLog:       slog.NewLogLogger(log.Handler(), slog.LevelWarn),
	}

	for _, text := range c.Route {
		r, err := parseRoute(text)
		if err == nil {
			err = k.add(r, db, effect.Config{
				Deadline:    c.Deadline,
				Margin:      c.Margin,
				ResponseTTL: c.ResponseTTL,
				Observe:     k.observe,
			}, c.Optional)
		}

		if err != nil {
			return nil, err
		}
	}

	return k, nil
}
