package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/examples/saga/emulators"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store/sqlite"
)

const tea = `{"item":"tea","cents":1200,"card":"pm_card_visa","address":"1 Main St","email":"ann@example.com"}`

// A reservation and its release cancel out in the stock, so the tests count each of them.
const recordMoves = `;
CREATE TABLE moves (units INTEGER);
CREATE TRIGGER moved AFTER UPDATE ON stock BEGIN INSERT INTO moves VALUES (new.units - old.units); END`

type fixture struct {
	*emulators.Providers
	t  *testing.T
	db *sqlite.Store
}

func newFixture(t *testing.T) *fixture {
	providers, err := emulators.Start(t.Context(), "")
	must(t, err)
	t.Cleanup(providers.Close)

	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "shop.db"), Migrate: true})
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	_, err = db.Pool().ExecContext(t.Context(), schema+recordMoves)
	must(t, err)
	return &fixture{providers, t, db}
}

func (f *fixture) newShop(client *retryproof.Client[*sql.Tx], web *http.Client) *shop {
	quiet := &stripe.LeveledLogger{Level: stripe.LevelNull}
	return &shop{
		client:  client,
		cards:   newCards(emulators.StripeKey, &stripe.BackendConfig{URL: &f.URL, HTTPClient: web, LeveledLogger: quiet}),
		carrier: carrier{url: f.URL, secret: emulators.CarrierSecret, http: web},
		mail:    mailer{f.SMTPPort}.sendReceipt,
	}
}

// start builds a shop into whose commits and calls retrytest injects faults.
func (f *fixture) start(p *retrytest.Process[*sql.Tx]) (http.Handler, error) {
	f.SetClock(p.Now) // Stripe's keys expire in simulated time

	s := f.newShop(p.Client, p.HTTP)
	send := s.mail
	s.mail = func(ctx context.Context, order Order) error {
		return p.Call(ctx, "send the receipt", func() error { return send(ctx, order) })
	}
	return s.routes(), errors.Join(s.defineCheckout(), s.defineReceipt())
}

func (f *fixture) startWithoutFaults() *shop {
	client, err := retryproof.New(f.db, retryproof.Config{Service: "shop"})
	must(f.t, err)
	s := f.newShop(client, http.DefaultClient)
	must(f.t, errors.Join(s.defineCheckout(), s.defineReceipt(), s.defineNightlyJob()))
	return s
}

func (f *fixture) pickup(key string) *http.Request {
	return f.Carrier.Collect(f.t.Context(), key, "/webhooks/carrier")
}

func (f *fixture) rows(from string) (n int64) {
	must(f.t, f.db.Pool().QueryRowContext(f.t.Context(), "SELECT count(*) FROM "+from).Scan(&n))
	return n
}

func (f *fixture) count() retrytest.Counts {
	return retrytest.Counts{
		"reserved": f.rows("moves WHERE units < 0"),
		"released": f.rows("moves WHERE units > 0"),
		"charges":  int64(len(f.Stripe.Charges())),
		"refunds":  int64(len(f.Stripe.Refunds())),
		"parcels":  int64(len(f.Carrier.Parcels())),
		"receipts": int64(len(f.Mailbox.Recipients())),
	}
}

func post(cart string) func(key string) *http.Request {
	return func(key string) *http.Request {
		r := httptest.NewRequest(http.MethodPost, "/checkouts", strings.NewReader(cart))
		r.Header.Set("Idempotency-Key", key)
		return r
	}
}

func TestCheckout_ShipsOnce(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it tries every fault at every step; set -short=false")
	}

	f := newFixture(t)
	retrytest.Run(t, f.db, retrytest.Case[*sql.Tx]{
		Start:     f.start,
		Request:   post(tea),
		Webhook:   f.pickup,
		Count:     f.count,
		Want:      retrytest.Counts{"refunds": 0, "released": 0}, // every other total grows by 1
		MaxFaults: 1,
	})
}

