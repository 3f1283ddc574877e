package app_test

import (
	"net/http"
	"testing"
	"time"

	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// These tests check that rebuilt payments and refunds follow the rules of live ones.

func (w *world) faultRefund(do pspemulator.Action, by time.Duration) {
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationRefund, Do: do, By: by})
}

func (w *world) wantDuplicateOrders(n float64) {
	w.t.Helper()
	w.wantMetric("retryproof_duplicate_orders_total ", n)
}

func TestRebuild_VoidedRefundBesideItsReplacementIsAConflict(t *testing.T) {
	t.Parallel()
	for name, replacementLost := range map[string]bool{"replaced before the loss": true, "replaced after it": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, _ := guardedWorld(t)
			w.send(request{key: keyK1})
			restore := w.backUp()
			voided := w.send(request{path: pathK1 + "/refunds/resolve", key: "a"})
			wantFields(t, voided, http.StatusOK, map[string]any{"state": "VOID"})
			w.send(request{path: pathK1 + "/refunds/resolve", key: "c"})
			if replacementLost {
				want(t, w.send(lostRefund("b")), http.StatusCreated, "")
			}
			losses["failover"](w, restore)
			w.catchUp()
			want(t, w.send(lostRefund("b")), http.StatusCreated, "")
			w.deliver()
			w.wantConflicts(0)

			want(t, w.send(lostRefund("a")), http.StatusCreated, "") // the delayed request
			w.deliver()
			w.wantConflicts(1)

			want(t, w.send(refundK1("c", "700")), http.StatusCreated, "") // one for another amount
			w.deliver()
			w.wantConflicts(2)
		})
	}
}

func TestRebuild_EqualRefundsFromBeforeTheLossAreNoConflict(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		w.send(request{key: keyK1})
		w.send(lostRefund("a"))
		restore := w.backUp()
		w.send(lostRefund("b"))
		w.send(lostRefund("c"))
		lose(restore)

		w.catchUp()
		w.wantProcessorBalance(0)
		w.wantConflicts(0)
	})
}

func TestRebuild_HeldRefundYieldsToItsReplacement(t *testing.T) {
	t.Parallel()
	for amount, conflicts := range map[string]int{"3000": 0, "1500": 1} { // two halves may both be meant
		t.Run(amount, func(t *testing.T) {
			t.Parallel()
			eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
				w.send(request{key: keyK1})
				w.faultRefund(pspemulator.LoseRequest, 0)
				want(t, w.send(refundK1("a", amount)), http.StatusAccepted, "")
				restore := w.backUp()

				w.clock.Advance(10 * time.Second)
				refunds, err := w.system.Reader().Refunds(t.Context(), idOf("u1", keyK1))
				if err != nil {
					t.Fatal(err)
				}
				w.forceVoid(w.system.Refunds, refunds[0].ID)
				want(t, w.send(refundK1("b", amount)), http.StatusCreated, "")
				lose(restore)

				w.catchUp()
				wantFields(t, w.get(pathK1), http.StatusOK, map[string]any{"refunded": 3000.0})
				w.wantRefundConflicts(conflicts)
			})
		})
	}
}

func TestRebuild_HeldRefundBesideAnotherAmountIsAConflict(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		w.send(request{key: keyK1})
		w.faultRefund(pspemulator.LoseRequest, 0)
		want(t, w.send(refundK1("a", "1000")), http.StatusAccepted, "")
		restore := w.backUp()

		w.clock.Advance(10 * time.Second)
		want(t, w.send(refundK1("b", "700")), http.StatusCreated, "")
		lose(restore)

		w.catchUp()
		w.wantRefundConflicts(1)

		want(t, w.send(refundK1("a", "1000")), http.StatusAccepted, "") // a retry does not send it
	})
}

func TestRebuild_SecondPaymentOfAnOrderIsStillTheDuplicate(t *testing.T) {
	t.Parallel()
	for name, learn := range map[string]func(*world){
		"comparison":     func(*world) {},
		"reconciliation": func(w *world) { w.reconcileAll(true) },
		"its webhook":    func(w *world) { w.postWebhooks() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			shop := &shopEndpoint{status: http.StatusOK}
			w := newWorld(t, withLister, shop.install, withoutOrderGuard)
			restore := w.backUp()
			w.send(request{key: keyK1})
			w.postWebhooks()
			w.send(request{key: keyK2})
			restore()

			learn(w)
			w.catchUp()
			w.sendShopWebhooks()
			if len(shop.got) != 2 || shop.duplicates != 1 {
				t.Errorf("got %q with %d duplicates, want two payments and one duplicate", shop.got, shop.duplicates)
			}
			w.wantDuplicateOrders(1)
			w.wantConflicts(0) // on the first payment
		})
	}
}

