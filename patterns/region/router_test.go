package region_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	retryclient "github.com/retryproof/retryproof/idempotency/client"
	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
)

// fixture runs two Regions on loopback, with handlers that echo the request.
type fixture struct {
	*testing.T
	addresses map[string]string
	mu        sync.Mutex
	ran       []string // the Region and the key of each request that a handler served
	last      http.Header
	// instead, if set, replaces the echo response.
	instead func(w http.ResponseWriter)
}

// newFixture starts the Regions, each with its own Homes.
func newFixture(t *testing.T, how region.Routing, homes map[string]region.Homes) *fixture {
	t.Helper()
	w := &fixture{T: t, addresses: map[string]string{}}
	handlers := map[string]http.Handler{}
	for name := range homes {
		server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			handlers[name].ServeHTTP(rw, r)
		}))
		t.Cleanup(server.Close)
		w.addresses[name] = server.URL + "/api"
	}

	for name, believed := range homes {
		router, err := region.New(region.Config{
			Here:    name,
			Regions: w.addresses,
			Home:    fixed(believed),
			Routing: how,
			Timeout: 5 * time.Second,
			Caller: func(r *http.Request) (string, error) {
				who, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
				if !ok {
					return "", errors.New("unauthenticated")
				}
				return who, nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}

		handlers[name] = http.StripPrefix("/api", router.Handler(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			w.serve(name, rw, r)
		})))
	}
	return w
}

func (w *fixture) serve(name string, rw http.ResponseWriter, r *http.Request) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ran, w.last = append(w.ran, name+" "+r.Header.Get(idempotency.HeaderKey)), r.Header.Clone()
	if w.instead != nil {
		w.instead(rw)
		return
	}
	body, _ := io.ReadAll(r.Body)
	rw.WriteHeader(http.StatusCreated)
	fmt.Fprintf(rw, "%s %s %s", r.Method, r.URL, body)
}

// send posts to a Region as ann.
func (w *fixture) send(client *http.Client, to string, headers ...string) (*http.Response, string) {
	w.Helper()
	r, err := http.NewRequestWithContext(
		w.Context(),
		http.MethodPost,
		w.addresses[to]+"/orders%2F7?a=b",
		strings.NewReader("tea"),
	)
	if err != nil {
		w.Fatal(err)
	}

	r.Header.Set("Authorization", "Bearer ann")
	r.Header.Set(idempotency.HeaderKey, "k1")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}

	response, err := client.Do(r)
	if err != nil {
		w.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()

	text, err := io.ReadAll(response.Body)
	if err != nil {
		w.Fatal(err)
	}
	return response, string(text)
}

func (w *fixture) wantRan(want ...string) {
	w.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if fmt.Sprint(w.ran) != fmt.Sprint(want) {
		w.Errorf("got %q, want %q", w.ran, want)
	}
	w.ran = nil
}

func fixed(homes region.Homes) func(context.Context, string) (string, error) {
	return func(_ context.Context, caller string) (string, error) { return homes.Of(caller), nil }
}

var atR1 = region.Homes{Regions: []string{"R1"}}

func TestRouter_ForwardsKeyAndArrivalTime(t *testing.T) {
	t.Parallel()
	w := newFixture(t, region.Forward, map[string]region.Homes{"R1": atR1, "R2": atR1})
	before := time.Now().Add(-time.Millisecond)
	for _, to := range []string{"R1", "R2"} {
		response, text := w.send(
			http.DefaultClient,
			to,
			"Origin",
			"https://shop.example",
			"X-Forwarded-For",
			"192.0.2.1",
			deadline.HeaderRequestStart,
			"t=1700000000",
		)
		if want := "POST /orders%2F7?a=b tea"; text != want ||
			response.StatusCode != http.StatusCreated || response.Header.Get(region.HeaderRegion) != "R1" {
			t.Errorf("through %s: got %s, %q, %v, want R1's response %q",
				to, response.Status, text, response.Header, want)
		}
		w.wantRan("R1 k1")
	}

	arrived, err := deadline.ParseRequestStart(w.last.Get(deadline.HeaderRequestStart))
	if err != nil || arrived.Before(before) || arrived.After(time.Now()) {
		t.Errorf("got arrival time %v, %v, want the arrival at R2", arrived, err)
	}
	if got := w.last.Get("X-Forwarded-For"); got != "192.0.2.1, 127.0.0.1" || w.last.Get("Origin") != "" {
		t.Errorf("got X-Forwarded-For %q and Origin %q, want both hops and no Origin", got, w.last.Get("Origin"))
	}
}

func TestRouter_ForwardsAtMostOnce(t *testing.T) {
	t.Parallel()
	w := newFixture(t, region.Forward, map[string]region.Homes{"R1": {Regions: []string{"R2"}}, "R2": atR1})
	response, text := w.send(http.DefaultClient, "R2")
	p, _ := idempotency.ParseProblem([]byte(text))
	if response.StatusCode != http.StatusServiceUnavailable || p.Code != retrytype.CodeUnavailable ||
		response.Header.Get(region.HeaderRegion) != "R1" {
		t.Errorf("got %s %s, want a retryable error from R1", response.Status, text)
	}
	w.wantRan()
}

func TestRouter_LostResponseIsUnknown(t *testing.T) {
	t.Parallel()
	w := newFixture(t, region.Forward, map[string]region.Homes{"R1": atR1, "R2": atR1})
	w.instead = func(http.ResponseWriter) { panic(http.ErrAbortHandler) }
	response, text := w.send(&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}, "R2")
	if p, _ := idempotency.ParseProblem([]byte(text)); response.StatusCode != http.StatusServiceUnavailable || p.Code != retrytype.CodeUnknown || p.RetryAfter == 0 {
		t.Errorf("got %s %s, want unknown", response.Status, text)
	}
}

