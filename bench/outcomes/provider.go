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
	"time"
)

// An offer is what a provider has against duplicates.
type offer struct {
	keyLifetime time.Duration // zero if it does not deduplicate
	hasSearch   bool
	searchLag   time.Duration // from an effect until the search shows it
}

func (o offer) String() string {
	label := "no keys"
	if o.keyLifetime > 0 {
		label = "keys last " + formatDuration(o.keyLifetime)
	}
	if !o.hasSearch {
		return label + ", no search"
	}
	return label + ", search lags " + formatDuration(o.searchLag)
}

// A fate is what the network does to a request. Unless it is delivered, the worker gets a 500.
type fate int

const (
	delivered fate = iota
	replyLost
	dropped
	landsLate // it takes effect after drill.lateBy
)

type health int

const (
	healthy health = iota
	callsFail
	allFails // the search too
)

// A provider is an HTTP service that counts effects by the number of the call, whatever its key.
type provider struct {
	scenario
	dir    string
	server *http.Server

	mu        sync.Mutex
	health    health
	effects   map[string][]time.Time // by key, oldest first
	histories []history
}

func newProvider(s scenario, dir string) *provider {
	return &provider{
		scenario:  s,
		dir:       dir,
		effects:   map[string][]time.Time{},
		histories: make([]history, s.drill.calls),
	}
}

func (p *provider) setHealth(h health) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.health = h
}

func providerSocket(dir string) string { return filepath.Join(dir, "provider") }

// start serves the provider's API on a Unix socket in p.dir, until p.server is closed.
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

// outage makes the provider unavailable in two phases, each of which lasts for downtime. It first
// responds with status 500, from which a worker cannot tell whether its call took effect. It then
// refuses connections. Afterwards, the provider starts again.
func (p *provider) outage() error {
	p.setHealth(allFails)
	time.Sleep(downtime)

	if err := p.server.Close(); err != nil {
		return err
	}
	time.Sleep(downtime)

	p.setHealth(healthy)
	return p.start()
}

// call handles a request to make a call. Any effect happens first, and the response follows after a
// delay. It is 200 only if the request was delivered normally, the provider is healthy and the
// worker is still waiting.
func (p *provider) call(w http.ResponseWriter, r *http.Request) {
	number, err := strconv.Atoi(r.PathValue("number"))
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	f := p.receive(r.PathValue("key"), number)
	time.Sleep(latency(number))

	p.mu.Lock()
	defer p.mu.Unlock()

	if f == delivered && p.health == healthy && r.Context().Err() == nil {
		return
	}
	w.WriteHeader(http.StatusInternalServerError)
	if f != dropped { // the call takes effect, but the worker does not learn that
		p.histories[number].cutOff = true
	}
}

// receive counts a request, and decides whether it takes effect now, later or never. Only a call's
// first request can meet a network fault. An unhealthy provider drops every request.
func (p *provider) receive(key string, number int) fate {
	p.mu.Lock()
	defer p.mu.Unlock()

	h := &p.histories[number]
	h.requests++
	if p.health != healthy {
		return dropped
	}

	f := delivered
	if h.requests == 1 && p.drill.firstRequest != nil {
		f = p.drill.firstRequest(number)
	}
	switch f {
	case delivered, replyLost:
		p.apply(key, number)
	case landsLate:
		h.underway = true
		time.AfterFunc(p.drill.lateBy, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			h.underway = false
			p.apply(key, number)
		})
	case dropped:
	}
	return f
}

// latency returns how long the provider takes to respond to call number n, which is 1 to 3 seconds. It
// varies with n, so that the workers do not move in step. It is long, so that a fault finds the
// workers in the middle of a call even on a busy machine.
func latency(n int) time.Duration { return time.Duration(1000+n*773%2000) * time.Millisecond }

// apply records one effect of the call, unless the provider still remembers its idempotency key.
// The caller must hold p.mu, as for remembers and shows.
func (p *provider) apply(key string, number int) {
	if p.remembers(key) {
		return
	}
	p.effects[key] = append(p.effects[key], time.Now())
	p.histories[number].effects++
}

func (p *provider) remembers(key string) bool {
	times := p.effects[key]
	return len(times) > 0 && time.Since(times[len(times)-1]) < p.offer.keyLifetime
}

func (p *provider) shows(key string) (effects int) {
	for _, at := range p.effects[key] {
		if time.Since(at) >= p.offer.searchLag {
			effects++
		}
	}
	return effects
}

// search responds with 200 if the provider's search, which may lag, shows one effect for the key,
// with 300 if it shows several, and otherwise with 404.
func (p *provider) search(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()

	switch effects := p.shows(r.PathValue("key")); {
	case p.health == allFails:
		w.WriteHeader(http.StatusInternalServerError)
	case effects == 0:
		w.WriteHeader(http.StatusNotFound)
	case effects > 1:
		w.WriteHeader(http.StatusMultipleChoices)
	}
}

func (p *provider) snapshot() []history {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.histories)
}

var errSeveral = errors.New("the call has taken effect several times")

// providerClient is the SDK that every library uses. It never resends a request.
type providerClient struct {
	offer offer
	http  *http.Client
}

var errNotFound = errors.New("the provider has no such call")

func newProviderClient(o offer, dir string) providerClient {
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", providerSocket(dir))
		},
	}
	return providerClient{o, &http.Client{Transport: transport, Timeout: callTimeout}}
}

func (c providerClient) call(ctx context.Context, key string, number int) error {
	return c.send(ctx, http.MethodPost, key+"/"+strconv.Itoa(number))
}

func (c providerClient) search(ctx context.Context, key string) error {
	return c.send(ctx, http.MethodGet, key)
}

// callUnlessFound is the body of a River job or a DBOS step. If the provider has a search, it makes
// the call only if the search does not find an earlier one. That is as idempotent as the provider
// allows.
func (c providerClient) callUnlessFound(ctx context.Context, key string, number int) error {
	if c.offer.hasSearch {
		err := c.search(ctx, key)
		if errors.Is(err, errSeveral) {
			return nil
		}
		if !errors.Is(err, errNotFound) {
			return err
		}
	}
	return c.call(ctx, key, number)
}

// send makes one request to the provider. It returns errNotFound for a 404.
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
	case http.StatusMultipleChoices:
		return errSeveral
	}
	return fmt.Errorf("the provider returned %s", response.Status)
}

// neverSent reports whether err proves that a call had no effect.
func neverSent(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
