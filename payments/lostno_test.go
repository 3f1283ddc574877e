package payments_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// The processor replays the stored decline when recovery retries with the same key.
func TestRefund_LostDeclineIsRecovered(t *testing.T) {
	t.Parallel()
	w := paid(t)
	w.refundFault(pspemulator.Fault{Do: pspemulator.Decline})
	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.refund(keyRa, 1000), http.StatusAccepted, "")
	w.wantRefunds(1000, map[retryproof.State]int64{retryproof.StateUnknown: 1})
	w.clock.Advance(10 * time.Second)
	w.resolve(1)
	w.wantRefunds(0, map[retryproof.State]int64{retryproof.StateFailed: 1})
	if got := w.shownRefunds().Refunds[0]; got.State != "FAILED" || got.FailureCode != "charge_disputed" {
		t.Errorf("got %+v, want FAILED with the processor's reason", got)
	}
	want(t, w.refund(keyRa, 1000), http.StatusPaymentRequired, "")
	want(t, w.refund("another-key", 3000), http.StatusCreated, "") // nothing is reserved
	w.wantProcessorRefunded(3000)
	w.wantMetric("retryproof_unknown_alerts_total ", 0)
}

// Without any response, the operation raises an alert and stays UNKNOWN: a timeout is not evidence.
func TestRecovery_AlertsWithinAnHour(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*world){
		"refund": func(w *world) {
			w.psp.setRefund(func(context.Context, psp.RefundRequest, refunding) (psp.Refund, error) {
				return psp.Refund{}, context.DeadlineExceeded
			})
			want(t, w.refund(keyRa, 1000), http.StatusAccepted, "")
		},
		"charge": func(w *world) {
			w.psp.set(func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
				return psp.Charge{}, context.DeadlineExceeded
			})
			want(t, w.send(request{key: keyK2}), http.StatusAccepted, "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := paid(t)
			open(w)
			before := w.clock.Now()
			for w.log.lines(logUnresolved) == 0 && w.clock.Now().Sub(before) < 83*time.Hour {
				w.resolveFor(time.Minute)
			}
			if after := w.clock.Now().Sub(before); after < 5*time.Minute || after > time.Hour {
				t.Errorf("alerted after %v, want between 5 minutes and 1 hour", after)
			}
			w.resolveFor(83 * time.Hour) // past the processor's idempotency window
			w.wantMetric("retryproof_unknown_alerts_total ", 1)
			if a := w.audit(); a.RefundsByState[retryproof.StateUnknown]+a.ByState[retryproof.StateUnknown] != 1 {
				t.Errorf("got %+v, want it open", a)
			}
		})
	}
}
