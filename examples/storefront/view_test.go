package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/examples/storefront/fakestripe"
	"github.com/retryproof/retryproof/retrytype"
)

// view returns the order as its page gets it.
func (f *fixture) view(orderID string) (view orderView) {
	f.t.Helper()
	r, w := post("/orders/"+orderID, ""), httptest.NewRecorder()
	r.Method = http.MethodGet
	f.routes.ServeHTTP(w, r)
	if w.Code != http.StatusOK {
		f.t.Fatalf("got %d %s", w.Code, w.Body)
	}
	must(f.t, json.Unmarshal(w.Body.Bytes(), &view))
	return view
}

func (f *fixture) wantRefund(orderID, intentID, want string) {
	f.t.Helper()
	got := f.view(orderID).ExtraPayments
	if len(got) != 1 || got[0] != (extraPayment{ID: intentID, Refund: want}) {
		f.t.Fatalf("got the extra payments %v, want %s with a refund that is %s", got, intentID, want)
	}
}

func TestOrder_ShowsTheRefundOfASecondPayment(t *testing.T) {
	t.Parallel()
	for _, outcome := range []string{"done", "failed"} {
		f := newFixture(t)
		order := f.placeOrder()
		first, second := f.link(order), f.laterLink(order)
		f.webhook(f.pay(first, fakestripe.Card))

		extra := f.pay(second, fakestripe.Card)
		if outcome == "failed" {
			f.stripe.Dispute(extra)
		}
		f.webhook(extra)
		f.wantRefund(order, extra, "pending")

		f.Advance(time.Hour)
		f.wantRefund(order, extra, outcome)
		f.wantState(order, "paid")
	}
}

// wantFailure settles an order, which must stay open.
func (f *fixture) wantFailure(orderID string, want failure) {
	f.t.Helper()
	f.send(settleRequest(orderID), success)
	if got := f.view(orderID); got.State != orderOpen || got.Failure != want {
		f.t.Errorf("got %s with the failure %q, want an open order with %q", got.State, got.Failure, want)
	}
}

func TestOrder_ShowsADeclineOnTheHostedPage(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order := f.placeOrder()
	link := f.link(order)
	f.wantFailure(order, "")

	f.pay(link, fakestripe.DeclinedCard)
	f.wantFailure(order, wasDeclined)
}

func TestFakeStripe_KeepsItsBooksInAFile(t *testing.T) {
	t.Parallel()
	f, file := newFixture(t), filepath.Join(t.TempDir(), "stripe.json")
	must(t, f.stripe.KeepIn(file))
	order := f.placeOrder()
	link := f.link(order)
	f.stripe.ServeHTTP(httptest.NewRecorder(), post("/pay/"+link+"?no-webhook=on", "")) // a decline

	restarted := fakestripe.New("https://stripe.example", "/webhooks/stripe")
	restarted.SetClock(f.Now)
	must(t, restarted.KeepIn(file))
	f.stripe, f.network.server.Config.Handler = restarted, restarted

	f.webhook(f.pay(link, fakestripe.Card))
	f.wantEnd(order, "paid", books{charges: 1})
}

// offers reports whether the fake's page for a link or a challenge has a form.
func (f *fixture) offers(id string) bool {
	w := httptest.NewRecorder()
	f.stripe.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/pay/"+id, nil))
	return strings.Contains(w.Body.String(), "<form")
}

func TestFakeStripe_OffersNoLinkThatHasEnded(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	paid, unpaid := f.link(f.placeOrder()), f.link(f.placeOrder())
	f.pay(paid, fakestripe.Card)
	if f.offers(paid) || !f.offers(unpaid) {
		t.Error("want only the unpaid link to be offered")
	}

	f.Advance(time.Hour)
	if f.offers(unpaid) {
		t.Error("an expired link is offered")
	}
}

func TestOrder_NewAttemptClearsAnEarlierFailure(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for _, attempt := range []func(orderID string) string{f.link, f.challenge} {
		order := f.placeOrder()
		f.send(cardRequest(order, fakestripe.DeclinedCard), retrytype.CodeFailed)
		f.wantFailure(order, wasDeclined)

		attempt(order)
		f.wantFailure(order, "")
	}
}

// interleaved is a querier that calls between after its first query, and before its second.
type interleaved struct {
	querier

	between func()
	queries int
}

func (db *interleaved) count() {
	if db.queries++; db.queries == 2 {
		db.between()
	}
}

