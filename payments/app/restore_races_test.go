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

func TestGate_PaymentWithoutItsLostRefundIsMarkedUnchecked(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, down *bool, lose func(func())) {
		w.send(request{key: keyK1})
		restore := w.backUp()
		want(t, w.send(lostRefund("a")), http.StatusCreated, "")
		*down = true
		lose(restore)

		wantFields(t, w.get(pathK1), http.StatusOK, map[string]any{"unchecked": true})
		wantUnchecked(t, w.get(pathK1+"/refunds"))
		*down = false
		w.awaitCheck()
		wantFields(t, w.get(pathK1), http.StatusOK, map[string]any{"refunded": 1000.0})
	})
}

// The second backup was taken while the database awaited its check after the first restore.
func TestGate_SecondRestoreWaitsForTheCallsInFlight(t *testing.T) {
	t.Parallel()
	w, _ := guardedWorld(t)
	lose := losses["restore under the running process"]
	lose(w, w.backUp())
	w.runTask("check")
	restore := w.backUp()
	w.awaitCheck()

	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		w.psp.set(nil)
		restore()
		w.clock.Advance(time.Second)
		wantUnchecked(t, w.send(sale("b", "7", "pm_1")))
		return next(ctx, r)
	})
	w.send(sale("a", "7", "pm_1"))
	w.catchUp()
	w.wantCharges(1)
}

func TestGate_BackupDuringARejectedCallChargesNothing(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		var restore func()
		w.fault(pspemulator.Fault{Do: pspemulator.RateLimited})
		w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
			restore = w.backUp()
			return next(ctx, r)
		})
		want(t, w.send(sale("a", "7", "pm_1")), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
		w.psp.set(nil)
		want(t, w.send(sale("b", "7", "pm_1")), http.StatusCreated, "")
		lose(restore)

		w.catchUp()
		w.send(sale("a", "7", "pm_1"))
		w.wantCharges(1)
	})
}

func TestGate_OrderThatWasRefundedAndPaidAgainIsNoConflict(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
		w.send(sale("a", "7", "pm_1"))
		restore := w.backUp()
		w.recoverFor(10 * time.Second)
		want(t, w.send(refundSale("a", "3000")), http.StatusCreated, "")
		want(t, w.send(sale("b", "7", "pm_1")), http.StatusCreated, "")
		lose(restore)

		w.catchUp()
		w.wantProcessorBalance(3000)
		w.wantConflicts(0)
	})
}

// The process dies, and another starts on a backup while the last call is still on its way.
func TestGate_OldBackupWaitsForTheCallsInFlight(t *testing.T) {
	t.Parallel()
	w, _ := guardedWorld(t)
	restore := w.backUp()
	w.clock.Advance(time.Hour)
	w.awaitCheck()
	want(t, w.send(sale("earlier", "6", "pm_1")), http.StatusCreated, "")
	w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.send(sale("a", "7", "pm_1")), http.StatusAccepted, "")
	delayed := w.psp.requests()[1]

	restore()
	w.system = w.process(w.deps)
	wantUnchecked(t, w.send(sale("b", "7", "pm_1")))
	if _, err := w.psp.Client.Charge(t.Context(), delayed); err != nil {
		t.Fatal(err)
	}

	w.awaitCheck()
	want(t, w.send(sale("b", "7", "pm_1")), http.StatusConflict, retrytype.CodeStateChanged)
	w.wantCharges(2)
}
