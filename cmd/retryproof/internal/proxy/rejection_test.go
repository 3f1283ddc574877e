package proxy

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/admin"
)

// wantUnknown checks the number of unknown outcomes, and whether their age can raise an alert.
func wantUnknown(t *testing.T, p *Proxy, want int, alerts bool) {
	t.Helper()
	status, err := admin.New(p.client).Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if int(status.Unknown) != want || status.OldestUnknownAt.IsZero() == alerts {
		t.Errorf("got %d unknown outcomes since %v, want %d, alerting: %t", status.Unknown, status.OldestUnknownAt, want, alerts)
	}
}

func TestRejectedCaller_GetsTheStatusAndItsRetrySearchesFirst(t *testing.T) {
	t.Parallel()
	for _, status := range []int{401, 429} {
		s := newShop(t)
		p, _ := withoutTasks(t, s, lookupRoute+noWait)

		s.on("POST", func(w http.ResponseWriter, r *http.Request) {
			s.place(r)
			w.WriteHeader(status)
		})
		s.respond("GET", status)
		for range 2 {
			wantStatus(t, p, "", "k", "{}", status)
			wantUnknown(t, p, 1, false)
		}

		s.on("GET", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"orders":[]}`) })
		wantStatus(t, p, "", "k", "{}", 503) // too early to resend
		wantUnknown(t, p, 1, false)

		s.on("GET", s.list)
		wantStatus(t, p, "", "k", "{}", 200)
		s.wantOrders(t, 1)
	}
}

func TestRejectedCaller_DoesNotSilenceAnEarlierCrash(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p, _ := withoutTasks(t, s, lookupRoute+noWait)

	s.on("POST", s.createAndCrash)
	s.respond("GET", 429)
	wantStatus(t, p, "", "k", "{}", 503)
	wantStatus(t, p, "", "k", "{}", 429)
	wantUnknown(t, p, 1, true)
}

func TestRejectedCaller_IsResentUntilAccepted(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p := start(t, s.URL+", deadline: 1s", byAPIKey+lookupRoute+noWait)
	p.verify()

	sent := s.respond("POST", 429)
	s.respond("GET", 429)
	if got := p.order("k1"); got.status != 429 || got.header.Get("Idempotency-Expires") != "" {
		t.Fatalf("got %v with %v, want a 429 that is not stored", got, got.header)
	}

	s.on("GET", s.list)
	p.want(p.retry("k1"), 429)
	if sent.Load() != 2 {
		t.Errorf("got %d requests, want 2", sent.Load())
	}

	s.on("POST", s.create)
	p.want(p.retry("k1"), 201)
	s.wantOrders(t, 2)
}

func TestRejectedRule_ReleasesKeyIfLookupIsRejectedToo(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ status, lookup, first, retry int }{
		{status: 429, lookup: 429, first: 429, retry: 201},
		{status: 402, lookup: 402, first: 402, retry: 201},
		{status: 403, lookup: 403, first: 403, retry: 201},
		{status: 400, lookup: 429, first: 400, retry: 201},
		{status: 503, lookup: 503, first: 503, retry: 201},
		{status: 429, lookup: 500, first: 503, retry: 503},
	} {
		s := newShop(t)
		p, _ := withoutTasks(t, s, noWait+fmt.Sprintf(`
routes:
  - match: POST /orders
    anonymous: true
    lookup: {path: '/orders?key={key}', select: '$.orders[0]', status: 201}
    outcomes: [{status: %d, outcome: rejected}]`, c.status))

		s.respond("POST", c.status)
		s.respond("GET", c.lookup)
		wantStatus(t, p, "", "k", "{}", c.first)
		s.on("POST", s.create)
		wantStatus(t, p, "", "k", "{}", c.retry)

		// An order that the lookup finds overrides the rule.
		s.on("GET", s.list)
		s.on("POST", func(w http.ResponseWriter, r *http.Request) {
			s.place(r)
			w.WriteHeader(c.status)
		})
		wantStatus(t, p, "", "found", "{}", 201)
	}
}

func TestLookup_WarnsAboutRecordBehindNotFound(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p := start(t, s.URL, byAPIKey+lookupRoute+noWait)
	s.on("POST", func(w http.ResponseWriter, r *http.Request) {
		s.place(r)
		http.NotFound(w, r)
	})

	p.want(p.order("k1"), 404)
	if !matches(`level=WARN.*404.*id=op_`, p.log.String()) {
		t.Error("got no warning")
	}
}
