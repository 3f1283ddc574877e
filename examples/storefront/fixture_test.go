package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/examples/storefront/fakestripe"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

// ann is the ID of the tests' buyer.
const ann = "ann"

// fixture is a shop on a clock that the test advances. It gets no webhook unless the test sends one.
type fixture struct {
	*retrytest.Env[*sql.Tx]
	t       *testing.T
	db      database
	stripe  *fakestripe.Server
	network *network
	shop    *shop
	routes  http.Handler
	cards   map[string][]string // the saved cards of each buyer
}

type database interface {
	store.Transactor[*sql.Tx]
	Pool() *sql.DB
}

func newFixture(t *testing.T) *fixture { return newFixtureAt(t, ":memory:") }

func newFixtureAt(t *testing.T, file string) *fixture {
	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: file, Migrate: true})
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return newFixtureOn(t, db)
}

func newFixtureOn(t *testing.T, db database) *fixture {
	_, err := db.Pool().ExecContext(t.Context(), schema)
	must(t, err)

	f := &fixture{t: t, db: db, Env: retrytest.New(t, db, retryproof.Config{Timeout: time.Minute})}
	f.cards = map[string][]string{
		ann: {fakestripe.Card, fakestripe.ChallengedCard, fakestripe.DeclinedCard, "pm_deleted"},
	}
	f.stripe = fakestripe.New("https://stripe.example", "/webhooks/stripe")
	f.stripe.SetClock(f.Now)
	f.network = &network{server: httptest.NewServer(f.stripe)}
	t.Cleanup(f.network.server.Close)

	f.shop = f.newShop(f.Client, f.network, f.Now)
	f.routes, err = f.shop.setUp()
	must(t, err)
	must(t, f.shop.scheduleReconciliation())
	return f
}

func (f *fixture) newShop(client *retryproof.Client[*sql.Tx], transport http.RoundTripper, now func() time.Time) *shop {
	backends := stripe.NewBackendsWithConfig(&stripe.BackendConfig{
		URL:               &f.network.server.URL,
		HTTPClient:        &http.Client{Transport: transport},
		MaxNetworkRetries: stripe.Int64(0), // their pauses take real time
		LeveledLogger:     &stripe.LeveledLogger{Level: stripe.LevelNull},
	})
	return &shop{
		client:        client,
		db:            f.db.Pool(),
		stripe:        stripe.NewClient("sk_test_fake", stripe.WithBackends(backends)),
		webhookSecret: fakestripe.WebhookSecret,
		url:           "https://shop.example",
		authenticate:  testBuyer,
		now:           now,
		savedCards:    f.savedCards,
	}
}

func (f *fixture) savedCards(_ context.Context, buyer string) (string, []string, error) {
	return "cus_" + buyer, f.cards[buyer], nil
}

func testBuyer(r *http.Request) (string, error) {
	buyer := r.Header.Get("Buyer")
	if buyer == "" {
		return "", errors.New("not logged in")
	}
	return buyer, nil
}

// network carries the shop's requests to the fake. Change it only while the shop is idle.
type network struct {
	server       *httptest.Server
	down         bool
	losesReplies bool

	mu          sync.Mutex
	requests    int
	beforeReply func() // runs once, after the fake has handled the next request
}

func (n *network) RoundTrip(r *http.Request) (*http.Response, error) {
	n.mu.Lock()
	n.requests++
	beforeReply := n.beforeReply
	n.beforeReply = nil
	n.mu.Unlock()

	if n.down {
		return nil, os.ErrDeadlineExceeded
	}
	reply, err := n.server.Client().Transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}

	if beforeReply != nil {
		beforeReply()
	}
	if n.losesReplies {
		_ = reply.Body.Close()
		return nil, os.ErrDeadlineExceeded
	}
	return reply, nil
}

// post returns a request by Ann.
func post(target, body string) *http.Request {
	r := httptest.NewRequest(http.MethodPost, target, strings.NewReader(body))
	r.Header.Set("Buyer", ann)
	r.Header.Set("Content-Type", "application/json")
	return r
}

func linkRequest(orderID string) *http.Request   { return post("/orders/"+orderID+"/link", "") }
func settleRequest(orderID string) *http.Request { return post("/orders/"+orderID+"/settle", "") }
func cancelRequest(orderID string) *http.Request { return post("/orders/"+orderID+"/cancel", "") }

type response struct {
	ID, URL, State string
	Code           retrytype.Code
}

