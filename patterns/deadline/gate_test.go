package deadline_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// through sends a request that is queued for wait before it reaches the gate.
func (l *fixture) through(
	g deadline.GateConfig,
	wait time.Duration,
	r *http.Request,
) (response *httptest.ResponseRecorder, ran bool) {
	l.t.Helper()
	g.Clock = l.clock
	g.Observe = func(o deadline.Observation) { l.seen = append(l.seen, o.What) }
	gate, err := deadline.NewGate(g)
	if err != nil {
		l.t.Fatal(err)
	}

	inner := gate.Handler(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { ran = true }))
	queue := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		l.clock.Advance(wait)
		inner.ServeHTTP(w, r)
	})

	response = httptest.NewRecorder()
	l.arrivals.Handler(queue).ServeHTTP(response, r)
	return response, ran
}

func TestGate_ShedsQueuedRequests(t *testing.T) {
	for name, c := range map[string]struct {
		wait   time.Duration
		stamp  time.Duration
		passes bool
	}{
		"no wait":             {0, 0, true},
		"almost MaxWait":      {2*time.Second - time.Microsecond, 0, true},
		"exactly MaxWait":     {2 * time.Second, 0, false},
		"longer":              {2*time.Second + time.Microsecond, 0, false},
		"waited at the proxy": {0, 2001 * time.Millisecond, false},
		"waited at both":      {1500 * time.Millisecond, 1500 * time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			l := newFixture(t)
			w, ran := l.through(deadline.GateConfig{
				Arrived:    l.arrivals.Arrived,
				RetryAfter: 3 * time.Second,
			}, c.wait, request(proxy, requestStart, stamp(c.stamp)))
			if ran != c.passes {
				t.Fatalf("got ran %v, want %v", ran, c.passes)
			}
			if c.passes {
				return
			}

			p, ok := idempotency.ParseProblem(w.Body.Bytes())
			if w.Code != http.StatusServiceUnavailable || !ok || p.Code != retrytype.CodeTooLate ||
				w.Header().Get("Retry-After") != "3" {
				t.Errorf("got %d, %+v, Retry-After %q, want 503 too-late", w.Code, p, w.Header().Get("Retry-After"))
			}
			if got := strings.Join(l.seen, " "); got != "used shed" {
				t.Errorf("observed %q, want used shed", got)
			}
		})
	}
}

func TestGate_RejectsExpiredKeys(t *testing.T) {
	for name, c := range map[string]struct {
		memory   time.Duration
		first    string
		status   int
		observed string
	}{
		"off by default":  {0, "Sun, 01 Mar 2020 10:00:00 GMT", 200, "missing"},
		"no header":       {time.Hour, "", 200, "missing"},
		"inside":          {time.Hour, "Sun, 01 Mar 2026 09:00:00 GMT", 200, "missing"},
		"outside":         {time.Hour, "Sun, 01 Mar 2026 08:59:59 GMT", 412, "missing expired"},
		"in the future":   {time.Hour, "Sun, 01 Mar 2026 11:00:00 GMT", 200, "missing"},
		"cannot be read":  {time.Hour, "an hour ago", 400, "missing malformed"},
		"not read if off": {0, "an hour ago", 200, "missing"},
	} {
		t.Run(name, func(t *testing.T) {
			l := newFixture(t)
			r := request(proxy)
			if c.first != "" {
				r.Header.Set(deadline.HeaderFirstSent, c.first)
			}

			w, ran := l.through(deadline.GateConfig{Retention: c.memory, Arrived: l.arrivals.Arrived}, 0, r)
			if w.Code != c.status || ran != (c.status == 200) {
				t.Errorf("got %d, ran %v, want %d", w.Code, ran, c.status)
			}
			if got := strings.Join(l.seen, " "); got != c.observed {
				t.Errorf("observed %q, want %q", got, c.observed)
			}
			if c.status != 200 && w.Header().Get("Repeatability-Result") != "rejected" {
				t.Error("missing Repeatability-Result: rejected")
			}
		})
	}
}

// An earlier attempt may have succeeded, so the response must not look like a stored result.
func TestGate_ExpiredKeyIsNotAFinalResult(t *testing.T) {
	l := newFixture(t)
	r := request(proxy, deadline.HeaderFirstSent, "Sun, 01 Mar 2020 10:00:00 GMT")
	w, _ := l.through(deadline.GateConfig{Retention: time.Hour}, 0, r)
	p, ok := idempotency.ParseProblem(w.Body.Bytes())
	if !ok || p.Code != deadline.CodeKeyExpired {
		t.Errorf("got %+v, want CodeKeyExpired", p)
	}

	for _, header := range []string{idempotency.HeaderReplayed, idempotency.HeaderExpires} {
		if got := w.Header().Get(header); got != "" {
			t.Errorf("got %s: %s, want no such header", header, got)
		}
	}
}

func TestNewGate_ReportsAllConfigErrors(t *testing.T) {
	t.Parallel()
	_, err := deadline.NewGate(deadline.GateConfig{MaxWait: -1})
	for _, want := range []string{"MaxWait", "Arrived"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// The request waits 12 s after the load balancer timestamps it.
func TestArrived_LateRequestDoesNotRun(t *testing.T) {
	l := newFixture(t)
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop", Clock: l.clock})
	if err != nil {
		t.Fatal(err)
	}

	op, err := retryproof.Define(client, "charge", retryproof.Operation[store.DB, int, int, int]{
		Repeat: retryproof.Never(),
		Call: func(context.Context, string, int) (int, error) {
			t.Error("the provider was called")
			return 0, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	l.clock.Advance(12 * time.Second)
	arrived := l.arrivals.Arrived(request(proxy, requestStart, stamp(-20*time.Millisecond)))
	_, err = op.Do(t.Context(), retrytype.Scope{Key: "K1"}, 3000, core.WithArrival(arrived))
	if retrytype.CodeOf(err) != retrytype.CodeTooLate {
		t.Errorf("got %v, want CodeTooLate", err)
	}
	if got := strings.Join(l.seen, " "); got != "used" {
		t.Errorf("observed %q, want used", got)
	}
}
