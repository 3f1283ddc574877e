package app_test

import (
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

const challengeCard = "pm_card_authenticationRequired"

func cancelSale(key string) request { return request{path: salePath(key) + "/cancel", token: "t-m1"} }

func (w *world) refundSaleInDashboard(key string, amount int64) {
	w.t.Helper()
	if _, err := w.core.DashboardRefund(w.t.Context(), refOf("merchant m1", key), amount); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) wantOrderTaken() {
	w.t.Helper()
	want(w.t, w.send(sale("rejected", "42", "pm_1")), http.StatusConflict, retrytype.CodeStateChanged)
}

func (w *world) wantOrderFree() {
	w.t.Helper()
	want(w.t, w.send(sale("accepted", "42", "pm_1")), http.StatusCreated, "")
}

func TestLiveOrder_DashboardRefundCountsOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.send(sale("a", "42", "pm_1"))

	w.refundSaleInDashboard("a", 1500)
	w.postWebhooks()
	w.wantOrderTaken()

	w.refundSaleInDashboard("a", 1500)
	w.postWebhooks()
	w.wantOrderFree()
}

func TestLiveOrder_IsNotTakenByABuyersReversedRefund(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.send(request{key: keyK1})
	w.failNextRefundLater()
	want(t, w.send(refundK1("r", "400")), http.StatusCreated, "")

	w.clock.Advance(time.Minute)
	w.postWebhooks()
	w.wantOrderFree()
}

func TestLiveOrder_IsReleasedIfARefundArrivesBeforeAReversal(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.send(sale("a", "42", "pm_1"))
	w.failNextRefundLater()
	want(t, w.send(refundSale("a", "3000")), http.StatusCreated, "")

	w.clock.Advance(time.Minute)
	reversal := w.webhooks()
	w.refundSaleInDashboard("a", 3000)
	for _, payload := range slices.Concat(w.webhooks(), reversal) {
		w.post(payload)
	}

	w.wantProcessorBalance(0)
	w.wantOrderFree()
}

func TestLiveOrder_ReversedRefundOutlastsAnotherPayment(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.send(sale("a", "42", "pm_1"))
	w.failNextRefundLater()
	want(t, w.send(refundSale("a", "3000")), http.StatusCreated, "")
	want(t, w.send(sale("b", "42", challengeCard)), http.StatusAccepted, "")

	w.clock.Advance(time.Minute)
	w.postWebhooks()
	want(t, w.send(cancelSale("b")), http.StatusOK, "")

	w.wantProcessorBalance(3000)
	w.wantOrderTaken()
}

func TestLiveOrder_ReplayDoesNotTakeARefundedOrder(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.send(sale("a", "42", "pm_1"))
	want(t, w.send(refundSale("a", "3000")), http.StatusCreated, "")

	if got, err := w.system.Repair.Replay(t.Context(), start, start.Add(time.Hour)); err != nil || got.Applied != 2 {
		t.Fatalf("got %+v, %v, want two events applied", got, err)
	}
	w.wantOrderFree()
}

func TestLiveOrder_RebuiltPaymentOutlastsARestoredChallenge(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	want(t, w.send(sale("a", "42", challengeCard)), http.StatusAccepted, "")
	restore := w.backUp()
	want(t, w.send(cancelSale("a")), http.StatusOK, "")
	want(t, w.send(sale("b", "42", "pm_1")), http.StatusCreated, "")

	restore()
	w.compare()
	w.postWebhooks()

	w.wantProcessorBalance(3000)
	w.wantMetric("retryproof_duplicate_orders_total ", 0)
	w.wantOrderTaken()
}

func TestLiveOrder_PaidAgainAfterARestoreIsOneConflict(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	restore := w.backUp()
	want(t, w.send(sale("a", "42", "pm_1")), http.StatusCreated, "")
	restore()
	want(t, w.send(sale("b", "42", "pm_1")), http.StatusCreated, "")

	w.catchUp()
	w.wantProcessorBalance(6000)
	w.wantMetric("retryproof_duplicate_orders_total ", 1)

	want(t, w.send(refundSale("b", "3000")), http.StatusCreated, "")
	w.wantOrderTaken()
	want(t, w.send(refundSale("a", "3000")), http.StatusCreated, "")
	w.wantOrderFree()
}
