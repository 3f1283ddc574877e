package app_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// pendingCharge makes a payment that the processor leaves pending for d, and returns its ID.
func (w *world) pendingCharge(d time.Duration) string {
	w.t.Helper()
	w.fault(pspemulator.Fault{Do: pspemulator.Processing, By: d})
	want(w.t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	return string(idOf("u1", keyK1))
}

func TestPending_CannotBeResolvedByHand(t *testing.T) {
	t.Parallel()
	charge := func(w *world) string { return w.pendingCharge(2 * day) }
	canceled := func(w *world) string {
		id := charge(w)
		want(w.t, w.send(cancelK1), http.StatusAccepted, "")
		return id
	}
	cancelFails := func(w *world) string {
		w.fault(pspemulator.Fault{Operation: pspemulator.OperationCancel, Do: pspemulator.Error500, Always: true})
		return canceled(w)
	}
	refund := func(w *world) string {
		want(w.t, w.send(request{key: keyK1}), http.StatusCreated, "")
		return w.pendingRefund(2 * day)
	}

	for name, c := range map[string]struct {
		open       func(*world) string
		searchDown bool
		balance    int64
	}{
		"charge":                    {charge, false, 3000},
		"charge, too late a cancel": {canceled, false, 3000},
		"charge, cancel fails":      {cancelFails, false, 3000},
		"charge, search down":       {charge, true, 3000},
		"refund, search down":       {refund, true, 2000},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBlindWorld(t)
			b.searchDown = c.searchDown
			id := c.open(b.world)
			b.recoverFor(20 * time.Minute)
			if got := listed[admin.Request](b.world, "unknown"); len(got) != 0 {
				t.Errorf("got %d unknown outcomes, want none", len(got))
			}

			b.clock.Advance(searchWait)
			b.awaitCheck()
			b.clock.Advance(searchWait)
			wantAction(t, b.force(id, "VOID", "", "it takes too long"), admin.Failed)
			wantAction(t, b.force(id, "FAILED", "", "it takes too long"), admin.Failed)
			wantAction(t, b.succeedWrongly(id, "guess", "it looks fine"), admin.Failed)

			b.core.ClearFaults()
			b.clock.Advance(2 * day)
			b.awaitCheck()
			b.postWebhooks()
			b.wantProcessorBalance(c.balance)
			b.wantMetric("retryproof_unknown_alerts_total ", 0)
		})
	}
}

func TestPending_FailureNeedsNoSearch(t *testing.T) {
	t.Parallel()
	b := newBlindWorld(t)
	want(t, b.send(request{key: keyK1}), http.StatusCreated, "")
	b.refundFault(pspemulator.Fault{Do: pspemulator.FailPending, By: time.Second})
	want(t, b.refund(keyRa, 1000), http.StatusAccepted, "")

	b.recoverFor(time.Minute)
	want(t, b.refund(keyRa, 1000), http.StatusPaymentRequired, "")
}

func TestPendingCharge_AlertsOnlyWhenOverdue(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.pendingCharge(20 * day)
	w.recoverForDays(13)
	w.wantMetric("retryproof_unknown_alerts_total ", 0)
	w.recoverForDays(2)
	w.wantMetric("retryproof_unknown_alerts_total ", 1)
}

func TestPendingCharge_SuccessTakesBackNoDecline(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.config.MaxDeclines = 2 })
	want(t, w.send(saleTo("ann", 1, "pm_declined")), http.StatusPaymentRequired, "")

	w.fault(pspemulator.Fault{Do: pspemulator.Processing, By: time.Second})
	want(t, w.send(saleTo("ann", 2, "pm_1")), http.StatusAccepted, "")
	w.clock.Advance(time.Second)
	w.postWebhooks()

	want(t, w.send(saleTo("ann", 3, "pm_declined")), http.StatusPaymentRequired, "")
	want(t, w.send(saleTo("ann", 4, "pm_declined")), http.StatusTooManyRequests, "rate-limited")
}
