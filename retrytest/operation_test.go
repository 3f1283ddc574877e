package retrytest_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// provider is a fake that charges once per key. It never compares parameters, so only the test can.
type provider struct{ charges sync.Map }

func (p *provider) RoundTrip(r *http.Request) (*http.Response, error) {
	w, key := httptest.NewRecorder(), r.Header.Get("Idempotency-Key")
	if r.Method == http.MethodPost && r.URL.Path == "/charges" {
		p.charges.Store(key, true)
	}
	if _, found := p.charges.Load(key); !found && r.URL.Path == "/charges" {
		w.WriteHeader(http.StatusNotFound)
	}
	fmt.Fprintf(w, "%q", "ch_"+key)
	return w.Result(), nil
}

func (p *provider) count() retrytest.Counts {
	counts := retrytest.Counts{"charges": 0}
	for range p.charges.Range {
		counts["charges"]++
	}
	return counts
}

type statusError int

func (e statusError) Error() string { return http.StatusText(int(e)) }

// sdk is the application's client for the provider.
type sdk struct {
	*process
	provider *provider
	keep     func(*http.Request) *http.Request // if set, it gives a request the context of Call
}

// send drops its context, as careless clients do.
func (s sdk) send(method, path, key, body string) (id string, err error) {
	r, _ := http.NewRequestWithContext(context.Background(), method, "http://provider"+path, strings.NewReader(body))
	r.Header.Set("Idempotency-Key", key)
	r.Header.Set("X-Signature", rand.Text())
	if !strings.HasPrefix(body, "{") {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}

	if s.keep != nil {
		r = s.keep(r)
	}

	response, err := (&http.Client{Transport: s.Transport(s.provider)}).Do(r)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return "", statusError(response.StatusCode)
	}
	return id, json.NewDecoder(response.Body).Decode(&id)
}

type providerFunc = func(ctx context.Context, s sdk, key string) (string, error)

func charge(_ context.Context, s sdk, key string) (string, error) {
	return s.send(http.MethodPost, "/charges", key, `{"amount":5}`)
}

func find(_ context.Context, s sdk, key string) (string, error) {
	return s.send(http.MethodGet, "/charges", key, "")
}

func chargeWithToken(ctx context.Context, s sdk, key string) (string, error) {
	if _, err := s.send(http.MethodPost, "/token", "", ""); err != nil {
		return "", retryproof.NoEffect(err)
	}
	return charge(ctx, s, key)
}

func chargeWith(body func() string) providerFunc {
	return func(_ context.Context, s sdk, key string) (string, error) {
		return s.send(http.MethodPost, "/charges", key, body())
	}
}

func chargeDirectly(parameter func() any) providerFunc {
	return func(ctx context.Context, s sdk, key string) (string, error) {
		return "ch", s.Call(ctx, "charge", func() error { s.provider.charges.Store(key, true); return nil }, key, parameter())
	}
}

// mapping returns f, except that it returns verdict in place of the errors that match.
func mapping(f providerFunc, match func(error) bool, verdict error) providerFunc {
	return func(ctx context.Context, s sdk, key string) (string, error) {
		id, err := f(ctx, s, key)
		if err != nil && match(err) {
			return "", verdict
		}
		return id, err
	}
}

func is(target error) func(error) bool { return func(err error) bool { return errors.Is(err, target) } }

func isA[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

func cannotConnect(err error) bool {
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "dial"
}

type chargeCase struct {
	call, lookup providerFunc // with a lookup, the call is never repeated
	input        func() string
	ignore       []string
	sendsOnce    bool
	want         []string // parts of the report; none if the case passes
}

func (c chargeCase) build() testCase {
	fake := new(provider)
	start := func(p *process) (http.Handler, error) {
		bind := func(f providerFunc) func(context.Context, string, string) (string, error) {
			return func(ctx context.Context, key, _ string) (string, error) {
				return f(ctx, sdk{process: p, provider: fake}, key)
			}
		}
		op := retryproof.Operation[store.DB, string, string, string]{Call: bind(c.call), Repeat: retryproof.Within(time.Hour)}
		op.SendsOnce = c.sendsOnce
		if c.lookup != nil {
			op.Lookup, op.Repeat = bind(c.lookup), retryproof.Never()
		}
		runner, err := retryproof.Define(p.Client, "charge", op)

		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			scope, in := retrytype.Scope{Key: retrytype.Key(r.Header.Get("Idempotency-Key"))}, ""
			if c.input != nil {
				in = c.input()
			}
			if _, err := runner.Do(r.Context(), scope, in); err != nil {
				idempotency.ProblemOf(err).Write(w)
			}
		}), err
	}

	return testCase{
		Start:        start,
		Request:      func(string) *http.Request { return httptest.NewRequest(http.MethodPost, "/", http.NoBody) },
		Count:        fake.count,
		IgnoreFields: c.ignore,
	}
}