func TestRebuild_RefundedOrderWasNotPaidTwice(t *testing.T) {
	t.Parallel()
	for name, refund := range map[string]func(*world) (restore func()){
		"lost refund": func(w *world) func() {
			defer w.refundAll()
			return w.backUp()
		},
		"lost refund in the dashboard": func(w *world) func() {
			defer w.dashboardRefund(3000)
			return w.backUp()
		},
		"refund that is pending in the backup": func(w *world) func() {
			w.faultRefund(pspemulator.Processing, 2*time.Hour)
			w.refundAll()
			w.recoverFor(time.Hour)
			return w.backUp()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			shop := &shopEndpoint{status: http.StatusOK}
			w := newWorld(t, withLister, shop.install, withoutOrderGuard)
			w.send(request{key: keyK1})
			restore := refund(w)
			w.postWebhooks()
			w.awaitCheck()
			want(t, w.send(request{key: keyK2}), http.StatusCreated, "")
			restore()

			w.catchUp()
			w.sendShopWebhooks()
			w.wantDuplicateOrders(0)
			if shop.duplicates != 0 {
				t.Error("the shop was told of a duplicate")
			}
		})
	}
}

func TestRebuild_DuplicateThatWasRefundedIsNoConflict(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		withoutOrderGuard(w)
		w.system = w.process(w.deps)
		w.send(request{key: keyK1})
		w.send(request{key: keyK2})
		restore := w.backUp() // the event of the duplicate is in the outbox
		want(t, w.refundAll(), http.StatusCreated, "")
		lose(restore)

		w.catchUp()
		w.wantDuplicateOrders(0)
		w.wantProcessorBalance(3000)
	})
}

func TestRebuild_OrderIsPaidTwiceOnceItsRefundFails(t *testing.T) {
	t.Parallel()
	w, _ := guardedWorld(t)
	withoutOrderGuard(w)
	w.system = w.process(w.deps)
	w.send(request{key: keyK1})
	w.faultRefund(pspemulator.LoseRequest, 0)
	w.refundAll()
	restore := w.backUp()
	w.send(request{key: keyK2})
	losses["failover"](w, restore)
	w.catchUp()
	w.wantDuplicateOrders(0)

	refunds, err := w.system.Reader().Refunds(t.Context(), idOf("u1", keyK1))
	if err != nil {
		t.Fatal(err)
	}
	w.forceVoid(w.system.Refunds, refunds[0].ID)
	w.deliver()
	w.wantDuplicateOrders(1)
}

// The queue drops the refund's second event as a duplicate, and a replay only covers recent requests.
func TestRebuild_LateRefundIsDebitedAgain(t *testing.T) {
	t.Parallel()
	w, _ := guardedWorld(t)
	w.send(request{key: keyK1})
	w.faultRefund(pspemulator.Processing, 48*time.Hour)
	want(t, w.send(lostRefund("a")), http.StatusAccepted, "")
	w.clock.Advance(48*time.Hour - time.Minute)
	w.send(sale("recent", "7", "pm_declined"))
	w.compare()
	w.deliver()
	restore := w.backUp()

	w.clock.Advance(time.Minute)
	w.postWebhooks()
	w.wantProcessorBalance(2000)
	losses["failover"](w, restore)

	w.catchUp()
	w.wantProcessorBalance(2000)
}

func TestReconcile_ComparesTheLedgerToo(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	w.send(request{key: keyK1})
	w.send(lostRefund("a"))

	w.clock.Advance(20 * time.Minute)
	w.wantUnposted(2)
	w.reconcileAll(true)
	w.wantBalance(14_000)
	w.wantUnposted(0)
}

func (w *world) wantUnposted(want int) {
	w.t.Helper()
	if got := w.reconcileAll(false).Unposted; got != want {
		w.t.Errorf("unposted: got %d, want %d", got, want)
	}
}
