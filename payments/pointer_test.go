package payments_test

import (
	"context"
	"net/http"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
)

// The key store is down for the first request and back for its duplicate, and the processor is
// unreachable. The next retry must succeed.
func TestKeyStore_RecoveryDuringDuplicateBlocksNoKey(t *testing.T) {
	t.Parallel()
	down := true
	w := newWorld(t, func(w *world) { w.useKeyStore(&down) })
	w.psp.set(func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
		down = false
		want(t, w.send(request{key: keyK1}), http.StatusConflict, retryproof.CodeInProgress)
		return psp.Charge{}, retryproof.Reject(retryproof.CodeUnavailable, "connection refused", nil)
	})
	want(t, w.send(request{key: keyK1}), http.StatusServiceUnavailable, retryproof.CodeUnavailable)
	w.psp.set(nil)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
}
