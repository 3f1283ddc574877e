package app_test

import (
	"net/http"
	"testing"
	"time"

	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// These tests lose changes to payments that the backup may already have.

func refundSale(key, amount string) request {
	return request{path: salePath(key) + "/refunds", token: "t-m1", key: "r", body: `{"amount":` + amount + `}`}
}

// catchUp runs the background work that follows a restore.
func (w *world) catchUp() {
	w.t.Helper()
	for range 3 {
		w.recoverFor(time.Minute)
		w.compare()
		w.deliver()
	}
}

func TestRestore_BooksLostAdjustments(t *testing.T) {
	t.Parallel()
	t.Run("after a restart", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t, withLister)
		w.send(request{key: keyK1})
		restore := w.backUp()
		w.dashboardRefund(500)
		w.dispute(1000)
		w.postWebhooks()

		w.clock.Advance(3 * time.Hour)
		restore()
		w.system = w.process(w.deps)
		w.catchUp()
		w.wantProcessorBalance(1500)
	})

	t.Run("after a failover", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t, withLister)
		w.compare()
		restore := w.backUp()
		w.send(request{key: keyK1})
		w.adjustEverything()
		w.postWebhooks()

		restore()
		w.catchUp()
		w.wantProcessorBalance(2300)
		w.wantConflicts(0)
	})
}

func TestRestore_RebuildsRefundOfDisputedPayment(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	w.send(request{key: keyK1})
	restore := w.backUp()
	want(t, w.send(refundK1("a", "1000")), http.StatusCreated, "")
	w.postWebhooks()
	restore()

	w.dispute(3000)
	w.postWebhooks()
	w.catchUp()
	w.wantProcessorBalance(-1000)
}

func TestRestore_OrderStaysWithItsLatestPayment(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		method  string
		release request
	}{
		"refunded": {"pm_1", refundSale("a", "3000")},
		"canceled": {"pm_card_authenticationRequired", request{path: salePath("a") + "/cancel", token: "t-m1", body: " "}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, withLister)
			w.send(sale("a", "7", tt.method))
			w.deliver()
			restore := w.backUp()

			w.clock.Advance(time.Minute)
			w.send(tt.release)
			want(t, w.send(sale("b", "7", "pm_1")), http.StatusCreated, "")
			restore()

			w.compare()
			w.catchUp()
			want(t, w.send(sale("c", "7", "pm_1")), http.StatusConflict, retrytype.CodeStateChanged)
			w.wantProcessorBalance(3000)
			w.wantMetric("retryproof_duplicate_orders_total ", 0)
		})
	}
}

func TestRestore_FlagsOnlyOrdersThatWerePaidTwice(t *testing.T) {
	t.Parallel()
	for conflicts, refund := range []bool{true, false} {
		w := newWorld(t, withLister, withoutOrderGuard)
		restore := w.backUp()
		want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
		if refund {
			want(t, w.refundAll(), http.StatusCreated, "")
		}
		w.clock.Advance(time.Minute)
		want(t, w.send(request{key: keyK2}), http.StatusCreated, "")
		restore()

		w.compare()
		w.catchUp()
		w.wantMetric("retryproof_duplicate_orders_total ", float64(conflicts))
	}
}

func TestReplay_LeavesRefundedOrderFree(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.send(sale("a", "7", "pm_1"))
	want(t, w.send(refundSale("a", "3000")), http.StatusCreated, "")

	if got, err := w.system.Repair.Replay(t.Context(), start, start.Add(time.Hour)); err != nil || got.Applied != 2 {
		t.Fatalf("got %+v, %v, want 2 events applied", got, err)
	}
	want(t, w.send(sale("b", "7", "pm_1")), http.StatusCreated, "")
}

func TestRestore_LostCancellationStillEndsThePayment(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	restore := w.backUp()

	want(t, w.send(cancelK1), http.StatusAccepted, "")
	w.recoverFor(time.Minute)
	w.wantState(keyK1, retrytype.StateFailed)
	restore()

	w.catchUp()
	w.wantState(keyK1, retrytype.StateFailed)
	w.wantCharges(0)
}