func (db *interleaved) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	db.count()
	return db.querier.QueryContext(ctx, query, args...)
}

func (db *interleaved) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	db.count()
	return db.querier.QueryRowContext(ctx, query, args...)
}

// The page says "you were not charged" for an open order with a failure and no open payment.
func TestOrder_PaidWhileItIsReadDoesNotLookDeclined(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order := f.placeOrder()
	link := f.link(order)
	f.pay(link, fakestripe.DeclinedCard)
	f.wantFailure(order, wasDeclined)

	intent := f.pay(link, fakestripe.Card)
	db := &interleaved{querier: f.shop.db, between: func() { f.webhook(intent) }}
	got, err := readOrder(t.Context(), db, order)
	must(t, err)

	f.wantState(order, "paid")
	if got.State == orderOpen && len(got.Unfinished) == 0 {
		t.Errorf("got an open order with the failure %q and no open payment, although it is paid", got.Failure)
	}
}

func TestOrder_FollowsARefundByHand(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order, intent := f.payCanceledOrder(fakestripe.BankDebit)
	must(t, f.stripe.Finish(intent, true))
	f.stripe.Dispute(intent)
	f.Advance(15 * time.Minute)
	f.wantRefund(order, intent, "failed")

	found, err := admin.New(f.Client).Search(t.Context(), admin.Filter{Contains: order})
	must(t, err)
	if len(found.Items) != 1 || found.Items[0].Operation != "refund" {
		t.Errorf("the order's ID finds %v, want its refund", found.Items)
	}

	f.stripe.RefundPart(intent, 200)
	f.send(settleRequest(order), success)
	f.wantRefund(order, intent, "failed")

	f.stripe.Refund(intent) // a debit's refund takes a day
	f.Advance(10 * time.Minute)
	f.wantRefund(order, intent, "pending")

	later := f.Now().Add(25 * time.Hour)
	f.stripe.SetClock(func() time.Time { return later })
	f.send(settleRequest(order), success)
	f.wantRefund(order, intent, "done")
}

func TestOrder_FollowsARefundThatIsReturned(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order, intent := f.payCanceledOrder(fakestripe.Card)
	f.Advance(15 * time.Minute)
	f.wantRefund(order, intent, "done")

	f.stripe.ReturnRefunds(intent)
	f.send(settleRequest(order), success)
	f.wantRefund(order, intent, "failed")
}

func TestRefund_ReadsAnInputWithoutItsOrder(t *testing.T) {
	t.Parallel()
	var in refundRequest
	must(t, json.Unmarshal([]byte(`"pi_1"`), &in))
	if in != (refundRequest{IntentID: "pi_1"}) {
		t.Errorf("got %+v, want only the PaymentIntent", in)
	}
}

// Only the webhook can reveal a charge whose reply was lost, until the search shows it 50 minutes later.
func TestFakeStripe_AnnouncesADirectCharge(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	webhooks := make(chan *http.Request, 1)
	endpoint := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the shop rejects an incomplete one
		webhook := post("/webhooks/stripe", string(body))
		webhook.Header = r.Header.Clone()
		webhooks <- webhook
	}))
	t.Cleanup(endpoint.Close)
	f.stripe = fakestripe.New("https://stripe.example", endpoint.URL)
	f.stripe.SetClock(f.Now)
	f.network.server.Config.Handler = f.stripe

	order := f.placeOrder()
	f.network.losesReplies = true
	f.send(cardRequest(order, fakestripe.Card), retrytype.CodeUnknown)
	f.send(cancelRequest(order), success)
	f.network.losesReplies = false

	f.send(<-webhooks, success)
	f.Advance(time.Minute)
	if !f.stripe.Intents()[0].Refunded {
		t.Error("the charge has not been refunded after a minute")
	}
}

func TestOrder_OnlyALinkMayNeedAFurtherStep(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	byLink, byCard := f.placeOrder(), f.placeOrder()
	f.webhook(f.pay(f.link(byLink), fakestripe.UnverifiedBank))

	f.link(byCard) // which the buyer abandons
	f.stripe.FailNext(fakestripe.WithoutEffect)
	f.send(cardRequest(byCard, fakestripe.Card), retrytype.CodeUnknown)

	for order, want := range map[string]bool{byLink: true, byCard: false} {
		if got := f.view(order); got.State != orderProcessing || got.LinkSubmitted != want {
			t.Errorf("got %s with LinkSubmitted %t, want processing with %t", got.State, got.LinkSubmitted, want)
		}
	}
}
