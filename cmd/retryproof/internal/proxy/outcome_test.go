package proxy

import (
	"cmp"
	"compress/gzip"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
)

func TestOutcome_DecidesWhatARetryGets(t *testing.T) {
	t.Parallel()
	const graphQL = `{"query": "mutation { order }"}`
	const persisted = `{"extensions": {"persistedQuery": {"sha256Hash": "ab"}}}`
	s := newShop(t)
	p := start(t, s.URL, byAPIKey+noWait+`
limits: {response_bytes: 100}
routes:
  - match: POST /orders
    outcomes:
      - {status: 302, location: /welcome, outcome: rejected}
      - {status: 503, select: $.maintenance, outcome: rejected}
      - {status: 200, select: "$.errors[?@.code=='SOLD_OUT']", outcome: failed}`)

	for i, c := range []struct {
		status                  int
		location, body, request string
		want                    outcome // succeeded stands for any stored response
	}{
		{status: 201, want: succeeded},
		{status: 202, want: succeeded},
		{status: 402, want: succeeded},
		{status: 400, want: rejected},
		{status: 419, want: rejected},
		{status: 422, want: rejected},
		{status: 429, want: rejected},
		{status: 500, want: unknown},
		{status: 302, location: "/orders/1", want: succeeded},
		{status: 302, location: "/orders", want: succeeded},
		{status: 303, location: "/login", want: succeeded},
		{status: 302, location: "/thanks?from=/orders", want: succeeded},
		{status: 302, location: "/accounts/login/?next=/orders", want: rejected},
		{status: 302, location: "/welcome/back", want: rejected},
		{status: 301, location: "/orders/", want: rejected},
		{status: 307, location: "/orders/", want: rejected},
		{status: 307, location: "/login?next=/orders", want: rejected},
		{status: 307, location: "/receipts/1", want: unknown},
		{status: 307, location: "/orders?receipt=1", want: unknown},
		{status: 307, location: "https://bank.example/orders", want: unknown},
		{status: 307, location: "https://127.0.0.1/orders", want: rejected},
		{status: 308, location: "/v2/orders", want: rejected},
		{status: 503, body: `{"maintenance": true}`, want: rejected},
		{status: 503, body: `{"maintenance": false}`, want: unknown},
		{status: 200, body: `{"errors": [{}]}`, request: graphQL, want: rejected},
		{status: 200, body: `{"errors": [{}]}`, request: persisted, want: rejected},
		{status: 200, body: `{"errors": [{}]}`, want: unknown},
		{status: 200, body: `{"errors": [{}], "data": null}`, request: graphQL, want: unknown},
		{status: 200, body: `{"errors": [{}], "data": {"order": null}}`, request: graphQL, want: unknown},
		{status: 200, body: `{"errors": [{}], "data": {"order": 1}}`, request: graphQL, want: succeeded},
		{status: 200, body: `{"errors": [{"code": "SOLD_OUT"}], "data": null}`, want: succeeded},
		{status: 200, body: `{"errors": [{}], "imported": 7}`, want: succeeded},
		{status: 200, body: `{"errors": []}`, want: succeeded},
		{status: 201, body: fmt.Sprintf("%100000d", 1), want: succeeded},
	} {
		var calls atomic.Int64
		s.on("POST", func(w http.ResponseWriter, _ *http.Request) {
			calls.Add(1)
			if c.location != "" {
				w.Header().Set("Location", c.location)
			}
			w.WriteHeader(c.status)
			fmt.Fprint(w, c.body)
		})

		headers := []string{"Idempotency-Key", long(fmt.Sprint("k", i)), "Authorization", "ann"}
		first := p.do("POST", p.url+"/orders", c.request, headers...)
		second := p.do("POST", p.url+"/orders", c.request, headers...)

		var got outcome
		switch relayed := first.status == c.status && first.body == c.body; {
		case relayed && second.replayed() && second.status == c.status && second.header.Get("Location") == c.location:
			got = succeeded
		case relayed && calls.Load() == 2:
			got = rejected
		case (first.status >= 500 || relayed && c.status == 307) && second.status == 503 && calls.Load() == 1:
			got = unknown
		}
		if got != c.want {
			t.Errorf("%d %s %.80s: got %q (%d, then %v), want %s", c.status, c.location, c.body, got, first.status, second, c.want)
		}
	}
}

