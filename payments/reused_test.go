package payments_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// A buyer who tries another card with the key of a declined payment needs to see the decline.
func TestKeyReuse_ReportsFirstOutcome(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	withCard := func(key, card string) response {
		return w.send(request{key: key, body: strings.Replace(order(3000), `"pm_1"`, `"`+card+`"`, 1)})
	}
	reused := func(got response, state string, words ...string) {
		t.Helper()
		want(t, got, http.StatusUnprocessableEntity, retryproof.CodeKeyReused)
		var p idempotency.Problem
		if err := json.Unmarshal([]byte(got.body), &p); err != nil || string(p.FirstState) != state || p.Effect == "" {
			t.Errorf("got %+v, %v, want the state %q", p, err, state)
		}
		for _, one := range words {
			if !strings.Contains(p.Detail, one) {
				t.Errorf("got %q, want %q in it", p.Detail, one)
			}
		}
	}
	want(t, withCard(keyK1, "pm_insufficient_funds"), http.StatusPaymentRequired, "")
	reused(withCard(keyK1, "pm_2"), "FAILED", "insufficient_funds")
	want(t, withCard(keyK2, "pm_2"), http.StatusCreated, "")
	reused(withCard(keyK2, "pm_1"), "SUCCEEDED")
	w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, withCard("key-open", "pm_1"), http.StatusAccepted, "")
	reused(withCard("key-open", "pm_2"), "")
	w.wantCharges(1)

	paidFor := paid(t)
	paidFor.refundFault(pspemulator.Fault{Do: pspemulator.Decline})
	want(t, paidFor.refund(keyRa, 1000), http.StatusPaymentRequired, "")
	reused(paidFor.refund(keyRa, 500), "FAILED")
}
