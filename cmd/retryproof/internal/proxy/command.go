package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/drivers"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/cmd/internal/server"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/yamlfile"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/restore"
)

// Command holds the flags of "retryproof proxy", which runs a reverse proxy that deduplicates
// requests by idempotency key.
type Command struct {
	Config string `help:"YAML configuration file." placeholder:"FILE"`
	Check  bool   `help:"Validate the configuration and exit. Neither connects nor listens."`
	Listen string `placeholder:"HOST:PORT" help:"Address to listen on (default: 127.0.0.1:8088). Overrides --config."`
	Store  string `type:"address" env:"RETRYPROOF_STORE" placeholder:"URL" help:"Database that all instances share: postgres://…, mysql://…, dynamodb://REGION/TABLE, sqlite:PATH or memory. Use file:PATH to read the URL from a file. Overrides --config. Default without --config: sqlite:retryproof-proxy.db."`

	Upstream  string   `group:"To try it without --config:" placeholder:"URL" help:"Service to forward to, such as http://127.0.0.1:3000."`
	Route     []string `group:"To try it without --config:" sep:"none" placeholder:"ROUTE" help:"Route to deduplicate, such as 'POST /orders/{id}/pay'; repeatable."`
	Caller    string   `group:"To try it without --config:" placeholder:"KIND:NAME" help:"What identifies a user: cookie:NAME, api-key:HEADER or header:NAME. The last is a user ID set by an authenticating reverse proxy on this host."`
	Anonymous bool     `group:"To try it without --config:" help:"Accept requests without credentials. Otherwise they get 401."`
}

// Help returns the text that --help shows below the command's summary.
func (c *Command) Help() string {
	return "The settings of the configuration file are described at " +
		"https://github.com/retryproof/retryproof/blob/main/docs/tools/proxy-config.md"
}

// Run runs the proxy until ctx is cancelled, then waits up to 20 seconds for in-flight requests to
// finish.
func (c *Command) Run(ctx context.Context, out cli.Output) error {
	config, err := c.load()
	if err != nil {
		return err
	}

	log := config.newLogger(out.Stderr)
	front, err := config.NewServer(log)
	if err != nil {
		return err
	}
	operators, err := server.LoadTokens(server.TokenFile{
		Setting: config.source.Locate("admin.operators_file"),
		Path:    config.Admin.OperatorsFile,
		Role:    server.Operator,
		Names:   "name",
	}, server.TokenFile{
		Setting: config.source.Locate("admin.viewers_file"),
		Path:    config.Admin.ViewersFile,
		Role:    server.Viewer,
		Names:   "name",
	})
	if err != nil {
		return err
	}
	// This transport is discarded. It is built only so that --check also reports a bad upstream.ca_file.
	if _, err := config.newTransport(); err != nil {
		return err
	}

	if c.Check {
		if err := operators.CheckNotEmpty(); err != nil {
			return err
		}
		_, err := fmt.Fprintln(out.Stdout, "the configuration is valid")
		return err
	}

	// A proxy whose tokens have all been revoked must still be able to restart.
	if err := operators.CheckNotEmpty(); err != nil {
		log.Warn("a token file is empty, so it lets no one sign in to the console", "error", err)
	}

	s := &service{config: config, log: log, front: front, operators: operators}
	return server.LimitShutdown(ctx, func() error { return s.run(ctx, out) })
}

// load returns the proxy's validated configuration, read from the --config file or, without one,
// built from the other flags.
func (c *Command) load() (config *Config, err error) {
	hasInlineSettings := c.Upstream != "" || len(c.Route) > 0 || c.Caller != "" || c.Anonymous
	switch {
	case c.Config == "":
		config, err = c.fromFlags()
	case hasInlineSettings:
		return nil, cli.Misusef("--config cannot be combined with --upstream, --route, --caller or --anonymous")
	default:
		text, readErr := yamlfile.Read(c.Config)
		if readErr != nil {
			return nil, cli.Misusef("--config: %w", readErr)
		}
		config, err = ParseConfig(c.Config, text)
	}
	if err != nil {
		return nil, err
	}

	if config.secrets, err = cli.FingerprintSecrets(); err != nil {
		return nil, err
	}

	source := config.source
	if c.Listen != "" {
		config.Listen = c.Listen
		source.SetFlag("listen", "--listen")
		source.Check("listen", server.CheckAddress(c.Listen))
	}
	if c.Store != "" {
		config.Store = c.Store
		source.SetFlag("store", "--store")
	}
	source.Require(storeSyntax.MatchString(config.Store), "store",
		"expected postgres://…, mysql://…, dynamodb://REGION/TABLE, sqlite:PATH or memory")
	return config, source.Err()
}

