package proxy

import (
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof"
)

// respond makes every request with the method fail with status, and returns their number.
func (s *shop) respond(method string, status int) *atomic.Int64 {
	var requests atomic.Int64
	s.on(method, func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(status)
	})
	return &requests
}

// An expired or foreign cart fails both the request and a lookup under the cart's path.
func TestLookup_SharedRejectionIsStored(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p := start(t, s.URL, byAPIKey+lookupRoute+noWait)
	p.verify()

	for _, status := range []int{402, 403, 404, 409, 410, 451} {
		key := fmt.Sprint("k", status)
		s.respond("POST", status)
		s.respond("GET", status)
		p.want(p.order(key), status)

		// The handler may have committed before it responded, so it must not run again.
		s.on("POST", s.create)
		s.on("GET", s.list)
		if got := p.order(key); got.status != status || !got.replayed() {
			t.Errorf("got %v, want a replay of %d", got, status)
		}
	}
	s.wantOrders(t, 1)
}

func TestLookup_SharedRejectionOfRerunStaysUnknown(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p := start(t, s.URL+", deadline: 1s", byAPIKey+lookupRoute+noWait)
	p.verify()

	var sent atomic.Int64
	s.on("POST", func(w http.ResponseWriter, r *http.Request) {
		if sent.Add(1) == 1 {
			crash(w, r)
		}
		s.respond("GET", 403)
		w.WriteHeader(403)
	})
	eventually(t, "a rerun", func() bool {
		p.want(p.order("k1"), 503)
		return sent.Load() > 1
	})
}

func TestLookup_RejectionIsNotPolled(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p := start(t, s.URL, byAPIKey+lookupRoute+"duplicates: {wait: 1s}")

	for i, c := range []struct{ request, lookup, want int }{
		{request: 403, lookup: 404, want: 503},
		{request: 404, lookup: 403, want: 503},
		{request: 410, lookup: 410, want: 410},
		{request: 429, lookup: 429, want: 429},
		{request: 500, lookup: 403, want: 500},
		{request: 500, lookup: 404, want: 500},
	} {
		s.respond("POST", c.request)
		lookups := s.respond("GET", c.lookup)
		if got := p.order(fmt.Sprint("k", i)); got.status != c.want || lookups.Load() != 1 {
			t.Errorf("%+v: got %d after %d lookups, want one lookup", c, got.status, lookups.Load())
		}
	}
}

// Where 404 is the verified form of "no record", a late order is still worth the wait.
func TestLookup_VerifiedNotFoundIsPolled(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	var hidden atomic.Int64 // how many more lookups find nothing
	s.on("GET", func(w http.ResponseWriter, r *http.Request) {
		orders := s.all()
		if hidden.Add(-1) >= 0 || r.FormValue("key") != orders[len(orders)-1].Key {
			http.NotFound(w, r)
			return
		}
		s.list(w, r)
	})
	p := start(t, s.URL, byAPIKey+lookupRoute+"duplicates: {wait: 30s}")
	p.verify()

	hidden.Store(2)
	s.on("POST", s.createAndCrash)
	p.want(p.order("k1"), 200)
}

func TestLookup_SeveralRecordsAreAConflict(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.on("POST", func(w http.ResponseWriter, r *http.Request) {
		s.place(r)
		s.createAndCrash(w, r)
	})
	p := start(t, s.URL, lookupRoute+noWait)

	p.want(p.order("k1"), 503)
	eventually(t, "recovery", func() bool { return p.counted(`"conflict"`) || p.counted(`"recovered"`) })
	p.want(p.order("k1"), 503)
	s.wantOrders(t, 2)
}

func TestLookup_BackgroundReportsOnlyBelievableAbsence(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p, _ := withoutTasks(t, s, lookupRoute)

	_, err := p.recoverInBackground(t.Context(), long("k1"), "POST /orders")
	if !errors.Is(err, retryproof.ErrNotAtProvider) {
		t.Errorf("an empty list: got %v, want ErrNotAtProvider", err)
	}

	s.respond("GET", 404)
	_, err = p.recoverInBackground(t.Context(), long("k1"), "POST /orders")
	if err == nil || errors.Is(err, retryproof.ErrNotAtProvider) {
		t.Errorf("a router's 404: got %v, want a failed search", err)
	}
}
