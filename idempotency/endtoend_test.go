package idempotency_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/idempotency/client"
	"github.com/retryproof/retryproof/store/memory"
)

// roundTrip is a transport made of a function.
type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// The connection breaks after 0.2 s while the first request keeps running.
func TestClient_RetryReturnsSoonAfterFirstAttempt(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct {
		work, latest time.Duration
		dropPrefer   bool // a proxy removes the Prefer header
	}{
		"0.6 s":                     {600 * time.Millisecond, 700 * time.Millisecond, false},
		"3 s":                       {3 * time.Second, 3500 * time.Millisecond, false},
		"0.6 s, without Prefer":     {600 * time.Millisecond, 1700 * time.Millisecond, true},
		"done before it is noticed": {100 * time.Millisecond, 400 * time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				rp, err := retryproof.New(memory.New(), retryproof.Config{Service: "test"})
				if err != nil {
					t.Fatal(err)
				}
				keys, err := idempotency.New(rp, idempotency.Config{Caller: bearer}).Middleware("test", idempotency.External{Repeat: retryproof.Never()})
				if err != nil {
					t.Fatal(err)
				}

				runs := 0
				server := keys.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					runs++
					time.Sleep(c.work)
					w.WriteHeader(http.StatusCreated)
				}))
				first := true
				transport, err := client.NewTransport(client.Config{Base: roundTrip(func(r *http.Request) (*http.Response, error) {
					if c.dropPrefer {
						r.Header.Del("Prefer")
					}
					response := httptest.NewRecorder()
					if first {
						first = false
						go server.ServeHTTP(response, r)
						time.Sleep(200 * time.Millisecond)
						return nil, errors.New("connection reset")
					}
					server.ServeHTTP(response, r)
					return response.Result(), nil
				}), Clock: clock.System()})
				if err != nil {
					t.Fatal(err)
				}
				began := time.Now()
				resp, err := transport.RoundTrip(req{}.request())
				if err != nil {
					t.Fatal(err)
				}
				took := time.Since(began)
				if resp.Header.Get(idempotency.HeaderReplayed) != "true" {
					t.Error("the response is not a replay")
				}
				if resp.StatusCode != http.StatusCreated || runs != 1 || took < c.work || took > c.latest {
					t.Errorf("got %d after %v and %d runs, want 201 by %v, once", resp.StatusCode, took, runs, c.latest)
				}
			})
		})
	}
}

// Responses are lost after the charge, and the client process restarts between taps.
func TestClient_ChargesOnceAcrossRestarts(t *testing.T) {
	t.Parallel()
	charges := map[string]int{}
	w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
		charges[derivedKey(r)]++
		rw.WriteHeader(http.StatusCreated)
		_, _ = io.WriteString(rw, `{"state":"SUCCEEDED"}`)
	})

	lose := 3
	srv := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if lose > 0 {
			lose--
			w.next.ServeHTTP(httptest.NewRecorder(), r) // the handler runs, but its response is lost
			panic(http.ErrAbortHandler)
		}
		w.next.ServeHTTP(rw, r)
	}))
	defer srv.Close()
	dir := t.TempDir()
	tap := func() (*http.Response, error) {
		journal, err := client.OpenFileJournal(dir)
		if err != nil {
			t.Fatal(err)
		}
		transport, err := client.NewTransport(client.Config{Journal: journal, MaxAttempts: 2, Clock: w.clock})
		if err != nil {
			t.Fatal(err)
		}
		ctx := client.WithIntent(context.Background(), "order-42-pay")
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, srv.URL+"/payments", strings.NewReader(`{"amount":3000}`))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer u1")
		r.Header.Set("Content-Type", "application/json")
		return (&http.Client{Transport: transport}).Do(r)
	}
	if resp, err := tap(); err == nil {
		_ = resp.Body.Close()
		t.Fatalf("got %d, want no response at first", resp.StatusCode)
	}

	for range 2 {
		resp, err := tap()
		if err != nil {
			t.Fatal(err)
		}
		if got := bodyOf(t, resp); resp.StatusCode != http.StatusCreated ||
			got != `{"state":"SUCCEEDED"}` || resp.Header.Get(idempotency.HeaderReplayed) != "true" {
			t.Errorf("got %d %q, want the stored 201", resp.StatusCode, got)
		}
		_ = resp.Body.Close()
	}

	w.wantRuns(1)
	if len(charges) != 1 {
		t.Errorf("charges: got %v, want one", charges)
	}
}

func TestClient_IgnoresMultipartBoundary(t *testing.T) {
	t.Parallel()
	w := newFixture(t, idempotency.Config{}, ok("paid"))
	serve := func(r *http.Request) (*http.Response, error) {
		rec := httptest.NewRecorder()
		w.next.ServeHTTP(rec, r)
		return rec.Result(), nil
	}

	transport, err := client.NewTransport(client.Config{Base: roundTrip(serve), Clock: w.clock, MaxAttempts: 1})
	if err != nil {
		t.Fatal(err)
	}

	for _, boundary := range []string{"B1", "B2"} {
		r := parts(t, boundary, "amount", "3000").req().request()
		r.Header.Del(idempotency.HeaderKey)
		resp, err := transport.RoundTrip(r.WithContext(client.WithIntent(t.Context(), "order-42-pay")))
		if err != nil {
			t.Fatal(err)
		}
		bodyOf(t, resp)
		_ = resp.Body.Close()
	}

	w.wantRuns(1)
}
