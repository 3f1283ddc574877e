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
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/proxy"
)

// proxyResult compares a protected route with a pass-through route (a plain httputil.ReverseProxy)
// on the same proxy. CPU time covers the client, the proxy and the upstream.
type proxyResult struct {
	Store   string `json:"store"`
	Clients int    `json:"clients"`
	Keyed   speed  `json:"keyed"`
	Plain   speed  `json:"plain"`
}

// proxy measures the pass-through route, then the protected one.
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

	handler, err := (&proxy.RunCommand{
		Upstream:    service,
		Route:       []string{"POST /keyed"},
		Caller:      []string{"Authorization"},
		KeyHeader:   "Idempotency-Key",
		Deadline:    30 * time.Second,
		Margin:      time.Second,
		ResponseTTL: time.Hour,
	}).New(store.DB, slog.Default())
	if err != nil {
		return err
	}

	front, stopFront, err := serveLocal(handler)
	if err != nil {
		return err
	}
	defer stopFront()

	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: c.Clients}}
	run := rand.Text()
	result := proxyResult{Store: store.Kind, Clients: c.Clients}
	cpu := openCPUClock(ctx, c.Store)
	through := func(path string) (speed, error) {
		return measure(ctx, cpu, c.Clients, c.Duration, one(func(ctx context.Context, worker, n int) error {
			return postOnce(ctx, client, front+path, fmt.Sprintf("%s-%d-%d", run, worker, n))
		}))
	}
	if result.Plain, err = through("/plain"); err != nil {
		return err
	}

	if result.Keyed, err = through("/keyed"); err != nil {
		return err
	}
	if c.Format == "json" {
		return out.JSON(result)
	}

	show := func(m speed) string {
		return fmt.Sprintf("%.0f/s, p50 %.2f ms, p99 %.2f ms, %.0f µs of CPU each",
			m.PerSecond, m.P50ms, m.P99ms, m.CPU)
	}

	_, err = fmt.Fprintf(out.Stdout, "proxy on %s, %d clients: with keys %s; without %s\n",
		result.Store, c.Clients, show(result.Keyed), show(result.Plain))
	return err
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
