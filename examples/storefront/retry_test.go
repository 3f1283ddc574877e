package main

import (
	"database/sql"
	"flag"
	"net/http"
	"path/filepath"
	"testing"

	"github.com/retryproof/retryproof/examples/storefront/fakestripe"
	"github.com/retryproof/retryproof/retrytest"
)

var maxFaults = flag.Int("faults", 1, "the most faults that retrytest injects into one request")

func newRetryFixture(t *testing.T) *fixture {
	if testing.Short() {
		t.Skip("it tries every fault at every step; set -short=false")
	}
	return newFixtureAt(t, filepath.Join(t.TempDir(), "shop.db"))
}

// start builds a shop into whose commits and calls retrytest injects faults. It has no scheduled job,
// which would settle the orders of earlier sequences, and so change the counts.
func (f *fixture) start(p *retrytest.Process[*sql.Tx]) (http.Handler, error) {
	f.stripe.SetClock(p.Now)
	f.shop.now = p.Now // the fixture's shop prepares each request's order, without faults

	s := f.newShop(p.Client, p.Transport(f.network), p.Now)
	return s.setUp()
}

func (f *fixture) totals() retrytest.Counts {
	b := f.stripeBooks()
	return retrytest.Counts{
		"paid orders": f.count("orders WHERE state = 'paid'"),
		"charges":     b.charges,
		"refunds":     b.refunds,
	}
}

func TestRetries_LinkMovesNoMoney(t *testing.T) {
	t.Parallel()
	f := newRetryFixture(t)
	retrytest.Run(t, f.db, retrytest.Case[*sql.Tx]{
		Start:     f.start,
		Request:   func(string) *http.Request { return linkRequest(f.placeOrder()) },
		Count:     f.totals,
		Want:      retrytest.Counts{"paid orders": 0, "charges": 0, "refunds": 0},
		MaxFaults: *maxFaults,
	})
}

func TestRetries_WebhookPaysOnceAndRefundsOnce(t *testing.T) {
	t.Parallel()
	f := newRetryFixture(t)
	retrytest.Run(t, f.db, retrytest.Case[*sql.Tx]{
		Start: f.start,
		Request: func(string) *http.Request {
			order := f.placeOrder()
			first, second := f.link(order), f.laterLink(order)
			f.pay(first, fakestripe.Card)
			return f.stripe.Webhook(f.pay(second, fakestripe.Card))
		},
		Count:               f.totals,
		Want:                retrytest.Counts{"paid orders": 1, "refunds": 1, "charges": 0},
		ClientAlwaysRetries: true, // Stripe resends a webhook that has failed
		MaxFaults:           *maxFaults,
	})
}

func TestRetries_OrderIsPlacedOnce(t *testing.T) {
	t.Parallel()
	f := newRetryFixture(t)
	retrytest.Run(t, f.db, retrytest.Case[*sql.Tx]{
		Start:     f.start,
		Request:   func(string) *http.Request { return post("/orders", `{"item":"tea"}`) },
		Count:     func() retrytest.Counts { return retrytest.Counts{"orders": f.count("orders")} },
		MaxFaults: *maxFaults,
	})
}
