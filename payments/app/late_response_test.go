package app_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// withPauses lets a test pause the process during a call. A process that runs would mark that call as
// hung, whenever its goroutine is scheduled, and an operator could then not resolve the payment.
func withPauses(w *world) { w.deps.DB = failing(w.store, "operation.renew", errDatabase) }

// duringNextCharge delays the next charge until its caller's lease has expired, calls do, and then
// lets the charge reach the processor.
func (w *world) duringNextCharge(do func()) {
	w.psp.set(func(_ context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		w.psp.set(nil)
		w.clock.Advance(17 * time.Second)
		do()
		return next(context.Background(), r)
	})
}

// wantAlertedConflict checks that exactly one conflict was recorded and alerted, and that its
// detail mentions each of the given values.
func (w *world) wantAlertedConflict(values ...string) {
	w.t.Helper()
	for _, conflict := range w.wantConflicts(1) {
		for _, value := range values {
			if !strings.Contains(conflict.Detail, value) {
				w.t.Errorf("conflict: got %q, want it to mention %q", conflict.Detail, value)
			}
		}
	}

	w.wantMetric("retryproof_psp_conflicts_total ", 1)
	if got := w.log.lines(logConflict); got != 1 {
		w.t.Errorf("alerts: got %d, want 1", got)
	}
}

// The operator's resolution stays in force, and the charge is recorded as a conflict.
func TestConflict_RecoveryChargesAfterManualVoid(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators, withPauses)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.duringNextCharge(func() {
		w.clock.Advance(searchWait)
		wantAction(t, w.force("", "VOID", "", "confirmed by support"), admin.Done)
	})
	w.resolve(0)
	w.wantState(keyK1, retrytype.StateVoid)
	w.wantCharges(1)
	w.wantAlertedConflict(w.core.Charges()[0].Intent, "VOID")
	want(t, w.send(request{key: keyK1}), http.StatusConflict, retrytype.CodeVoid)
}

func TestConflict_PausedRequestChargesAfterManualFailure(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators, withPauses)
	w.duringNextCharge(func() {
		w.psp.set(func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
			return psp.Charge{}, errNoResponse
		})
		w.resolve(0)
		w.psp.set(nil)
		w.clock.Advance(searchWait)
		wantAction(t, w.force("", "FAILED", "", "confirmed by support"), admin.Done)
	})
	want(t, w.send(request{key: keyK1}), http.StatusPaymentRequired, "")
	w.wantState(keyK1, retrytype.StateFailed)
	w.wantCharges(1)
	w.wantAlertedConflict(w.core.Charges()[0].Intent, "FAILED")
}

func TestResolution_CannotFailPaymentDuringRecovery(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		for _, state := range []string{"VOID", "FAILED"} {
			wantAction(t, w.force("", state, "", "confirmed by support"), admin.Failed)
		}
		return next(ctx, r)
	})
	w.resolve(1)
	w.wantState(keyK1, retrytype.StateSucceeded)
}

// A webhook has shown that a charge exists, so a NotDone error must not free the key.
func TestCharge_EvidencePreventsRelease(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		other := r
		other.Key, other.Amount = "by hand", 2900
		if _, err := next(ctx, other); err != nil {
			return psp.Charge{}, err
		}
		wantWebhook(t, w.post(w.webhooks()[0]), "conflict")
		return psp.Charge{}, retrytype.Reject(retrytype.CodeRateLimited, "slow down", nil)
	})
	if got := w.send(request{key: keyK1}); got.status/100 == 2 && got.status != http.StatusAccepted {
		t.Errorf("got %d %s, want nothing final", got.status, got.body)
	}

	w.wantState(keyK1, retrytype.StateUnknown)
	w.wantAlertedConflict(w.core.Charges()[0].Intent)
	want(t, w.send(request{path: "/payments/resolve", key: keyK1, body: "{}"}), http.StatusAccepted, "")
}

func TestWebhook_UnknownPaymentRaisesAlert(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	if _, err := w.psp.Client.Charge(
		t.Context(),
		psp.ChargeRequest{
			Key:       "by hand",
			Reference: idOne.Name("pay_missing"),
			Amount:    3000,
			Currency:  "USD",
			Method:    "pm_1",
		},
	); err != nil {
		t.Fatal(err)
	}

	w.clock.Advance(time.Hour)
	wantWebhook(t, w.post(w.webhooks()[0]), "unknown_payment")
	w.wantMetric("retryproof_psp_conflicts_total ", 1)
	if w.log.lines(logConflict) != 1 {
		t.Error("no alert was logged")
	}
}

// The process pauses after receiving the response, and recovery marks the payment UNKNOWN in the
// meantime.
func TestCharge_LateResponseResolvesUnknown(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators, withClaims)
	w.psp.set(func(_ context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		c, err := next(context.Background(), r)
		w.clock.Advance(17 * time.Second)
		w.psp.set(func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
			return psp.Charge{}, errNoResponse
		})
		w.fault(pspemulator.Fault{Operation: pspemulator.OperationSearch, Do: pspemulator.LoseReply})
		w.resolve(0)
		w.psp.set(nil)
		return c, err
	})
	if got := w.send(request{key: keyK1}); got.status/100 != 2 {
		t.Errorf("got %d %s, want 2xx", got.status, got.body)
	}

	w.wantState(keyK1, retrytype.StateSucceeded)
	w.wantCharges(1)
	if c := w.claim(keyK1); c == nil || c.Result != retrytype.StateSucceeded {
		t.Errorf("the claim: got %+v, want the final response", c)
	}

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	wantAction(t, w.resolveManually("", "FAILED", "", "confirmed by support"), admin.Failed)
}

func TestConflict_MistypedManualReference(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		wantAction(t, w.succeedWrongly("", "ch_typo", "seen in the dashboard"), admin.Done)
		return next(ctx, r)
	})
	w.resolve(0)
	w.wantState(keyK1, retrytype.StateSucceeded)
	w.wantAlertedConflict(w.core.Charges()[0].Intent, "ch_typo")
}