func TestCheckout_RefundsARejectedShipmentOnce(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it tries every fault at every step; set -short=false")
	}

	f := newFixture(t)
	retrytest.Run(t, f.db, retrytest.Case[*sql.Tx]{
		Start:     f.start,
		Request:   post(strings.Replace(tea, "1 Main St", "Atlantis", 1)),
		Count:     f.count,
		Want:      retrytest.Counts{"parcels": 0, "receipts": 0},
		MaxFaults: 1,
	})
}

func TestStatus_ShowsHowACheckoutEnds(t *testing.T) {
	t.Parallel()
	for cart, want := range map[string]saga.Status{
		strings.Replace(tea, "visa", "chargeDeclined", 1): saga.Undone,
		strings.Replace(tea, "visa", "unheardOf", 1):      saga.Undone,
		strings.Replace(tea, ".com", ".invalid", 1):       saga.Completed,
	} {
		f := newFixture(t)
		s := f.startWithoutFaults()
		location := f.send(s, post(cart)("k1"), http.StatusAccepted).Header().Get("Location")
		for _, p := range f.Carrier.Parcels() {
			f.send(s, f.pickup(p.Reference), http.StatusNoContent)
		}

		var got progress
		status := f.send(s, httptest.NewRequest(http.MethodGet, location, nil), http.StatusOK)
		must(t, json.Unmarshal(status.Body.Bytes(), &got))
		if got.Status != want {
			t.Errorf("%s: got %s, want %s", cart, status.Body, want)
		}
	}
}

func TestCancel_RefundsAnOrderThatWaits(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startWithoutFaults()
	tomorrow := time.Now().Add(24 * time.Hour).Format(time.RFC3339)
	cart := strings.Replace(tea, "{", `{"ship_at":"`+tomorrow+`",`, 1)
	location := f.send(s, post(cart)("k1"), http.StatusAccepted).Header().Get("Location")

	cancel := httptest.NewRequest(http.MethodPost, location+"/cancel", nil)
	withKey := cancel.Clone(t.Context())
	withKey.Header.Set("Idempotency-Key", "k2")
	f.send(s, withKey, http.StatusAccepted)
	f.send(s, withKey, http.StatusAccepted) // a retry, after the saga has ended
	want := retrytest.Counts{"reserved": 1, "released": 1, "charges": 1, "refunds": 1, "parcels": 0, "receipts": 0}
	if got := f.count(); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if again := f.send(s, cancel, http.StatusConflict); !strings.Contains(again.Body.String(), string(saga.Undone)) {
		t.Errorf("a second cancel: got %s, want the status", again.Body)
	}
}

// replicated reports a failover when primary changes, as the PostgreSQL and MySQL drivers do.
type replicated struct {
	*sqlite.Store
	primary string
}

func (r *replicated) Lineage() string { return r.primary }

