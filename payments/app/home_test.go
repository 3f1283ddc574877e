package app_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// regions holds one process per Region, by name, and carries the requests between them.
type regions map[string]*app.App

// RoundTrip implements http.RoundTripper.
func (all regions) RoundTrip(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	all[r.URL.Host].Handler().ServeHTTP(recorder, r)
	return recorder.Result(), nil
}

func (w *world) regions(routing region.Routing) regions {
	all := regions{}
	for _, name := range []string{"r1", "r2"} {
		w.config.API.Regions = &region.Config{
			Here:      name,
			Address:   func(name string) string { return "https://" + name },
			Routing:   routing,
			Transport: all,
		}
		all[name] = w.process(w.deps)
		w.config.API.Regions = nil

		if err := (region.Directory{DB: w.store}).Add(w.t.Context(), name, "https://"+name); err != nil {
			w.t.Fatal(err)
		}
	}
	return all
}

func (w *world) move(to string) {
	if err := (region.Directory{DB: w.store}).Move(w.t.Context(), "m1", to); err != nil {
		w.t.Error(err)
	}
}

func wantFrom(t *testing.T, got response, status int, name string) {
	t.Helper()
	if from := got.header.Get(region.HeaderRegion); got.status != status || from != name {
		t.Errorf("got %d from %q, want %d from %q: %s", got.status, from, status, name, got.body)
	}
}

func TestHome_PaymentsAndRefundsRunAtMerchantsHome(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	all := w.regions(region.Forward)

	first := sendTo(t, all["r1"], request{key: keyK1})
	wantFrom(t, first, http.StatusCreated, "r1")
	wantFrom(t, sendTo(t, all["r2"], request{key: keyK2, ownOrder: true}), http.StatusCreated, "r1")

	refund := request{path: first.header.Get("Location") + "/refunds", key: keyK1, body: `{"amount":500}`}
	wantFrom(t, sendTo(t, all["r2"], refund), http.StatusCreated, "r1")

	w.move("r2")
	again := sendTo(t, all["r1"], request{key: keyK1})
	wantFrom(t, again, http.StatusCreated, "r2")
	wantSame(t, again, first)

	cancel := request{path: "/payments/" + string(idOf("u1", keyK2)) + "/cancel"}
	wantFrom(t, sendTo(t, all["r1"], cancel), http.StatusConflict, "r2")

	w.deliver()
	w.wantCharges(2)
	w.wantBalance(12_000 + 2*3000 - 500)
}

func TestHome_RejectNamesHomeAndDoesNotRun(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	all := w.regions(region.Reject)
	w.move("r2")

	got := sendTo(t, all["r1"], request{key: keyK1})
	want(t, got, http.StatusConflict, retrytype.CodeOtherRegion)
	if !strings.Contains(got.body, `"home":"https://r2/payments"`) {
		t.Errorf("got %s, want the URL in r2", got.body)
	}
	w.wantNothing()
}

func TestHome_BadRequestsAreRejectedWhereTheyArrive(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	r1 := w.regions(region.Reject)["r1"]
	w.move("r2")

	for _, r := range []request{
		{key: keyK1, token: "wrong"},
		{key: keyK1, body: `{"merchant_id":"m1"}`},
		{key: keyK1, body: order(3000) + strings.Repeat(" ", 1<<17)},
		{key: keyK1, path: "/payments/pay_missing/refunds", body: `{"amount":1}`},
	} {
		unrouted := w.send(r)
		want(t, sendTo(t, r1, r), unrouted.status, unrouted.code)
	}
	w.wantNothing()
}

func TestHome_MoveFencesPaymentInFlight(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	all := w.regions(region.Forward)
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		w.move("r2")
		return next(ctx, r)
	})

	want(t, sendTo(t, all["r1"], request{key: keyK1}), http.StatusServiceUnavailable, retrytype.CodeUnknown)
	w.wantState(keyK1, retrytype.StatePending)

	w.clock.Advance(time.Minute)
	wantFrom(t, sendTo(t, all["r1"], request{key: keyK1}), http.StatusCreated, "r2")
	w.deliver()
	w.wantCharges(1)
	w.wantBalance(15_000)
}
