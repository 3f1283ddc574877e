package idempotency_test

import (
	"errors"
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

func TestServe_ReplaysRetryThatDecodeNowRejects(t *testing.T) {
	t.Parallel()
	w, op := newCharges(t, chargeRoute{})
	var rejection error
	w.next = idempotency.Serve(w.keys, op, func(_ *http.Request, _ retrytype.Scope, body charge) (charge, error) {
		return body, rejection
	})
	wantStored(t, w.send(req{key: "K1"}), 200, false)

	rejection = errors.New("the cart is empty")
	wantStored(t, w.send(req{key: "K1"}), 200, true)
	for _, other := range []req{{key: "K2"}, {key: "K1", body: `{"amount":1}`}} {
		if got := w.send(other).StatusCode; got != http.StatusBadRequest {
			t.Errorf("status of %+v = %d, want 400", other, got)
		}
	}

	rejection = retrytype.Reject(retrytype.CodeForbidden, "access was revoked", nil)
	if got := w.send(req{key: "K1"}).StatusCode; got != http.StatusForbidden {
		t.Errorf("status without access = %d, want 403", got)
	}
	w.wantRuns(1)
}
