package retrytest_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// These tests cover the options. Those in examples/orders find planted bugs on SQL databases.

type (
	testCase = retrytest.Case[store.DB]
	process  = retrytest.Process[store.DB]
)

type reporter struct {
	testing.TB
	report string
}

func (r *reporter) Error(args ...any) { r.report = fmt.Sprint(args...) }

// mailCase sends an email at most once, through a provider without idempotency keys.
func mailCase(respond func(http.ResponseWriter)) testCase {
	var sent atomic.Int64
	start := func(p *process) (http.Handler, error) {
		send, err := retryproof.Define(p.Client, "mail", retryproof.Operation[store.DB, string, bool, bool]{
			Repeat: retryproof.Never(),
			Call: func(ctx context.Context, _, _ string) (bool, error) {
				return true, p.Call(ctx, "send mail", func() error { sent.Add(1); return nil })
			},
		})

		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			scope := retrytype.Scope{Key: retrytype.Key(r.Header.Get("Idempotency-Key"))}
			if _, err := send.Do(r.Context(), scope, "hello"); err != nil {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			respond(w)
		}), err
	}

	return testCase{
		Start:        start,
		Request:      func(string) *http.Request { return httptest.NewRequest(http.MethodPost, "/", http.NoBody) },
		Count:        func() retrytest.Counts { return retrytest.Counts{"emails": sent.Load()} },
		AllowUnknown: true,
	}
}

func TestRun_Options(t *testing.T) {
	t.Parallel()
	var responses atomic.Int64
	varying := func(w http.ResponseWriter) { fmt.Fprint(w, responses.Add(1)) }
	status := func(code int) testCase { return mailCase(func(w http.ResponseWriter) { w.WriteHeader(code) }) }
	start := func(h http.Handler, err error) func(*process) (http.Handler, error) {
		return func(*process) (http.Handler, error) { return h, err }
	}

	for name, test := range map[string]struct {
		change func(*testCase)
		want   string // empty if the case passes
	}{
		"unknown allowed":     {func(*testCase) {}, ""},
		"unknown not allowed": {func(c *testCase) { c.AllowUnknown = false }, "no final response"},
		"always failing":      {func(c *testCase) { *c = status(500) }, "no final response"},
		"unexpected 4xx":      {func(c *testCase) { *c = status(402) }, "402"},
		"expected 4xx":        {func(c *testCase) { *c = status(402); c.Status = 402 }, ""},
		"other status":        {func(c *testCase) { c.Status = 201 }, "want 201"},
		"different replay":    {func(c *testCase) { *c = mailCase(varying) }, "a retry returned"},
		"difference allowed":  {func(c *testCase) { *c = mailCase(varying); c.AllowDifferentReplay = true }, ""},
		"panic":               {func(c *testCase) { *c = mailCase(nil) }, "nil pointer"},
		"misspelled total":    {func(c *testCase) { c.Want = retrytest.Counts{"email": 1} }, "Case.Want"},
		"no totals":           {func(c *testCase) { c.Count = func() retrytest.Counts { return nil } }, "Case.Count"},
		"no Count":            {func(c *testCase) { c.Count = nil }, "Case.Count"},
		"no Start":            {func(c *testCase) { c.Start = nil }, "Case.Start"},
		"no Request":          {func(c *testCase) { c.Request = nil }, "Case.Request"},
		"no handler":          {func(c *testCase) { c.Start = start(nil, nil) }, "Case.Start"},
		"Start fails":         {func(c *testCase) { c.Start = start(nil, errors.New("boom")) }, "boom"},
		"negative MaxFaults":  {func(c *testCase) { c.MaxFaults = -1 }, "Case.MaxFaults"},
		"nothing to inject": {func(c *testCase) {
			c.Start, c.Status, c.Want = start(http.NotFoundHandler(), nil), 404, retrytest.Counts{"emails": 0}
		}, "Process.Client"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := status(200)
			test.change(&c)

			if got := run(t, c); !strings.Contains(got, test.want) || test.want == "" && got != "" {
				t.Errorf("got report %q, want %q", got, test.want)
			}
		})
	}
}

// run returns the report of a case. The fake clock makes races independent of the machine's speed.
func run(t *testing.T, c testCase) (report string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &reporter{TB: t}
		retrytest.Run(r, memory.New(), c)
		report = r.report
	})
	return report
}

func TestRun_FindsBugThatNeedsTwoFaults(t *testing.T) {
	t.Parallel()
	c := testCase{
		Start: func(p *process) (http.Handler, error) {
			return nil, p.Client.Subscribe("forward", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
				if m.Type != "in" || m.Attempt > 2 { // the bug: it drops the third delivery
					return nil
				}
				return p.Client.Publish(ctx, tx, retryproof.Event{Type: "out"})
			})
		},
		Message: func(string) queue.Message { return queue.Message{Type: "in"} },
		Count:   func() retrytest.Counts { return nil },
		Want:    retrytest.Counts{"event:out": 1},
	}

	for maxFaults, want := range map[int]int{0: 2, 1: 0, 3: 2} {
		c.MaxFaults = maxFaults
		if got := run(t, c); strings.Count(got, "<--") != want || want == 0 && got != "" {
			t.Errorf("MaxFaults %d: want a report with %d faults, got:\n%s", maxFaults, want, got)
		}
	}
}

// Looking up a charge before making it survives every crash, but not a concurrent duplicate.
func TestRun_FindsCheckThenActRace(t *testing.T) {
	t.Parallel()
	var requests, charges atomic.Int64

	got := run(t, testCase{
		Start: func(p *process) (http.Handler, error) {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				charge := func() error { charges.Add(1); return nil }
				if charges.Load() < requests.Load() && p.Call(r.Context(), "charge", charge) != nil {
					w.WriteHeader(http.StatusBadGateway)
				}
			}), nil
		},
		Request: func(string) *http.Request {
			requests.Add(1)
			return httptest.NewRequest(http.MethodPost, "/", http.NoBody)
		},
		Count: func() retrytest.Counts { return retrytest.Counts{"charges": charges.Load()} },
	})
	if !strings.Contains(got, "changed by 2") || !strings.Contains(got, "second replica") {
		t.Errorf("want a double charge by two replicas, got:\n%s", got)
	}
}
