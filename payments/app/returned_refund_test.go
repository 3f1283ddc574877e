package app_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// pendingRefunds is a processor whose first response to a refund, and so every replay, is "pending".
type pendingRefunds struct{ payments.PSP }

func (p pendingRefunds) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	refund, err := p.PSP.Refund(ctx, r)
	refund.State = psp.Processing
	return refund, err
}

func TestReturnedRefund_IsNotReportedAsSucceeded(t *testing.T) {
	t.Parallel()
	for name, learn := range map[string]func(*world){
		"retry":          func(*world) {},
		"webhook":        func(w *world) { w.postWebhooks() },
		"recovery":       func(w *world) { w.recoverFor(time.Minute) },
		"reconciliation": func(w *world) { w.reconcileAll(true) },
		"lookup": func(w *world) {
			w.clock.Advance(25 * time.Hour)
			w.recoverFor(time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, withLister, func(w *world) { w.deps.PSP = pendingRefunds{w.psp} })
			w.send(payWith("pm_card_refundFail"))
			want(t, w.send(refundK1("a", "3000")), 202, "")
			w.clock.Advance(time.Minute)

			learn(w)
			wantFields(t, w.send(refundK1("a", "3000")), 402, map[string]any{"state": "REVERSED"})
			w.wantProcessorBalance(3000)

			w.postWebhooks()
			w.wantProcessorBalance(3000)
			w.wantConflicts(0)
		})
	}
}

func TestReturnedRefund_IsRebuiltWithItsReversal(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	w.send(payWith("pm_card_refundFail"))
	restore := w.backUp()
	want(t, w.send(refundK1("a", "3000")), 201, "")
	restore()

	w.reconcileAll(true)
	refunds, err := w.system.Reader().Refunds(t.Context(), idOf("u1", keyK1))
	if err != nil {
		t.Fatal(err)
	}
	if len(refunds) != 1 || !refunds[0].Reversed() {
		t.Errorf("got %+v, want one reversed refund", refunds)
	}
}

// overtaken is a push provider that rejects a refund's notification until it has sent the reversal's.
type overtaken struct {
	notify.Sender
	reversed atomic.Bool
}

func (o *overtaken) Send(ctx context.Context, n push.Notification) error {
	if n.Type == payments.EventRefunded && !o.reversed.Load() {
		return retrytype.Reject(retrytype.CodeUnavailable, "busy", nil)
	}
	err := o.Sender.Send(ctx, n)
	if n.Type == payments.EventRefundReversed {
		o.reversed.Store(true)
	}
	return err
}

func TestReturnedRefund_RetriedPushDoesNotReplaceTheNewerOne(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.Push = &overtaken{Sender: w.phones} })
	w.send(payWith("pm_card_refundFail"))
	want(t, w.send(refundK1("a", "3000")), 201, "")
	for range 10 {
		w.deliver()
		w.clock.Advance(time.Minute)
		w.postWebhooks()
	}
	if got := w.phones.Screen("u1"); len(got) != 1 || got[0].Title != "Refund returned by your bank" {
		t.Errorf("got the screen %+v, want only the reversal", got)
	}
}
