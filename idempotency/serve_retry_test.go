package idempotency_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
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
	wantResponse(t, w.send(req{key: "K2"}), 400, retrytype.CodeInvalid)
	wantResponse(t, w.send(req{key: "K1", body: `{"amount":1}`}), 422, retrytype.CodeKeyReused)

	rejection = retrytype.Reject(retrytype.CodeForbidden, "access was revoked", nil)
	if got := w.send(req{key: "K1"}).StatusCode; got != http.StatusForbidden {
		t.Errorf("status without access = %d, want 403", got)
	}
	w.wantRuns(1)
}

func TestServe_RejectedRetryWithFingerprinterLearnsFirstState(t *testing.T) {
	t.Parallel()
	w := newBase(t, newDB(), idempotency.Config{})
	op, err := retryproof.Define(w.rp, "charge", retryproof.Operation[store.DB, ownCharge, int, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, ownCharge) (int, error) { return 1, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	var rejection error
	w.next = idempotency.Serve(w.keys, op, func(_ *http.Request, _ retrytype.Scope, body ownCharge) (ownCharge, error) {
		return body, rejection
	})
	wantStored(t, w.send(req{key: "K1"}), 200, false)

	rejection = errors.New("the cart is empty")
	if p := problemOf(t, w.send(req{key: "K1"})); p.Code != retrytype.CodeKeyReused || p.FirstState != succeeded {
		t.Errorf("got %+v, want key-reused with the first request's state", p)
	}
	wantResponse(t, w.send(req{key: "K2"}), 400, retrytype.CodeInvalid)

	rejection = retrytype.Reject(retrytype.CodeUnavailable, "the cart cannot be read", nil)
	wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnavailable)
}

// A call that outlives its lease can still free the key, and nothing would then finish the request.
func TestServe_RejectedRetryOfOverdueCallIsNotAccepted(t *testing.T) {
	t.Parallel()
	w := newBase(t, newDB(), idempotency.Config{})
	var rejection error
	var retry *http.Response

	op, err := retryproof.Define(w.rp, "charge", retryproof.Operation[store.DB, charge, int, int]{
		Repeat: retryproof.Never(),
		Call: func(context.Context, string, charge) (int, error) {
			w.clock.Advance(time.Minute)
			rejection = errors.New("the cart is empty")
			retry = w.send(req{key: "K1"})
			return 0, retryproof.NoEffect(errors.New("too busy"))
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	route := idempotency.Serve(w.keys, op, func(_ *http.Request, _ retrytype.Scope, body charge) (charge, error) {
		return body, rejection
	})
	route.Pending = func(charge, retrytype.ID) idempotency.Response { return idempotency.Response{} }
	w.next = route

	w.send(req{key: "K1"})
	wantResponse(t, retry, 503, retrytype.CodeUnknown)
}
