package idempotency_test

// These tests cover responses whose status alone would mislead.

import (
	"net/http"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

func TestReport_SuccessWithA4xxIsUnknown(t *testing.T) {
	t.Parallel()
	for _, status := range []int{400, 401, 402, 404, 409, 422, 429} {
		w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
			report(r, nil)
			rw.WriteHeader(status)
		})

		// Neither the 4xx, after which a client pays again, nor 200 for what may be a decline.
		wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnknown)
		wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnknown)
		w.wantRuns(1)
	}
}

func redirect(status int, location string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, location, status) }
}

func TestMiddleware_307ToAnotherURLKeepsTheKey(t *testing.T) {
	t.Parallel()
	for _, location := range []string{
		"/receipts/7", "/payments?receipt=7", "https://bank.example/confirm",
		"https://bank.example/payments", "//pay.example.com/payments/",
	} {
		for _, trusts := range []bool{false, true} {
			external := idempotency.External{Repeat: retryproof.Never(), TrustRejections: trusts}
			w := newExternal(t, external, redirect(307, location))

			first := w.send(req{key: "K1"})
			if first.StatusCode != 307 || first.Header.Get("Location") != location {
				t.Errorf("got %d %v, want the redirect to %s", first.StatusCode, first.Header, location)
			}
			wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnknown)
			w.wantRuns(1)
		}
	}
}

func TestMiddleware_RedirectBeforeTheWorkReleasesTheKey(t *testing.T) {
	t.Parallel()
	router := http.NewServeMux()
	router.Handle("POST /payments/", ok("paid"))

	for name, test := range map[string]struct {
		handler http.HandlerFunc
		prefix  string
	}{
		"moved route":                  {handler: redirect(308, "/v2/payments")},
		"HTTPS":                        {handler: redirect(307, "https://example.com/payments?a=1")},
		"HTTPS on another port":        {handler: redirect(307, "https://EXAMPLE.com:8443/payments?a=1")},
		"canonical host":               {handler: redirect(307, "https://www.example.com/payments?a=1")},
		"HTTPS behind a gateway":       {handler: redirect(307, "https://shop.example/payments?a=1")},
		"router's slash":               {handler: router.ServeHTTP},
		"router behind StripPrefix":    {handler: router.ServeHTTP, prefix: "/api"},
		"full path behind StripPrefix": {handler: redirect(307, "/api/payments/?a=1"), prefix: "/api"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t, idempotency.Config{}, test.handler)
			stripped := http.StripPrefix(test.prefix, w.next)
			w.next = http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
				r.Header.Set("X-Forwarded-Host", "shop.example, gateway.example")
				stripped.ServeHTTP(rw, r)
			})

			for range 2 {
				if got := w.send(req{key: "K1", url: test.prefix + "/payments?a=1"}); got.StatusCode/100 != 3 {
					t.Errorf("got %d, want the redirect", got.StatusCode)
				}
			}
			w.wantRuns(2)
		})
	}
}

func TestReport_WorksWithoutAKey(t *testing.T) {
	t.Parallel()
	w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
		report(r, nil)
		rw.WriteHeader(http.StatusCreated)
	}, idempotency.OptionalKey())

	if got := w.send(req{}); got.StatusCode != http.StatusCreated {
		t.Errorf("got %d, want the handler's response", got.StatusCode)
	}
}
