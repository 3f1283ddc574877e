package payments_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

func (w *world) resolveRefundKey(key string) response {
	w.t.Helper()
	return w.send(request{path: refundsPath() + "/resolve", key: key, body: " "})
}

func TestResolveRefund_ReturnsRefundOrVoidsKey(t *testing.T) {
	t.Parallel()
	w := paid(t)
	voided := w.resolveRefundKey(keyRa)
	want(t, voided, http.StatusOK, "")
	if !strings.Contains(voided.body, `"state":"VOID"`) || strings.Contains(voided.body, "amount") {
		t.Errorf("got %s, want VOID and nothing of an amount", voided.body)
	}
	want(t, w.refund(keyRa, 1000), http.StatusConflict, retryproof.CodeVoid) // the late original
	w.wantRefunds(0, map[retryproof.State]int64{retryproof.StateVoid: 1})

	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.refund(keyRb, 1000), http.StatusAccepted, "")
	unknown := w.resolveRefundKey(keyRb)
	want(t, unknown, http.StatusAccepted, "")
	if unknown.header.Get("Retry-After") == "" || unknown.header.Get("Location") != refundsPath() {
		t.Errorf("got %v, want Retry-After and a Location", unknown.header)
	}
	w.resolve(1)
	final := w.resolveRefundKey(keyRb)
	want(t, final, http.StatusOK, "")
	if !strings.Contains(final.body, `"state":"SUCCEEDED"`) || !strings.Contains(final.body, `"amount":1000`) {
		t.Errorf("got %s, want the refund", final.body)
	}
	want(t, w.send(request{path: refundsPath() + "/resolve", body: " "}), http.StatusBadRequest, retryproof.CodeKeyMissing)
	want(t, w.send(request{path: refundsPath() + "/resolve", key: keyRb, body: " ", token: "t-u2"}), http.StatusNotFound, retryproof.CodeNotFound)
}

func TestResolve_ShowsRefundedAmount(t *testing.T) {
	t.Parallel()
	w := paid(t)
	want(t, w.cancel(), http.StatusCreated, "")
	got := w.send(request{path: "/payments/resolve", key: keyK1, body: "{}"})
	want(t, got, http.StatusOK, "")
	if !strings.Contains(got.body, `"refunded":3000`) {
		t.Errorf("got %s, want refunded 3000", got.body)
	}
	over := w.refund(keyRa, 1)
	want(t, over, http.StatusUnprocessableEntity, retryproof.CodeLimitExceeded)
	if !strings.Contains(over.body, "partial refund") {
		t.Errorf("got %s, want a hint", over.body)
	}
}