// success is the code of a response without an error.
const success retrytype.Code = ""

// send sends r with a new idempotency key unless it has one, and checks the response's code.
func (f *fixture) send(r *http.Request, want retrytype.Code) response {
	f.t.Helper()
	if r.Header.Get("Idempotency-Key") == "" {
		r.Header.Set("Idempotency-Key", stripe.NewIdempotencyKey())
	}
	w := httptest.NewRecorder()
	f.routes.ServeHTTP(w, r)

	var got response
	if w.Body.Len() > 0 {
		must(f.t, json.Unmarshal(w.Body.Bytes(), &got))
	}
	if got.Code != want || (w.Code == http.StatusOK) != (want == success) {
		f.t.Fatalf("%s: got %d %s, want the code %q", r.URL, w.Code, w.Body, want)
	}
	return got
}

func (f *fixture) placeOrder() string {
	f.t.Helper()
	return f.send(post("/orders", `{"item":"tea"}`), success).ID
}

// link clicks on Pay, and returns the ID of the Checkout Session.
func (f *fixture) link(orderID string) string {
	f.t.Helper()
	return path.Base(f.send(linkRequest(orderID), success).URL)
}

// laterLink is like a click after timeToReuse, but leaves the clock alone.
func (f *fixture) laterLink(orderID string) string {
	f.t.Helper()
	f.endReuse(orderID)
	return f.link(orderID)
}

func (f *fixture) endReuse(orderID string) {
	f.t.Helper()
	_, err := f.db.Pool().ExecContext(f.t.Context(), `UPDATE payments SET reuse_until = 0 WHERE order_id = $1`, orderID)
	must(f.t, err)
}

// pay submits a link at Stripe, and returns the ID of its PaymentIntent.
func (f *fixture) pay(link, method string) string {
	f.t.Helper()
	intentID, err := f.stripe.Pay(link, method)
	must(f.t, err)
	return intentID
}

// webhook delivers a payment's webhook twice.
func (f *fixture) webhook(intentID string) {
	f.t.Helper()
	f.send(f.stripe.Webhook(intentID), success)
	f.send(f.stripe.Webhook(intentID), success)
}

func (f *fixture) wantState(orderID, want string) {
	f.t.Helper()
	r := post("/orders/"+orderID, "")
	r.Method = http.MethodGet
	if got := f.send(r, success).State; got != want {
		f.t.Fatalf("the order is %s, want %s", got, want)
	}
}

// books is what has happened at Stripe, and what is left for an operator.
type books struct {
	charges     int64
	refunds     int64 // that the shop has requested
	forOperator int64
}

func (f *fixture) stripeBooks() (b books) {
	for _, intent := range f.stripe.Intents() {
		if intent.Status == "succeeded" {
			b.charges++
		}
		b.refunds += int64(intent.RefundRequests)
	}
	return b
}

// wantEnd lets two hours pass, after which nothing may be unfinished.
func (f *fixture) wantEnd(orderID, state string, want books) {
	f.t.Helper()
	f.Advance(2 * time.Hour)
	f.wantState(orderID, state)

	status, err := admin.New(f.Client).Status(f.t.Context())
	must(f.t, err)
	got := f.stripeBooks()
	got.forOperator = status.Unknown + status.Held + status.Failed + status.Conflicts
	if got != want {
		f.t.Errorf("got %+v, want %+v", got, want)
	}

	refunds, err := f.shop.refund.Unresolved(f.t.Context(), 10)
	must(f.t, err)
	charges := f.count("orders WHERE charge_key <> ''")
	payments := f.count("payments WHERE status IN ('waiting', 'processing')")
	if len(refunds) > 0 || charges > 0 || payments > 0 {
		f.t.Errorf("unfinished: %d refunds, %d charges, %d payments", len(refunds), charges, payments)
	}
}

func (f *fixture) count(rows string) (n int64) {
	must(f.t, f.db.Pool().QueryRowContext(f.t.Context(), "SELECT count(*) FROM "+rows).Scan(&n))
	return n
}

// withAndWithoutWebhooks runs test twice. The second time, its webhook function does nothing.
func withAndWithoutWebhooks(t *testing.T, test func(f *fixture, webhook func(intentID string))) {
	t.Run("webhooks", func(t *testing.T) {
		t.Parallel()
		f := newFixture(t)
		test(f, f.webhook)
	})
	t.Run("no webhooks", func(t *testing.T) {
		t.Parallel()
		test(newFixture(t), func(string) {})
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
