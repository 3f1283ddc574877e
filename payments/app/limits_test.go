package app_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

func declined(key string) request {
	return request{key: key, body: strings.Replace(order(3000), "pm_1", "pm_declined", 1)}
}

// saleTo is a sale with its own order and key, to the given buyer.
func saleTo(buyer string, n int, method string) request {
	r := sale(fmt.Sprint("k", n), fmt.Sprint(n), method)
	r.body = strings.Replace(r.body, "ann", buyer, 1)
	return r
}

func TestDeclines_AreLimitedPerBuyer(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for i := range 10 {
		want(t, w.send(declined(fmt.Sprint("k", i))), 402, "")
	}

	limited := w.send(request{key: keyK1})
	want(t, limited, 429, retrytype.CodeRateLimited)
	if got := limited.header.Get("Retry-After"); got != "60" {
		t.Errorf("Retry-After: got %q, want 60", got)
	}
	w.wantCalls(10)

	want(t, w.send(declined("k0")), 402, "") // a retry
	want(t, w.send(request{key: keyK1, token: "t-u2"}), 201, "")
	w.clock.Advance(time.Minute)
	want(t, w.send(request{key: keyK1}), 201, "")
}

func TestDeclines_OneCustomerDoesNotBlockItsShop(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for i := range 100 {
		w.send(saleTo("mallory", i, "pm_declined"))
	}
	w.wantCalls(10)
	want(t, w.send(saleTo("ann", 100, "pm_1")), 201, "")
}

func TestDeclines_InvalidCardsCount(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for i := range 10 {
		want(t, w.send(saleTo("mallory", i, "pm_invented")), 424, "processor-rejected")
	}
	want(t, w.send(saleTo("mallory", 10, "pm_invented")), 429, retrytype.CodeRateLimited)
	w.wantCalls(10)
	want(t, w.send(saleTo("ann", 11, "pm_1")), 201, "")
}

func TestDeclines_OfManyBuyersAlertButDoNotBlockTheShop(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for i := 0; i < 120; i += 2 {
		want(t, w.send(saleTo(fmt.Sprint("b", i), i, "pm_declined")), 402, "")
		want(t, w.send(saleTo(fmt.Sprint("b", i), i+1, "pm_1")), 201, "")
	}
	w.wantMetric("retryproof_card_testing_alerts_total ", 0)

	for i := 200; i < 260; i++ {
		want(t, w.send(saleTo(fmt.Sprint("b", i), i, "pm_declined")), 402, "")
	}
	w.wantMetric("retryproof_card_testing_alerts_total ", 1)
	want(t, w.send(saleTo("ann", 260, "pm_1")), 201, "")
}

// Each request is sent while all earlier ones are at the processor.
func TestDeclines_AreReservedBeforeTheCall(t *testing.T) {
	t.Parallel()
	for _, card := range []string{"pm_declined", challengeCard} {
		w := newWorld(t)
		sent := 0
		w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
			if sent++; sent < 30 {
				w.send(saleTo("mallory", sent, card))
			}
			return next(ctx, r)
		})
		w.send(saleTo("mallory", 0, card))

		w.wantCalls(10)
		want(t, w.send(saleTo("mallory", 100, card)), 429, retrytype.CodeRateLimited)
		w.psp.set(nil)
		want(t, w.send(saleTo("ann", 10, "pm_1")), 201, "") // the rejected request left its key and order unused
	}
}

func TestDeclines_PassedChallengesDoNotCount(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for i := range 30 {
		sale := saleTo("ann", i, challengeCard)
		want(t, w.send(sale), 202, "")
		p, err := w.system.Reader().Payment(t.Context(), idOf("merchant m1", sale.key), "")
		if err != nil {
			t.Fatal(err)
		}
		w.endChallenge(p.ClientSecret, true)
		w.postWebhooks()
	}
	w.wantCharges(30)
}

func TestDeclines_ConcurrentPaymentsOfAGoodBuyerWaitTheirTurn(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.Clock, w.config.Deadline = clock.System(), 10*time.Minute })
	var requests sync.WaitGroup
	for i := range 100 {
		requests.Go(func() { want(t, w.send(saleTo("ann", i, "pm_1")), 201, "") })
	}
	requests.Wait()
}

func TestVoids_AreLimitedButStatusChecksAreNot(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	resolve := func(token, key string) response {
		return w.send(request{path: "/payments/resolve", token: token, key: key})
	}

	want(t, w.send(request{key: keyK1}), 201, "")
	for i := range 100 {
		want(t, resolve("t-u1", keyK1), 200, "")
		want(t, resolve("t-u1", fmt.Sprint("k", i)), 200, "")
	}

	want(t, resolve("t-u1", keyK2), 429, retrytype.CodeRateLimited)
	refunds := "/payments/" + string(idOf("u1", keyK1)) + "/refunds/resolve"
	want(t, w.send(request{path: refunds, key: keyK2}), 429, retrytype.CodeRateLimited)

	want(t, resolve("t-u1", keyK1), 200, "")
	want(t, resolve("t-u1", "k0"), 200, "")
	want(t, resolve("t-u2", keyK2), 200, "")
	want(t, w.send(request{key: keyK2, ownOrder: true}), 201, "") // the rejected check voided nothing
}
