package app_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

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

func TestDeclines_AreLimitedPerMerchantUnlessMostPaymentsSucceed(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for i := 0; i < 120; i += 2 {
		want(t, w.send(saleTo(fmt.Sprint("b", i), i, "pm_declined")), 402, "")
		want(t, w.send(saleTo(fmt.Sprint("b", i), i+1, "pm_1")), 201, "")
	}

	for i := 200; i < 250; i++ {
		want(t, w.send(saleTo(fmt.Sprint("b", i), i, "pm_declined")), 402, "")
	}
	next := saleTo("new", 250, "pm_declined")
	want(t, w.send(next), 429, retrytype.CodeRateLimited)

	next.token = "t-m2"
	want(t, w.send(next), 402, "")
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
	want(t, w.send(request{key: keyK2}), 201, "") // the rejected check voided nothing
}
