package app_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// resolveKey calls POST /payments/resolve.
func (w *world) resolveKey(key string) response {
	w.t.Helper()
	return w.send(request{path: "/payments/resolve", key: key, body: " "})
}

func wantBodyState(t testing.TB, got response, status int, state string) {
	t.Helper()
	if got.status != status || !strings.Contains(got.body, `"state":"`+state+`"`) {
		t.Errorf("got %d %s, want %d with state %s", got.status, got.body, status, state)
	}
}

func TestResolve_VoidedKeyRejectsLateRequestForever(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	wantBodyState(t, w.resolveKey(keyK1), http.StatusOK, "VOID")
	for _, at := range []float64{12, 7200, 1e6, 1e8} {
		w.at(at)
		for range 2 {
			want(t, w.send(request{key: keyK1}), http.StatusConflict, retrytype.CodeVoid)
			want(t, w.send(request{key: keyK1, amount: 3500}), http.StatusConflict, retrytype.CodeVoid)
		}
		wantBodyState(t, w.resolveKey(keyK1), http.StatusOK, "VOID")
		w.resolve(0)
		if _, err := w.system.PruneOnce(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	w.wantCalls(0)
	w.wantOutbox(0)
	if a := w.audit(); a.ByState[retrytype.StateVoid] != 1 || len(a.ByState) != 1 {
		t.Errorf("got %+v, want one VOID", a)
	}

	want(t, w.send(request{key: keyK2}), http.StatusCreated, "") // a new key still works
	// So does the same key from another buyer.
	want(t, w.send(request{key: keyK1, token: "t-u2"}), http.StatusCreated, "")
}

func TestResolve_ReportsEveryState(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		got := w.resolveKey(keyK1)
		want(t, got, http.StatusConflict, retrytype.CodeInProgress)
		if got.header.Get("Retry-After") == "" {
			t.Error("in progress: no Retry-After")
		}
		_, _ = next(ctx, r)
		return psp.Charge{}, errNoResponse
	})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.psp.set(nil)
	got := w.resolveKey(keyK1)
	wantBodyState(t, got, http.StatusAccepted, "PROCESSING")
	if location := got.header.Get(
		"Location",
	); location != "/payments/"+string(idOf("u1", keyK1)) ||
		got.header.Get("Retry-After") == "" {
		t.Errorf("got Location %q, Retry-After %q", location, got.header.Get("Retry-After"))
	}

	w.resolve(1)
	wantBodyState(t, w.resolveKey(keyK1), http.StatusOK, "SUCCEEDED")
	w.clock.Advance(48 * time.Hour) // the claim has expired
	wantBodyState(t, w.resolveKey(keyK1), http.StatusOK, "SUCCEEDED")
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.wantCharges(1)

	want(t, w.send(request{path: "/payments/resolve", body: " "}), http.StatusBadRequest, retrytype.CodeKeyMissing)
	want(t, w.send(request{path: "/payments/resolve", key: keyK2, token: "t-invalid", body: " "}),
		http.StatusUnauthorized, retrytype.CodeUnauthorized)
}

// The crashed owner may have charged the card.
func TestResolve_DoesNotVoidCrashedPayment(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	process, die := w.crashable()
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		_, _ = next(ctx, r)
		die()
		return psp.Charge{}, nil
	})
	dies(w, func() { sendTo(t, process, request{key: keyK1}) })
	w.psp.set(nil)
	want(t, w.resolveKey(keyK1), http.StatusConflict, retrytype.CodeInProgress)
	w.at(7)
	wantBodyState(t, w.resolveKey(keyK1), http.StatusAccepted, "PROCESSING")
	w.resolve(1)
	wantBodyState(t, w.resolveKey(keyK1), http.StatusOK, "SUCCEEDED")
	w.wantCharges(1)
}

// Exactly one of the two wins, and all later responses agree.
func TestResolve_RacesWithOriginalRequest(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.config.MaxVoids = -1 })
	const rounds = 200
	voided := 0
	for round := range rounds {
		key := fmt.Sprintf("key-%d", round)
		var original, resolved response
		var both sync.WaitGroup
		both.Go(func() { original = w.send(request{key: key, ownOrder: true}) })
		both.Go(func() { resolved = w.resolveKey(key) })
		both.Wait()
		later := w.resolveKey(key)
		switch {
		case original.code == retrytype.CodeVoid:
			voided++
			wantBodyState(t, resolved, http.StatusOK, "VOID")
			wantBodyState(t, later, http.StatusOK, "VOID")
			want(t, w.send(request{key: key, ownOrder: true}), http.StatusConflict, retrytype.CodeVoid)
		default:
			want(t, original, http.StatusCreated, "")
			if resolved.code != retrytype.CodeInProgress {
				wantBodyState(t, resolved, http.StatusOK, "SUCCEEDED")
			}
			wantBodyState(t, later, http.StatusOK, "SUCCEEDED")
			wantSame(t, w.send(request{key: key, ownOrder: true}), original)
		}
	}

	w.wantCharges(rounds - voided)
	w.wantCalls(rounds - voided)
	if a := w.audit(); a.ByState[retrytype.StateVoid] != int64(voided) ||
		a.ByState[retrytype.StateSucceeded] != int64(rounds-voided) {
		t.Errorf("got %+v, want %d VOID of %d", a, voided, rounds)
	}

	t.Logf("%d of %d were voided", voided, rounds)
}

