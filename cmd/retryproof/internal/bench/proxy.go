package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/proxy"
)

// proxyResult is the output of the benchmark that compares "retryproof proxy" with
// httputil.ReverseProxy. Each CPU time also includes the load generator and the upstream server.
type proxyResult struct {
	Store   string `json:"store"`
	Clients int    `json:"clients"`

	Direct    speed `json:"direct"`    // requests straight to the upstream, without a proxy
	Reference speed `json:"reference"` // requests through a standard httputil.ReverseProxy
	Plain     speed `json:"plain"`     // requests that retryproof proxy forwards without deduplication
	Keyed     speed `json:"keyed"`     // requests that retryproof proxy deduplicates by key

	// CPURatio is the CPU time that retryproof proxy adds to a pass-through request, divided by
	// what httputil.ReverseProxy adds: (Plain.CPU - Direct.CPU) / (Reference.CPU - Direct.CPU).
	CPURatio float64 `json:"cpu_ratio"`
}

// proxyRounds is the number of rounds in the proxy benchmark. Each round briefly measures every
// setup (no proxy, httputil.ReverseProxy, retryproof proxy) in turn, so that other load on the
// machine affects all of them alike.
const proxyRounds = 10

func (c *Command) proxy(ctx context.Context, out cli.Output, store open.OpenedStore) error {
	service, stopService, err := serveLocal(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(http.StatusCreated)
		_, _ = io.WriteString(w, `{"id":1}`)
	}))
	if err != nil {
		return err
	}
	defer stopService()

	target, _ := url.Parse(service) // built by serveLocal
	standard := httputil.NewSingleHostReverseProxy(target)
	standard.Transport = &http.Transport{MaxIdleConnsPerHost: c.Clients}
	reference, stopReference, err := serveLocal(standard)
	if err != nil {
		return err
	}
	defer stopReference()

	front, stopFront, err := serveProxy(ctx, service, store)
	if err != nil {
		return err
	}
	defer stopFront()

	r := proxyResult{Store: store.Kind, Clients: c.Clients}
	urls := []string{service, reference, front + "/plain", front + "/keyed"}
	if err := c.alternate(ctx, urls, []*speed{&r.Direct, &r.Reference, &r.Plain, &r.Keyed}); err != nil {
		return err
	}

	r.CPURatio = ratio(r.Plain.CPU-r.Direct.CPU, r.Reference.CPU-r.Direct.CPU)
	if c.Format == "json" {
		return out.JSON(r)
	}

	fmt.Fprintf(out.Stdout, "proxy on %s, %d clients\n", r.Store, r.Clients)
	show := func(name string, m speed) {
		fmt.Fprintf(out.Stdout, "%-22s %.0f/s, p50 %.2f ms, p99 %.2f ms, %.0f µs of CPU each\n",
			name, m.PerSecond, m.P50ms, m.P99ms, m.CPU)
	}
	show("no proxy", r.Direct)
	show("httputil.ReverseProxy", r.Reference)
	show("pass-through", r.Plain)
	show("with keys", r.Keyed)

	_, err = fmt.Fprintf(out.Stdout, "on pass-through routes (no idempotency keys), "+
		"the proxy's CPU overhead is %.2f times that of httputil.ReverseProxy\n", r.CPURatio)
	return err
}

// alternate measures POST requests to each URL in turn, for proxyRounds rounds. It stores the mean
// for urls[i] in results[i].
func (c *Command) alternate(ctx context.Context, urls []string, results []*speed) error {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: c.Clients}}
	cpu := openCPUClock(ctx, c.Store)

	for range proxyRounds {
		for i, url := range urls {
			run := rand.Text()
			post := func(ctx context.Context, worker, n int) error {
				return postOnce(ctx, client, url, fmt.Sprintf("%s-%d-%d", run, worker, n))
			}
			m, err := measure(ctx, cpu, c.Clients, c.Duration/proxyRounds, one(post))
			if err != nil {
				return err
			}

			mean := results[i]
			mean.PerSecond += m.PerSecond / proxyRounds
			mean.P50ms += m.P50ms / proxyRounds
			mean.P99ms += m.P99ms / proxyRounds
			mean.CPU += m.CPU / proxyRounds
		}
	}
	return nil
}

// serveProxy starts an in-process idempotency proxy in front of upstream, with the same HTTP
// server, limits and metrics as "retryproof proxy".
func serveProxy(ctx context.Context, upstream string, store open.OpenedStore) (address string, stop func(), err error) {
	const file = "{upstream: {name: bench, url: %q}, routes: [{match: POST /keyed, anonymous: true}]}"
	config, err := proxy.ParseConfig("bench", fmt.Appendf(nil, file, upstream))
	if err != nil {
		return "", nil, err
	}

	log := slog.New(slog.DiscardHandler) // each key on the unprotected route would be logged
	server, err := config.NewServer(log)
	if err != nil {
		return "", nil, err
	}
	p, err := proxy.New(config, store.DB, log)
	if err != nil {
		return "", nil, err
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		p.Close()
		return "", nil, err
	}
	go func() { _ = server.Serve(listener, p.Handler()) }()

	return server.URL(listener), func() {
		_ = server.Shutdown(ctx)
		p.Close()
	}, nil
}

// serveLocal serves handler on a free loopback port.
func serveLocal(handler http.Handler) (address string, stop func(), err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", nil, err
	}
	server := &http.Server{Handler: handler, ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }()
	return "http://" + listener.Addr().String(), func() { _ = server.Close() }, nil
}

// postOnce sends a small request with an idempotency key and expects 201.
func postOnce(ctx context.Context, client *http.Client, url, key string) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(`{"item":"tea"}`))
	if err != nil {
		return err
	}

	r.Header.Set("Idempotency-Key", key)
	resp, err := client.Do(r)
	if err != nil {
		return err
	}

	_, err = io.Copy(io.Discard, resp.Body)
	if resp.StatusCode != http.StatusCreated {
		err = fmt.Errorf("bench: request returned %s", resp.Status)
	}

	return cmp.Or(err, resp.Body.Close())
}