func TestOutcome_SuccessByRuleIsNeverA4xx(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	var calls atomic.Int64
	s.on("POST", func(w http.ResponseWriter, _ *http.Request) {
		calls.Add(1)
		w.Header().Set("Location", "/orders/7")
		w.WriteHeader(http.StatusConflict)
		fmt.Fprint(w, "order 7 exists")
	})
	p := start(t, s.URL, byAPIKey+`
routes:
  - match: POST /orders
    outcomes:
      - {status: 409, outcome: succeeded}`)

	for range 2 {
		got := p.order("k1")
		if got.status != 200 || got.body != "order 7 exists" || got.header.Get("Location") != "/orders/7" {
			t.Errorf("got %v, want 200 with the upstream's body and Location", got)
		}
	}
	if calls.Load() != 1 {
		t.Errorf("the upstream got %d requests, want 1", calls.Load())
	}
}

func TestOutcome_GRPCWebErrorIsNoSuccess(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		route        string
		code         int
		first, retry int // 200 is the upstream's response
		calls        int64
	}{
		"success":                 {plainRoute, 0, 200, 200, 1},
		"internal error":          {plainRoute, 13, 200, 503, 1},
		"rejection":               {plainRoute, 16, 200, 200, 2},
		"success with a lookup":   {lookupRoute, 0, 200, 200, 1},
		"rejection with a lookup": {lookupRoute, 16, 503, 503, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			trailers := fmt.Sprintf("grpc-status: %d\r\n", c.code)
			body := string([]byte{0x80, 0, 0, 0, byte(len(trailers))}) + trailers

			s := newShop(t)
			var calls atomic.Int64
			s.on("POST", func(w http.ResponseWriter, r *http.Request) {
				calls.Add(1)
				if r.Header.Get("Accept-Encoding") != "" {
					t.Error("the upstream may compress its response, which would hide the error")
				}
				w.Header().Set("Content-Type", "application/grpc-web+proto")
				fmt.Fprint(w, body)
			})
			p := start(t, s.URL, byAPIKey+noWait+c.route)

			for _, want := range []int{c.first, c.retry} {
				got := p.order("k1", "Content-Type", "application/grpc-web+proto", "Accept-Encoding", "gzip")
				if got.status != want || want == 200 && got.body != body {
					t.Errorf("got %q, want %d", got, want)
				}
			}
			if calls.Load() != c.calls {
				t.Errorf("the upstream got %d requests, want %d", calls.Load(), c.calls)
			}
		})
	}
}

func TestOutcome_CompressedErrorIsUnknown(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.on("POST", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Encoding", "gzip")
		compressed := gzip.NewWriter(w)
		fmt.Fprint(compressed, `{"errors": [{}], "data": null}`)
		_ = compressed.Close()
	})

	p := start(t, s.URL, byAPIKey+plainRoute)
	eventually(t, "an unknown outcome", func() bool {
		return p.order("k1", "Accept-Encoding", "gzip").status != 503 || p.counted(`result="no_policy"`)
	})
	p.want(p.order("k1", "Accept-Encoding", "gzip"), 503)
}

