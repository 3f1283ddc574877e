package payments_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
)

// case 60: one amount, whatever the currency: what is asked for is what the processor is
// sent, what the merchant is credited and what the buyer is shown.
func TestWhatIsShownIsWhatIsSentAndWhatIsBooked(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	money := psp.StripeCurrencies()
	n := 0
	for code, c := range money {
		for _, amount := range []int64{c.Min, c.Min + c.Step, max(3000, c.Min), c.Max} {
			n++
			body := fmt.Sprintf(`{"order_id":"%d","amount":%d,"currency":%q,"payment_method":"pm_1","merchant_id":"m-%d"}`, n, amount, code, n)
			want(t, w.send(ask{key: "key-" + strconv.Itoa(n), body: body}), http.StatusCreated, "")
			sent := w.psp.requests()[n-1]
			w.deliver()
			booked, err := w.deps.Store.Ledger.Balance(t.Context(), payments.MerchantAccount("m-"+strconv.Itoa(n)), code)
			shown := w.phones.Screen("u1")[0].Body
			if err != nil || sent.Amount != amount || sent.Currency != code || booked != amount || shown != money.Format(amount, code)+" for order "+strconv.Itoa(n) {
				t.Errorf("%d %s: sent %d %s, booked %d (%v), shown %q", amount, code, sent.Amount, sent.Currency, booked, err, shown)
			}
		}
	}
}

// case 60: an amount or a currency that the processor does not take is refused before
// anything is recorded.
func TestWhatTheProcessorDoesNotTakeIsRefusedBeforeAnythingIsRecorded(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for _, c := range []struct{ amount, currency string }{
		{"3000", "ZZZ"}, {"3000", "usd"}, {"3050", "ISK"}, {"3001", "UGX"}, {"3001", "KWD"}, {"49", "USD"}, {"100000000", "USD"}, {"1000000000000", "IDR"}, {"49", "JPY"},
	} {
		body := strings.NewReplacer("3000", c.amount, "USD", c.currency).Replace(order(3000))
		want(t, w.send(ask{key: keyK1, body: body}), http.StatusBadRequest, retryproof.CodeInvalid)
	}
	w.wantNothing()
	want(t, w.send(ask{key: keyK1, body: strings.NewReplacer("3000", "150000000", "USD", "IDR").Replace(order(3000))}), http.StatusCreated, "")
	if got := w.look("/merchants/m1/balance?currency=ZZZ"); got.status != http.StatusBadRequest {
		t.Errorf("got %d %s, want 400", got.status, got.body)
	}
}

// case 60: clients take the table from the server, and need none of their own.
func TestTheTableOfCurrenciesIsServed(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	if got := w.get("/currencies"); got.status != http.StatusOK || !strings.Contains(got.body, `"ISK":{"decimals":2,"step":100,"min":100,"max":99999900}`) {
		t.Errorf("got %d %s, want the króna", got.status, got.body)
	}
}

// case 77: whoever is credited can be read: a name that no URL reaches is refused before the
// charge.
func TestANameThatNoURLReachesIsRefusedBeforeTheCharge(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	pay := func(key, merchant, order string) answer {
		return w.send(ask{key: key, body: fmt.Sprintf(`{"order_id":%q,"amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":%q}`, order, merchant)})
	}
	for _, name := range []string{".", "..", "x/../y", "x/./y", "/", "//", "/x", "x/", "x//y", `x\y`, `..\x`, "x%2Fy", "%2e%2e", "%"} {
		want(t, pay(keyK1, name, "42"), http.StatusBadRequest, retryproof.CodeInvalid)
		want(t, pay(keyK1, "m1", name), http.StatusBadRequest, retryproof.CodeInvalid)
	}
	want(t, pay(keyK1, "x/y", "42"), http.StatusBadRequest, retryproof.CodeInvalid)
	w.wantNothing()
	for i, name := range []string{"m1", "...", ".x", "x..y", "a b", "café", "a?b=c", "a#b", "a;b", "a:b@c", "a+b&c", "~"} {
		want(t, pay("key-"+strconv.Itoa(i), name, "2026/"+name), http.StatusCreated, "")
		w.deliver()
		if got := w.look("/merchants/" + url.PathEscape(name) + "/balance"); got.status != http.StatusOK || !strings.Contains(got.body, "000,") {
			t.Errorf("%q: got %d %s, want its balance", name, got.status, got.body)
		}
	}
}