func TestResolve_VoidedKeyHasNoOrderFields(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	want(t, w.resolveKey(keyK1), http.StatusOK, "")
	id := string(idOf("u1", keyK1))
	if got := w.get("/payments/" + id); got.status != http.StatusOK || got.body != `{"id":"`+id+`","state":"VOID"}`+"\n" {
		t.Errorf("got %d %s, want the id and VOID", got.status, got.body)
	}

	got := w.asOperator(request{method: http.MethodGet, path: operatorPath()})
	if got.status != http.StatusOK || strings.Contains(got.body, `"amount"`) ||
		strings.Contains(got.body, `"order_id"`) ||
		!strings.Contains(got.body, `"state":"VOID"`) {
		t.Errorf("an operator: got %d %s, want no order", got.status, got.body)
	}
}

// The void commits but its acknowledgement is lost, and then the database goes down. The later
// NotDone errors must not hide that the key may have been voided.
func TestResolve_LaterErrorDoesNotEraseUnknown(t *testing.T) {
	t.Parallel()
	for path, original := range map[string]request{
		"/payments/resolve":        {key: keyK2},
		refundsPath() + "/resolve": {key: keyK2, path: refundsPath(), body: `{"amount":1000}`},
	} {
		w := paid(t)
		down := false
		deps := w.deps
		deps.DB = faultyDB{
			DB: w.store,
			before: func(string) error {
				if down {
					return errDatabase
				}
				return nil
			},
			after: func(op string) error {
				if down = op == opBegin; down {
					return store.Unconfirmed(errors.New("connection reset"))
				}
				return nil
			},
		}

		got := sendTo(t, w.process(deps), request{path: path, key: keyK2, body: " "})
		want(t, got, http.StatusServiceUnavailable, retrytype.CodeUnknown)
		want(t, w.send(original), http.StatusConflict, retrytype.CodeVoid)
	}
}

func TestBalance_ValidatesMerchantID(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for path, status := range map[string]int{"a%3fb": http.StatusOK, "a%2fb": http.StatusNotFound, "%ff": http.StatusNotFound, "a%00b": http.StatusNotFound, strings.Repeat("m", 201): http.StatusNotFound} {
		if got := w.getAsOperator("/merchants/" + path + "/balance"); got.status != status {
			t.Errorf("%s: got %d %s, want %d", path, got.status, got.body, status)
		}
	}
}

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

	want(t, w.refund(keyRa, 1000), http.StatusConflict, retrytype.CodeVoid) // the late original
	w.wantRefunds(0, map[retrytype.State]int64{retrytype.StateVoid: 1})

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

	want(t, w.send(request{path: refundsPath() + "/resolve", body: " "}), http.StatusBadRequest,
		retrytype.CodeKeyMissing)
	want(t, w.send(request{path: refundsPath() + "/resolve", key: keyRb, body: " ", token: "t-u2"}),
		http.StatusNotFound, retrytype.CodeNotFound)
}

func TestResolve_ShowsRefundedAmount(t *testing.T) {
	t.Parallel()
	w := paid(t)
	want(t, w.refundAll(), http.StatusCreated, "")
	got := w.send(request{path: "/payments/resolve", key: keyK1, body: "{}"})
	want(t, got, http.StatusOK, "")
	if !strings.Contains(got.body, `"refunded":3000`) {
		t.Errorf("got %s, want refunded 3000", got.body)
	}

	over := w.refund(keyRa, 1)
	want(t, over, http.StatusUnprocessableEntity, retrytype.CodeLimitExceeded)
	if !strings.Contains(over.body, "not yet refunded") {
		t.Errorf("got %s, want a hint", over.body)
	}
}

// resolve takes one turn of recovery, and checks how many payments and refunds are recovered meanwhile.
func (w *world) resolve(wantSettled int) {
	w.t.Helper()
	before := w.seen.recovered()
	if _, err := w.system.ResolveOnce(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
	if got := w.seen.recovered() - before; got != wantSettled {
		w.t.Errorf("settled: got %d, want %d", got, wantSettled)
	}
}

func (c *counts) recovered() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	const metric = "_recovery_total result=recovered"
	return int(c.n["retryproof_payment"+metric] + c.n["retryproof_refund"+metric])
}
