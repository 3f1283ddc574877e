package app_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// The requested amount is also the amount that is charged, credited and shown to the buyer.
func TestAmount_ConsistentInEveryCurrency(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it pays in every currency; set -short=false")
	}

	w := newWorld(t)
	money := psp.StripeCurrencies()
	n := 0
	for code, c := range money {
		for _, amount := range []int64{c.Min, c.Min + c.Step, max(3000, c.Min), c.Max} {
			n++
			body := fmt.Sprintf(
				`{"order_id":"%d","amount":%d,"currency":%q,"payment_method":"pm_1","merchant_id":"m-%d"}`,
				n,
				amount,
				code,
				n,
			)
			want(t, w.send(request{key: "key-" + strconv.Itoa(n), body: body}), http.StatusCreated, "")
			sent := w.psp.requests()[n-1]
			w.deliver()
			booked, err := payments.NewReader(w.store).
				Balance(t.Context(), payments.MerchantAccount("m-"+strconv.Itoa(n)), code)
			shown := w.phones.Screen("u1")[0].Body
			if err != nil || sent.Amount != amount || sent.Currency != code || booked != amount ||
				shown != money.Format(amount, code)+" for order "+strconv.Itoa(n) {
				t.Errorf("%d %s: sent %d %s, booked %d (%v), shown %q", amount, code, sent.Amount, sent.Currency,
					booked, err, shown)
			}
		}
	}
}

func TestAmount_UnsupportedIsRejectedBeforeClaim(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for _, c := range []struct{ amount, currency string }{
		{"3000", "ZZZ"},
		{"3000", "usd"},
		{"3050", "ISK"},
		{"3001", "UGX"},
		{"3001", "KWD"},
		{"49", "USD"},
		{"100000000", "USD"},
		{"1000000000000", "IDR"},
		{"49", "JPY"},
	} {
		body := strings.NewReplacer("3000", c.amount, "USD", c.currency).Replace(order(3000))
		want(t, w.send(request{key: keyK1, body: body}), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	w.wantNothing()
	want(t, w.send(request{key: keyK1, body: strings.NewReplacer("3000", "150000000", "USD", "IDR").Replace(order(3000))}),
		http.StatusCreated, "")
	if got := w.getAsOperator("/merchants/m1/balance?currency=ZZZ"); got.status != http.StatusBadRequest {
		t.Errorf("got %d %s, want 400", got.status, got.body)
	}
}

func TestCurrencies_AreServed(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	if got := w.get(
		"/currencies",
	); got.status != http.StatusOK ||
		!strings.Contains(got.body, `"ISK":{"decimals":2,"step":100,"min":100,"max":99999900}`) {
		t.Errorf("got %d %s, want the króna", got.status, got.body)
	}
}

// Otherwise a merchant could be credited whose balance no request can read.
func TestOrder_RejectsIDsUnusableInURLs(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	pay := func(key, merchant, order string) response {
		return w.send(
			request{
				key: key,
				body: fmt.Sprintf(
					`{"order_id":%q,"amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":%q}`,
					order,
					merchant,
				),
			},
		)
	}

	for _, name := range []string{".", "..", "x/../y", "x/./y", "/", "//", "/x", "x/", "x//y", `x\y`, `..\x`, "x%2Fy", "%2e%2e", "%"} {
		want(t, pay(keyK1, name, "42"), http.StatusBadRequest, retrytype.CodeInvalid)
		want(t, pay(keyK1, "m1", name), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	want(t, pay(keyK1, "x/y", "42"), http.StatusBadRequest, retrytype.CodeInvalid)
	w.wantNothing()
	for i, name := range []string{"m1", "...", ".x", "x..y", "a b", "café", "a?b=c", "a#b", "a;b", "a:b@c", "a+b&c", "~"} {
		want(t, pay("key-"+strconv.Itoa(i), name, "2026/"+name), http.StatusCreated, "")
		w.deliver()
		if got := w.getAsOperator(
			"/merchants/" + url.PathEscape(name) + "/balance",
		); got.status != http.StatusOK ||
			!strings.Contains(got.body, "000,") {
			t.Errorf("%q: got %d %s, want its balance", name, got.status, got.body)
		}
	}
}