func testCharges(t *testing.T, cases map[string]chargeCase) {
	t.Helper()
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			report := run(t, c.build())
			t.Log(cmp.Or(report, "passed"))

			if failed := report != ""; failed != (c.want != nil) {
				t.Fatalf("failed: %v, want a report with %q", failed, c.want)
			}
			for _, part := range c.want {
				if !strings.Contains(report, part) || !strings.Contains(report, "\nhint: ") || strings.Count(report, "\n") > 20 {
					t.Errorf("want a short report with a hint and %q", part)
				}
			}
		})
	}
}

func TestRun_AmbiguousResponses(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it searches the faults of 16 operations; set -short=false")
	}

	declined, noEffect := &retryproof.Failure{Code: "declined"}, retryproof.NoEffect(nil)
	direct := chargeDirectly(func() any { return 5 })
	bypass := func(_ context.Context, s sdk, key string) (string, error) {
		s.provider.charges.Store(key, true)
		return "ch", nil
	}
	notNetwork := func(err error) bool { return !isA[net.Error](err) }
	acted := func(verdict, fault string) []string { return []string{verdict + ", but the provider had acted", fault} }

	testCharges(t, map[string]chargeCase{
		"correct":                  {call: charge},
		"correct without HTTP":     {call: direct},
		"provider out of reach":    {call: bypass, want: []string{"Process.Call"}},
		"dial error as no effect":  {call: mapping(charge, cannotConnect, noEffect)},
		"no token as no effect":    {call: chargeWithToken},
		"any status as a decline":  {call: mapping(charge, isA[statusError], declined), want: acted("Failure", "500")},
		"any status as no effect":  {call: mapping(charge, isA[statusError], noEffect), want: acted("NoEffect", "500")},
		"502 as no effect":         {call: mapping(charge, is(statusError(502)), noEffect), want: acted("NoEffect", "502")},
		"504 as no effect":         {call: mapping(charge, is(statusError(504)), noEffect), want: acted("NoEffect", "504")},
		"503 as no effect":         {call: mapping(charge, is(statusError(503)), noEffect)},
		"any status as success":    {call: mapping(charge, isA[statusError], nil), want: []string{"changed by 0", "503"}},
		"short body as a decline":  {call: mapping(charge, is(io.ErrUnexpectedEOF), declined), want: acted("Failure", "cut off")},
		"bad JSON as a decline":    {call: mapping(charge, isA[*json.SyntaxError], declined), want: acted("Failure", "malformed")},
		"timeout as no effect":     {call: mapping(charge, is(context.DeadlineExceeded), noEffect), want: acted("NoEffect", "times out")},
		"lost reply as no effect":  {call: mapping(direct, isA[*net.OpError], noEffect), want: acted("NoEffect", "lost")},
		"other error as no effect": {call: mapping(direct, notNetwork, noEffect), want: acted("NoEffect", "internal error")},
	})
}

func TestRun_LookupOnly(t *testing.T) {
	t.Parallel()
	declined := &retryproof.Failure{Code: "declined"}
	wrongKey := func(ctx context.Context, s sdk, _ string) (string, error) { return find(ctx, s, "other") }

	testCharges(t, map[string]chargeCase{
		"correct":              {call: charge, lookup: find},
		"correct with a token": {call: chargeWithToken, lookup: find},
		"wrong key":            {call: charge, lookup: wrongKey, want: []string{"no final response", "POST /charges"}},
		"404 as a decline":     {call: charge, lookup: mapping(find, is(statusError(404)), declined), want: []string{"Lookup returns a Failure"}},
		"500 as a decline":     {call: charge, lookup: mapping(find, is(statusError(500)), declined), want: []string{"Lookup returns a Failure"}},
	})
}

