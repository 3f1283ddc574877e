package app_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

var cancelK1 = request{path: pathK1 + "/cancel", token: "t-m1", body: " "}

func TestCancel_DuringAChallengeCancelsTheCharge(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	secret := w.startChallenge()

	for range 2 {
		wantFields(t, w.send(cancelK1), http.StatusOK, map[string]any{"state": "FAILED", "decline_code": "canceled"})
	}
	if w.tryAnotherCard(secret) {
		t.Error("the card was charged after the cancellation")
	}
}

func TestCancel_BeforeAnUnsentChargePreventsIt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	wantFields(t, w.send(cancelK1), http.StatusAccepted, map[string]any{"state": "PROCESSING"})

	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationCancel, Do: pspemulator.LoseReply})
	w.recoverFor(time.Minute)
	wantFields(t, w.send(request{key: keyK1}), http.StatusPaymentRequired, map[string]any{"decline_code": "canceled"})

	// The lost request arrives after all.
	if _, err := w.psp.Client.Charge(t.Context(), w.psp.requests()[0]); err == nil {
		t.Error("the delayed request was accepted")
	}
	w.wantCharges(0)
}

// The key cannot be freed, so the first call that the processor accepts is made in the background.
func TestCancel_DuringAThrottledChargePreventsIt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	throttled := false
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		if throttled {
			return next(ctx, r)
		}
		throttled = true
		want(t, w.send(cancelK1), http.StatusAccepted, "")
		return psp.Charge{}, retrytype.Reject(retrytype.CodeRateLimited, "too many requests", nil)
	})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")

	w.recoverFor(time.Minute)
	wantFields(t, w.send(request{key: keyK1}), http.StatusPaymentRequired, map[string]any{"decline_code": "canceled"})
	w.wantCharges(0)
}

func TestCancel_NeverRefunds(t *testing.T) {
	t.Parallel()
	cancelAfterLostReply := func(w *world) {
		w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
		want(w.t, w.send(request{key: keyK1}), http.StatusAccepted, "")
		wantFields(w.t, w.send(cancelK1), http.StatusAccepted, map[string]any{"state": "PROCESSING"})
	}

	for name, charge := range map[string]func(*world){
		"paid": func(w *world) { want(w.t, w.send(request{key: keyK1}), http.StatusCreated, "") },
		"challenge passed, webhook still on its way": func(w *world) {
			w.endChallenge(w.startChallenge(), true)
		},
		"charge in flight": func(w *world) {
			w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
				want(w.t, w.send(cancelK1), http.StatusAccepted, "")
				return next(ctx, r)
			})
			want(w.t, w.send(request{key: keyK1}), http.StatusCreated, "")
		},
		"reply lost, then a webhook": func(w *world) {
			cancelAfterLostReply(w)
			w.postWebhooks()
		},
		"reply lost, then recovery": func(w *world) {
			cancelAfterLostReply(w)
			w.recoverFor(time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			charge(w)

			want(t, w.send(cancelK1), http.StatusConflict, retrytype.CodeStateChanged)
			w.recoverFor(time.Minute)
			w.deliver()

			if got := w.core.Refunds(); len(got) != 0 {
				t.Errorf("got refunds %+v, want none", got)
			}
			w.wantCharges(1)
			w.wantBalance(15_000)
		})
	}
}

func TestCancel_NeedsNoPermissionToRefund(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.config.API.BuyerRefunds = 0 })
	w.startChallenge()

	wantFields(t, w.send(request{path: cancelPath()}), http.StatusOK, map[string]any{"state": "FAILED"})
}

func TestCancel_FreesAnOrderWhoseKeyReplaysAnError(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		when pspemulator.When
		wait time.Duration
		paid bool
	}{
		"not charged":                   {when: pspemulator.BeforeEffect, wait: time.Hour},
		"not charged, after the window": {when: pspemulator.BeforeEffect, wait: 26 * time.Hour},
		"charged, not yet in search":    {when: pspemulator.AfterEffect, wait: time.Minute, paid: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, withLister)
			w.fault(pspemulator.Fault{Do: pspemulator.Error500, When: tt.when})
			if tt.paid {
				w.fault(pspemulator.Fault{Operation: pspemulator.OperationSearch, Do: pspemulator.Error500, Always: true})
			}
			want(t, w.send(sale("a", "42", "pm_1")), http.StatusAccepted, "")
			w.recoverFor(tt.wait)
			w.wantOrderTaken()

			want(t, w.send(cancelSale("a")), http.StatusAccepted, "")
			w.recoverFor(10 * time.Second)
			if tt.paid {
				w.wantOrderTaken()
				return
			}
			wantFields(t, w.send(cancelSale("a")), http.StatusOK, map[string]any{"state": "FAILED", "decline_code": "canceled"})
			w.wantOrderFree()
			w.wantCharges(1)
		})
	}
}
