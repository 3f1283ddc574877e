package app_test

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

func TestRefund_RequiresSucceededPayment(t *testing.T) {
	t.Parallel()
	moved := func(w *world) {
		w.t.Helper()
		want(w.t, w.refund(keyRa, 1000), http.StatusConflict, retrytype.CodeStateChanged)
		if a := w.audit(); len(a.RefundsByState) != 0 || w.psp.count("refund") != 0 {
			w.t.Errorf("got %+v, want no refund", a)
		}
	}

	t.Run("PENDING, then UNKNOWN", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t)
		w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
			moved(w)
			_, _ = next(ctx, r)
			return psp.Charge{}, errNoResponse
		})
		want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
		moved(w)
		w.psp.set(nil)
		w.resolve(1)
		want(t, w.refundAll(), http.StatusCreated, "") // the rejections were not stored
	})
	t.Run("FAILED", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t)
		w.fault(pspemulator.Fault{Do: pspemulator.Decline})
		want(t, w.send(request{key: keyK1}), http.StatusPaymentRequired, "")
		moved(w)
	})
	t.Run("VOID", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t)
		want(t, w.resolveKey(keyK1), http.StatusOK, "")
		moved(w)
	})
}

func TestRefund_PathEncodingDoesNotChangeID(t *testing.T) {
	t.Parallel()
	w := paid(t)
	id := string(idOf("u1", keyK1))
	spelled := strings.Replace(id, "pay_", "%70a%79%5f", 1)
	refund := func(id, tail string) response {
		return w.send(request{path: "/payments/" + id + tail, key: keyRa, body: `{"amount":1000}`})
	}

	first := refund(id, "/refunds")
	want(t, first, http.StatusCreated, "")
	wantSame(t, refund(spelled, "/refunds"), first)
	want(t, refund(spelled, "/refunds/resolve"), http.StatusOK, "")
	w.wantRefunds(1000, map[retrytype.State]int64{retrytype.StateSucceeded: 1})
}

func TestRefund_RequiresAuthorization(t *testing.T) {
	t.Parallel()
	w := paid(t)
	for _, c := range []struct {
		token  string
		status int
		code   retrytype.Code
	}{{"t-u2", http.StatusNotFound, retrytype.CodeNotFound}, {"t-invalid", http.StatusUnauthorized, retrytype.CodeUnauthorized}} {
		want(t, w.send(request{path: refundsPath(), token: c.token, key: keyRa, body: `{"amount":1000}`}), c.status, c.code)
		want(t, w.send(request{path: cancelPath(), token: c.token, body: " "}), c.status, c.code)
		want(t, w.send(request{method: http.MethodGet, path: refundsPath(), token: c.token}), c.status, c.code)
	}

	want(t, w.send(request{path: "/payments/pay_missing/refunds", key: keyRa, body: `{"amount":1000}`}),
		http.StatusNotFound, retrytype.CodeNotFound)
	want(t, w.send(request{path: "/payments/pay_missing/cancel", body: " "}), http.StatusNotFound,
		retrytype.CodeNotFound)
	w.wantRefunds(0, map[retrytype.State]int64{})
	if got := w.shownRefunds(); got.Refunded != 0 || got.Refunds == nil || len(got.Refunds) != 0 {
		t.Errorf("got %+v, want an empty list", got)
	}
}

func TestRefund_RejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	w := paid(t)
	for _, body := range []string{
		" ", "null", "[]", "1000", "{}", `{"amount":0}`, `{"amount":-1}`, `{"amount":-0}`, `{"amount":"1000"}`, `{"amount":1e3}`, `{"amount":1000.0}`,
		`{"amount":100000000}`, `{"amount":9223372036854775808}`, `{"amount":1000,"amount":1000}`, `{"amount":1000}x`, `{"amount":null}`, `{"amount":true}`, "{\"a\":\"\xff\",\"amount\":1}",
	} {
		want(t, w.send(request{path: refundsPath(), key: keyRa, body: body}), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	want(t, w.send(request{path: refundsPath(), body: `{"amount":1000}`}), http.StatusBadRequest,
		retrytype.CodeKeyMissing)
	want(t, w.send(request{path: refundsPath() + "?dry=1", key: keyRa, body: `{"amount":1000}`}),
		http.StatusBadRequest, retrytype.CodeInvalid)
	want(t, w.refund(keyRa, 3001), http.StatusUnprocessableEntity, retrytype.CodeLimitExceeded)
	w.wantRefunds(0, map[retrytype.State]int64{})
	if got := w.psp.count("refund"); got != 0 {
		t.Errorf("refund calls: got %d, want 0", got)
	}

	want(t, w.refund(keyRa, 3000), http.StatusCreated, "") // the rejections were not stored
}

func TestRefund_DatabaseErrorReturns503(t *testing.T) {
	t.Parallel()
	w := paid(t)
	down := w.deps
	down.DB = faultyDB{DB: w.store, before: func(string) error { return context.DeadlineExceeded }}
	s := w.process(down)
	for _, a := range []request{{path: refundsPath(), key: keyRa, body: `{"amount":1000}`}, {path: cancelPath(), body: " "}, {method: http.MethodGet, path: refundsPath()}} {
		if got := sendTo(t, s, a); got.status != http.StatusServiceUnavailable || got.header.Get("Retry-After") == "" {
			t.Errorf("%s: got %d %s, want 503 with Retry-After", a.path, got.status, got.body)
		}
	}
	if got := w.psp.count("refund"); got != 0 {
		t.Errorf("refund calls: got %d, want 0", got)
	}
}