func TestRun_RequestDiffersOnRetry(t *testing.T) {
	t.Parallel()
	seconds := func() string { return fmt.Sprint(time.Now().Unix()) }
	nonce := chargeWith(func() string { return `{"auth":{"nonce":"` + rand.Text() + `"}}` })
	timedKey := func(ctx context.Context, s sdk, key string) (string, error) { return charge(ctx, s, key+seconds()) }

	testCharges(t, map[string]chargeCase{
		"time in a form":    {call: chargeWith(func() string { return "amount=5&at=" + seconds() }), want: []string{"sent at ="}},
		"time in the key":   {call: timedKey, want: []string{"sent Idempotency-Key ="}},
		"time in the input": {call: charge, input: seconds, want: []string{"key-reused"}},
		"random field":      {call: nonce, want: []string{`"auth.nonce" to Case.IgnoreFields`}},
		"ignored field":     {call: nonce, ignore: []string{"auth.nonce"}},
		"without HTTP":      {call: chargeDirectly(func() any { return seconds() }), want: []string{"sent args[1] ="}},
	})
}

func TestRun_ResendsAndLateRejections(t *testing.T) {
	t.Parallel()
	declined := &retryproof.Failure{Code: "declined"}
	clientError := func(err error) bool {
		status, _ := errors.AsType[statusError](err)
		return status/100 == 4
	}
	trustDial := func(f providerFunc) providerFunc { return mapping(f, cannotConnect, retryproof.NoEffect(nil)) }
	trust429 := func(f providerFunc) providerFunc { return mapping(f, is(statusError(429)), retryproof.Throttled(0)) }

	withContext := func(ctx context.Context, s sdk, key string) (string, error) {
		s.keep = func(r *http.Request) *http.Request { return r.WithContext(ctx) }
		return charge(ctx, s, key)
	}
	retrying := func(ctx context.Context, s sdk, key string) (string, error) {
		if id, err := charge(ctx, s, key); err == nil {
			return id, nil
		}
		return charge(ctx, s, key)
	}
	direct := chargeDirectly(func() any { return 5 })

	testCharges(t, map[string]chargeCase{
		"any 4xx as a decline":    {call: mapping(charge, clientError, declined), want: []string{"had acted", "408"}},
		"409 as a decline":        {call: mapping(charge, is(statusError(409)), declined), want: []string{"had acted", "gets 409"}},
		"unseen resend, failed":   {call: trustDial(charge), lookup: find, want: []string{"had acted", "cannot connect"}},
		"unseen resend, 429":      {call: trust429(charge), lookup: find, want: []string{"had acted", "gets 429"}},
		"resend without HTTP":     {call: trustDial(direct), lookup: find, want: []string{"had acted", "cannot connect"}},
		"library sees the resend": {call: trust429(trustDial(withContext)), lookup: find},
		"SendsOnce is true":       {call: trust429(charge), lookup: find, sendsOnce: true},
		"SendsOnce is false":      {call: trustDial(retrying), sendsOnce: true, want: []string{"remove Operation.SendsOnce"}},
	})
}

func TestRun_DateInRequest(t *testing.T) {
	t.Parallel()
	today := func() string { return time.Now().Format(time.DateOnly) }
	simulated := func(ctx context.Context, s sdk, key string) (string, error) {
		return charge(ctx, s, key+s.Now().Weekday().String())
	}
	created := func(ctx context.Context, s sdk, key string) (string, error) {
		attempt, _ := retryproof.AttemptFromContext(ctx)
		return charge(ctx, s, key+attempt.FirstCallAt.UTC().Format(time.DateOnly))
	}
	dated := chargeWith(func() string { return "day=" + today() })

	testCharges(t, map[string]chargeCase{
		"time.Now":            {call: dated, want: []string{"today's date in day"}},
		"Process.Now":         {call: simulated, want: []string{"sent Idempotency-Key", "after midnight"}},
		"from the input":      {call: dated, input: today},
		"Attempt.FirstCallAt": {call: created},
	})
}