var (
	storeSyntax   = regexp.MustCompile(`^((postgres(ql)?|mysql|dynamodb)://|sqlite:.|memory$)`)
	notInServices = regexp.MustCompile(`[^A-Za-z0-9._-]`)
)

// fromFlags builds and validates a configuration from --upstream, --route, --caller and --anonymous,
// for use without a file. Its errors name those flags instead of the settings.
func (c *Command) fromFlags() (*Config, error) {
	if c.Upstream == "" || len(c.Route) == 0 {
		return nil, cli.Misusef("proxy requires --config FILE, or --upstream and --route")
	}
	if c.Caller == "" && !c.Anonymous {
		return nil, cli.Misusef("--caller is required to tell users apart, " +
			"such as --caller cookie:sessionid; if the routes have no users, set --anonymous")
	}

	config := &Config{settings: defaultSettings(), source: yamlfile.New("proxy")}
	config.source.SetFlag("upstream", "--upstream")
	config.source.SetFlag("caller", "--caller")
	config.source.SetFlag("trusted_proxies", "--caller")
	config.Store = "sqlite:retryproof-proxy.db"
	config.Upstream.URL = c.Upstream
	if u := parseWebURL(c.Upstream); u != nil {
		// Name the service after the end of the host, in the form that upstream.name allows.
		const maxName = 58
		config.Upstream.Name = notInServices.ReplaceAllString(u.Host[max(len(u.Host)-maxName, 0):], "-")
	}

	kinds := map[string]*string{
		"cookie":  &config.Caller.Cookie,
		"header":  &config.Caller.Header,
		"api-key": &config.Caller.APIKey,
	}
	if kind, name, _ := strings.Cut(c.Caller, ":"); kinds[kind] != nil && name != "" {
		*kinds[kind] = name
	} else if c.Caller != "" {
		return nil, cli.Misusef("--caller %q: expected cookie:NAME, api-key:HEADER or header:NAME; "+
			"for JWTs and forward auth, use --config", c.Caller)
	}

	for i, text := range c.Route {
		config.Routes = append(config.Routes, routeSettings{Match: text, Anonymous: c.Anonymous})
		config.source.SetFlag(yamlfile.Index("routes", i), fmt.Sprintf("--route %q", text))
	}

	config.validate()
	return config, config.source.Err()
}

func (c *Config) newLogger(w io.Writer) *slog.Logger {
	var level slog.Level
	_ = level.UnmarshalText([]byte(c.Log.Level)) // already validated

	options := &slog.HandlerOptions{Level: level}
	if c.Log.Format == "json" {
		return server.NewLogger(slog.NewJSONHandler(w, options))
	}
	return server.NewLogger(slog.NewTextHandler(w, options))
}

// NewServer returns the HTTP server that serves [Proxy.Handler], with the TLS, connection limit,
// timeout and access log settings of c.
func (c *Config) NewServer(log *slog.Logger) (*server.Server, error) {
	front, err := server.New(server.Config{
		CertFile:       c.TLS.CertFile,
		KeyFile:        c.TLS.KeyFile,
		MaxConnections: c.Limits.Connections,
		AccessLog:      c.Log.Access,
		StallTimeout:   c.Limits.ClientStall,
		MaxBuffered:    int64(c.Limits.RequestBytes),
		Log:            log,
	})
	if err != nil {
		return nil, c.source.Wrap("tls", err)
	}
	return front, nil
}