func TestCancel_RefundsDaysAfterASwitchover(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	db := &replicated{f.db, "first"}
	now := clocktest.New(time.Now().Add(time.Hour))
	client, err := retryproof.New(db, retryproof.Config{Service: "shop", Clock: now})
	must(t, err)
	s := f.newShop(client, http.DefaultClient)
	must(t, errors.Join(s.defineCheckout(), s.defineReceipt()))

	nextWeek := now.Now().AddDate(0, 0, 7).Format(time.RFC3339)
	cart := strings.Replace(tea, "{", `{"ship_at":"`+nextWeek+`",`, 1)
	location := f.send(s, post(cart)("k1"), http.StatusAccepted).Header().Get("Location")
	workAfter := func(d time.Duration) {
		now.Advance(d)
		f.send(s, httptest.NewRequest(http.MethodGet, location, nil), http.StatusOK)
	}

	db.primary = "second"
	workAfter(time.Minute)
	workAfter(3 * 24 * time.Hour) // Stripe no longer knows the key of a refund that the failover may have lost
	f.send(s, httptest.NewRequest(http.MethodPost, location+"/cancel", nil), http.StatusAccepted)
	for range 10 {
		workAfter(time.Minute)
	}

	want := retrytest.Counts{"reserved": 1, "released": 1, "charges": 1, "refunds": 1, "parcels": 0, "receipts": 0}
	if got := f.count(); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestLookups_ReportSeveralMatches(t *testing.T) {
	t.Parallel()
	s := newFixture(t).startWithoutFaults()
	var order Order
	must(t, json.Unmarshal([]byte(tea), &order))

	// Stripe has expired the idempotency key before the second charge.
	for range 2 {
		_, _ = s.carrier.ship(t.Context(), "k1", order)
		intent, err := s.cards.api.V1PaymentIntents.Create(t.Context(), &stripe.PaymentIntentCreateParams{
			Amount:             &order.Cents,
			Currency:           new("usd"),
			PaymentMethod:      &order.Card,
			PaymentMethodTypes: []*string{new("card")},
			Confirm:            new(true),
			Metadata:           map[string]string{"key": "k1"},
		})
		must(t, err)
		order.Payment = intent.ID
	}
	for range 2 {
		_, err := s.cards.api.V1Refunds.Create(t.Context(), &stripe.RefundCreateParams{
			PaymentIntent: &order.Payment,
			Amount:        new(int64(100)),
			Metadata:      map[string]string{"key": "k1"},
		})
		must(t, err)
	}

	for name, find := range map[string]func(context.Context, string, Order) (string, error){
		"charges": s.cards.findCharge,
		"refunds": s.cards.findRefund,
		"parcels": s.carrier.find,
	} {
		_, err := find(t.Context(), "k1", order)
		if _, ok := errors.AsType[*retryproof.MismatchError](err); !ok {
			t.Errorf("two %s: got %v, want a MismatchError", name, err)
		}
	}
}

func TestRoutes_RejectBadRequests(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startWithoutFaults()
	f.send(s, post(`{}`)("k1"), http.StatusBadRequest)
	f.send(s, post(strings.Replace(tea, "1200", "1", 1))("k2"), http.StatusUnprocessableEntity)
	f.send(s, httptest.NewRequest(http.MethodGet, "/checkouts/other", nil), http.StatusNotFound)

	f.send(s, post(tea)("k3"), http.StatusAccepted)
	forged := f.pickup(f.Carrier.Parcels()[0].Reference)
	forged.Header.Set("Webhook-Id", "other")
	f.send(s, forged, http.StatusUnauthorized)
}

func TestPickup_AcknowledgesAParcelOfAnotherApplication(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startWithoutFaults()
	_, _ = s.carrier.ship(t.Context(), "other/1", Order{Cart: Cart{Address: "1 Main St"}}) // it waits for the pickup
	f.send(s, f.pickup("other/1"), http.StatusNoContent)

	// Until the restore check has succeeded, the parcel may belong to a checkout that was lost.
	unchecked := f.startWithoutFaults()
	restore.RequireCheck(unchecked.client, func(context.Context, bool) error { return errors.New("the carrier is down") })
	f.send(unchecked, f.pickup("other/1"), http.StatusServiceUnavailable)
}

// send serves a request, and then does the background work that is due.
func (f *fixture) send(s *shop, r *http.Request, want int) *httptest.ResponseRecorder {
	f.t.Helper()
	w := httptest.NewRecorder()
	s.routes().ServeHTTP(w, r)
	if w.Code != want {
		f.t.Fatalf("%s: got %d %s, want %d", r.URL, w.Code, w.Body, want)
	}

	for busy := true; busy; {
		busy = false
		for _, task := range extend.Tasks(s.client) {
			n, _ := task.RunOnce(f.t.Context()) // a step that waits reports an error
			busy = busy || n > 0
		}
	}
	return w
}

func TestReorder_ListsLowStock(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	must(t, f.startWithoutFaults().client.Transact(t.Context(), func(ctx context.Context, tx *sql.Tx) error {
		return reorder(ctx, tx, time.Date(2027, 1, 2, 2, 30, 0, 0, time.UTC))
	}))
	if n := f.rows("reorders WHERE day = '2027-01-02'"); n != 1 {
		t.Errorf("got %d items, want only the teapot", n)
	}
}

func TestStoredTypes_StayReadable(t *testing.T) {
	t.Parallel()
	retrytest.CheckTypes(t, newFixture(t).startWithoutFaults().client, "testdata/stored.txt", nil)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