// http.Transport retries a bodyless request with a key, and the retry fails to connect.
func TestRouter_DialErrorAfterSendIsUnknown(t *testing.T) {
	t.Parallel()
	ran := 0
	var home *httptest.Server
	home = httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		if ran++; ran == 2 {
			_ = home.Listener.Close()
			panic(http.ErrAbortHandler)
		}
	}))

	t.Cleanup(home.Close)
	router, err := region.New(region.Config{
		Here:      "R2",
		Home:      fixed(atR1),
		Regions:   map[string]string{"R1": home.URL, "R2": "https://r2.example"},
		Caller:    func(*http.Request) (string, error) { return "ann", nil },
		Transport: &http.Transport{},
	})
	if err != nil {
		t.Fatal(err)
	}

	for _, want := range []retrytype.Code{"", retrytype.CodeUnknown} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil)
		r.Header.Set(idempotency.HeaderKey, "k1")
		router.Handler(http.NotFoundHandler()).ServeHTTP(w, r)
		if p, _ := idempotency.ParseProblem(w.Body.Bytes()); p.Code != want {
			t.Errorf("got %d %s, want %q", w.Code, w.Body, want)
		}
	}
}

// http.DefaultTransport keeps only two idle connections per host, and reuses one that went silent.
func TestRouter_DefaultTransportKeepsConcurrentConnections(t *testing.T) {
	t.Parallel()
	const concurrent = 8

	var arrived sync.WaitGroup
	var connections sync.Map
	home := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		connections.Store(r.RemoteAddr, true)
		arrived.Done()
		arrived.Wait() // so that each request needs its own connection
	}))
	t.Cleanup(home.Close)

	router, err := region.New(region.Config{
		Here:    "R2",
		Home:    fixed(atR1),
		Regions: map[string]string{"R1": home.URL, "R2": "https://r2.example"},
		Caller:  func(*http.Request) (string, error) { return "ann", nil },
	})
	if err != nil {
		t.Fatal(err)
	}

	handler := router.Handler(http.NotFoundHandler())
	for range 2 {
		arrived.Add(concurrent)
		var sent sync.WaitGroup
		for range concurrent {
			sent.Go(func() {
				handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil))
			})
		}
		sent.Wait()
	}

	opened := 0
	for range connections.Range {
		opened++
	}
	if opened != concurrent {
		t.Errorf("got %d connections, want the first %d to be reused", opened, concurrent)
	}
}

func TestRouter_UnreachableHomeIsUnavailable(t *testing.T) {
	t.Parallel()
	const gone = "http://127.0.0.1:1" // a closed server's port could be reused by another test
	router, err := region.New(region.Config{
		Here:    "R2",
		Home:    fixed(atR1),
		Regions: map[string]string{"R1": gone, "R2": "https://r2.example"},
		Caller:  func(*http.Request) (string, error) { return "ann", nil },
	})
	if err != nil {
		t.Fatal(err)
	}

	w := httptest.NewRecorder()
	router.Handler(http.NotFoundHandler()).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", nil))
	if p, _ := idempotency.ParseProblem(w.Body.Bytes()); w.Code != http.StatusServiceUnavailable ||
		p.Code != retrytype.CodeUnavailable {
		t.Errorf("got %d %s, want unavailable", w.Code, w.Body)
	}
}

func TestRouter_ClientFollowsOnlyKnownRegions(t *testing.T) {
	t.Parallel()
	for _, how := range []region.Routing{region.Redirect, region.Reject} {
		w := newFixture(t, how, map[string]region.Homes{"R1": atR1, "R2": atR1})
		for _, known := range []bool{true, false} {
			c := retryclient.Config{MaxAttempts: 1}
			if known {
				c.Regions = []string{w.addresses["R1"], w.addresses["R2"]}
			}

			transport, err := retryclient.NewTransport(c)
			if err != nil {
				t.Fatal(err)
			}

			response, text := w.send(&http.Client{
				Transport:     transport,
				CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
			}, "R2")

			open, err := transport.Pending(context.Background())
			if err != nil {
				t.Fatal(err)
			}
			if known {
				if response.StatusCode != http.StatusCreated || text != "POST /orders%2F7?a=b tea" ||
					len(open) != 0 {
					t.Errorf("%v: got %s %q, pending %v, want R1's response", how, response.Status, text, open)
				}
				w.wantRan("R1 k1")
				continue
			}

			if response.StatusCode != http.StatusTemporaryRedirect &&
				response.StatusCode != http.StatusConflict || len(open) != 1 {
				t.Errorf("%v: got %s, pending %v, want a rejection and the key kept", how, response.Status, open)
			}
			w.wantRan()
		}
	}
}

func TestRouter_ServesUnauthenticatedRequestLocally(t *testing.T) {
	t.Parallel()
	w := newFixture(t, region.Forward, map[string]region.Homes{"R1": atR1, "R2": atR1})
	w.send(http.DefaultClient, "R2", "Authorization", "")
	w.wantRan("R2 k1")
}

func TestNew_RejectsInsecureAndUnknownRegions(t *testing.T) {
	t.Parallel()
	_, err := region.New(region.Config{
		Here:    "R3",
		Timeout: -1,
		Regions: map[string]string{"R1": "http://r1.example", "R2": "r2.example"},
	})

	for _, want := range []string{"R1:", "R2:", "Home", "Here", "R3", "Timeout", "Caller"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	if _, err := retryclient.NewTransport(retryclient.Config{Regions: []string{"http://r1.example"}}); err == nil {
		t.Error("the client: got no error, want one")
	}
	if _, err := region.New(region.Config{}); err != nil {
		t.Errorf("the zero value: got %v, want none", err)
	}
}