// Handler returns p wrapped in middleware that records each request's duration as a metric.
func (p *Proxy) Handler() http.Handler { return p.metrics.Measure(p) }

// service holds the components of one proxy process.
type service struct {
	config    *Config
	log       *slog.Logger
	front     *server.Server
	operators *server.Tokens
}

// run opens the database, and serves the proxy and its admin listener until ctx ends. It then drains
// the requests in progress.
func (s *service) run(ctx context.Context, out cli.Output) (err error) {
	config := s.config
	db, err := drivers.Store(ctx, config.Store, slices.Concat(retryproof.Tables(), Tables()), open.MigrateSchema)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	if db.Kind == "memory" {
		s.log.Warn("the memory store loses its idempotency keys on exit; " +
			"retries after a restart are executed again")
	}

	proxy, err := New(config, db.DB, s.log)
	if err != nil {
		return err
	}
	defer proxy.Close()

	// Do not start if upstream.name or upstream.key_format has changed in a way that keeps retries from
	// matching their earlier requests. Other errors, such as a database outage, do not prevent the
	// start.
	if err := restore.Checked(ctx, proxy.client); errors.Is(err, retryproof.ErrUnsafeRelease) {
		return fmt.Errorf("%w\nIn the proxy's configuration, the service proxy.NAME is `name: NAME` under upstream, "+
			"Unrelated is `others: [NAME]`, and KeyFormat is key_format", err)
	}

	listener, err := cli.Listen(config.source.Locate("listen"), config.Listen)
	if err != nil {
		return err
	}
	defer func() { _ = listener.Close() }()

	ready := fmt.Sprintf("retryproof proxy is ready: %s → %s", s.front.URL(listener), config.Upstream.URL)
	if config.Admin.Listen != "" {
		address, stop, err := s.serveAdmin(proxy)
		if err != nil {
			return err
		}
		defer func() { _ = stop() }()
		ready += "; admin on " + address
	}

	ctx, stopTasks := cli.Essential(ctx, proxy.client.Run)
	defer func() { err = errors.Join(err, stopTasks()) }()

	failed := make(chan error, 1)
	go func() { failed <- s.front.Serve(listener, proxy.Handler()) }()
	fmt.Fprintln(out.Stdout, ready)

	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	s.log.Info("stopping: draining requests and background tasks")
	drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(config.lease(), 20*time.Second))
	defer cancel()
	if err := s.front.Shutdown(drain); err != nil {
		s.log.Warn("some requests did not finish before shutdown; " +
			"those on deduplicated routes may have an unknown outcome, as after a crash")
	}
	return nil
}

// serveAdmin serves the operator console, metrics and health checks on admin.listen. They need a
// separate listener, because every path on the public one is forwarded to the upstream.
func (s *service) serveAdmin(p *Proxy) (address string, stop func() error, err error) {
	ops := admin.New(p.client)
	console, err := ops.Handler(server.Console(s.operators, p.metrics))
	if err != nil {
		return "", nil, err
	}
	if err := extend.AddTask(p.client, s.operators.ReloadTask(s.log)); err != nil {
		return "", nil, err
	}

	mux := http.NewServeMux()
	mux.Handle("/admin/", console)
	mux.Handle("GET /metrics", p.metrics.Handler())
	mux.Handle("GET /readyz", ops.ReadyHandler())
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })

	listener, err := cli.Listen(s.config.source.Locate("admin.listen"), s.config.Admin.Listen)
	if err != nil {
		return "", nil, err
	}

	host, _, _ := net.SplitHostPort(s.config.Admin.Listen)
	hasTokens := s.config.Admin.OperatorsFile != "" || s.config.Admin.ViewersFile != ""
	plainTextTokens := hasTokens && s.config.TLS.CertFile == ""
	if plainTextTokens && !cli.Loopback(host) {
		s.log.Warn("operators' bearer tokens cross the network in plain text: " +
			"configure tls, or set admin.listen to a loopback address")
	}
	return listener.Addr().String(), s.front.ServePrivate(listener, s.operators, mux), nil
}