func TestOutcome_UnknownDoesNotChangeTheCaller(t *testing.T) {
	t.Parallel()
	for name, cookie := range map[string]string{"guest": "", "rotated session": "sid=old"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShop(t)
			s.on("POST", func(w http.ResponseWriter, r *http.Request) {
				s.place(r)
				w.Header().Set("Set-Cookie", "sid=new")
				w.WriteHeader(http.StatusGatewayTimeout)
			})
			p := start(t, s.URL, "caller: {cookie: sid}\nroutes: [{match: POST /orders, anonymous: true}]")

			const key = "a-key-that-is-long-enough"
			first := p.retry(key, "Cookie", cookie)
			p.want(first, 504)

			p.want(p.order(key, "Cookie", cmp.Or(first.header.Get("Set-Cookie"), cookie)), 503)
			s.wantOrders(t, 1)
		})
	}
}

func TestOutcome_TruncatedResponseIsUnknown(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.on("POST", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		fmt.Fprint(w, `{"err`)
	})

	p := start(t, s.URL, byAPIKey+plainRoute)
	p.want(p.order("k1"), 503)
}

func TestOutcome_WarnsAboutAmbiguousLoginRedirect(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.on("POST", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "/users/sign_in", http.StatusFound)
	})

	const withRule = `
routes:
  - match: POST /orders
    outcomes:
      - {status: 302, location: /users/sign_in, outcome: succeeded}`

	for routes, want := range map[string]bool{plainRoute: true, withRule: false} {
		p := start(t, s.URL, byAPIKey+routes)
		p.want(p.order("k1"), http.StatusFound)
		if got := matches(`login page.*location=/users/sign_in`, p.log.String()); got != want {
			t.Errorf("%s: got a warning: %t, want %t", routes, got, want)
		}
	}
}

func TestOutcome_RejectionIsLookedUpBeforeKeyIsReleased(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p := start(t, s.URL, byAPIKey+lookupRoute+noWait)
	p.verify()

	for i, c := range []struct {
		status, lookup int // a lookup of 0 works
		commits        bool
		want, runs     int
	}{
		{status: 400, commits: true, want: 200, runs: 1},
		{status: 401, commits: true, want: 200, runs: 1},
		{status: 429, commits: true, want: 200, runs: 1},
		{status: 403, commits: true, want: 403, runs: 1},
		{status: 409, commits: true, want: 409, runs: 1},
		{status: 422, commits: true, want: 422, runs: 1},
		{status: 402, commits: true, want: 402, runs: 1},
		{status: 400, commits: true, lookup: 500, want: 503, runs: 1},
		{status: 400, commits: true, lookup: 404, want: 503, runs: 1},
		{status: 400, commits: true, lookup: 400, want: 503, runs: 1},
		{status: 429, commits: true, lookup: 500, want: 503, runs: 1},
		{status: 401, commits: true, lookup: 500, want: 503, runs: 1},
		{status: 403, commits: true, lookup: 500, want: 503, runs: 1},
		{status: 302, commits: true, lookup: 500, want: 503, runs: 1},
		{status: 401, commits: true, lookup: 401, want: 401, runs: 1},
		{status: 422, commits: true, lookup: 422, want: 503, runs: 1},
		{status: 429, commits: true, lookup: 429, want: 429, runs: 1},
		{status: 429, want: 429, runs: 2},
		{status: 422, want: 422, runs: 2},
		{status: 400, want: 400, runs: 2},
		{status: 401, want: 401, runs: 2},
		{status: 302, want: 302, runs: 2},
	} {
		var runs atomic.Int64
		s.on("POST", func(w http.ResponseWriter, r *http.Request) {
			if runs.Add(1); c.commits {
				s.place(r)
			}
			w.Header().Set("Location", "/login?next=/orders")
			w.WriteHeader(c.status)
		})
		if s.on("GET", s.list); c.lookup != 0 {
			s.on("GET", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(c.lookup) })
		}

		key := fmt.Sprint("k", i)
		if first, second := p.order(key), p.order(key); first.status != c.want || second.status != c.want || runs.Load() != int64(c.runs) {
			t.Errorf("%+v: got %v, then %v, after %d runs", c, first, second, runs.Load())
		}
	}
}
