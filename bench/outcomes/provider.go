package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

type providerKind string

const (
	deduplicates providerKind = "Deduplicates"
	searchable   providerKind = "Can only be searched"
	neither      providerKind = "Does neither"
)

// A provider is an HTTP service that counts effects by the number of the call, whatever its key.
type provider struct {
	kind    providerKind
	dir     string
	server  *http.Server
	failing atomic.Bool

	mu        sync.Mutex
	keys      map[string]bool
	histories [calls]history
}

func providerSocket(dir string) string { return filepath.Join(dir, "provider") }

func (p *provider) start() error {
	listener, err := net.Listen("unix", providerSocket(p.dir))
	if err != nil {
		return err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST /{key}/{number}", p.call)
	mux.HandleFunc("GET /{key}", p.search)
	server := &http.Server{Handler: mux, ReadHeaderTimeout: callTimeout}
	go func() { _ = server.Serve(listener) }() // until Close
	p.server = server
	return nil
}

// outage first returns errors that say nothing about the effect, and then refuses connections.
func (p *provider) outage() error {
	p.failing.Store(true)
	time.Sleep(downtime)

	if err := p.server.Close(); err != nil {
		return err
	}
	time.Sleep(downtime)

	p.failing.Store(false)
	return p.start()
}

func (p *provider) call(w http.ResponseWriter, r *http.Request) {
	number, err := strconv.Atoi(r.PathValue("number"))
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	accepted := !p.failing.Load()
	if accepted {
		p.apply(r.PathValue("key"), number)
	}
	time.Sleep(latency(number))

	failed := !accepted || p.failing.Load() || r.Context().Err() != nil
	if !failed {
		return
	}
	w.WriteHeader(http.StatusInternalServerError)
	if accepted {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.histories[number].cutOff = true
	}
}

// latency is 1 to 3 seconds. It varies so that the workers do not move in step, and is long so that
// a fault finds them in a call even on a busy machine.
func latency(n int) time.Duration { return time.Duration(1000+n*773%2000) * time.Millisecond }

func (p *provider) apply(key string, number int) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.kind == deduplicates && p.keys[key] {
		return
	}
	p.keys[key] = true
	p.histories[number].effects++
}

func (p *provider) search(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.failing.Load() {
		w.WriteHeader(http.StatusInternalServerError)
	} else if !p.keys[r.PathValue("key")] {
		w.WriteHeader(http.StatusNotFound)
	}
}

func (p *provider) snapshot() []history {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.histories[:])
}

// providerClient is the SDK that every library uses. It never resends a request.
type providerClient struct {
	kind providerKind
	http *http.Client
}

var errNotFound = errors.New("the provider has no such call")

func newProviderClient(kind providerKind, dir string) providerClient {
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", providerSocket(dir))
		},
	}
	return providerClient{kind, &http.Client{Transport: transport, Timeout: callTimeout}}
}

func (c providerClient) call(ctx context.Context, key string, number int) error {
	return c.send(ctx, http.MethodPost, key+"/"+strconv.Itoa(number))
}

func (c providerClient) search(ctx context.Context, key string) error {
	return c.send(ctx, http.MethodGet, key)
}

// callUnlessFound is the body of a job or step, as idempotent as the provider allows.
func (c providerClient) callUnlessFound(ctx context.Context, key string, number int) error {
	if c.kind == searchable {
		if err := c.search(ctx, key); !errors.Is(err, errNotFound) {
			return err
		}
	}
	return c.call(ctx, key, number)
}

func (c providerClient) send(ctx context.Context, method, path string) error {
	request, err := http.NewRequestWithContext(ctx, method, "http://provider/"+path, nil)
	if err != nil {
		return err
	}
	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()

	switch response.StatusCode {
	case http.StatusOK:
		return nil
	case http.StatusNotFound:
		return errNotFound
	}
	return fmt.Errorf("the provider returned %s", response.Status)
}

// neverSent reports whether err proves that a call had no effect.
func neverSent(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
