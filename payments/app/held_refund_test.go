package app_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// heldRefund returns a refund of 1000 that never reached the processor, after a failover has lost the
// given requests.
func heldRefund(t *testing.T, lost ...request) (*world, string) {
	t.Helper()
	w, _ := guardedWorld(t)
	w.send(request{key: keyK1})
	w.faultRefund(pspemulator.LoseRequest, 0)
	want(t, w.send(refundK1("a", "1000")), http.StatusAccepted, "")
	refunds, err := w.system.Reader().Refunds(t.Context(), idOf("u1", keyK1))
	if err != nil {
		t.Fatal(err)
	}

	restore := w.backUp()
	w.clock.Advance(10 * time.Second)
	for _, each := range lost {
		want(t, w.send(each), http.StatusCreated, "")
	}
	losses["failover"](w, restore)
	w.catchUp()
	w.recoverFor(time.Minute)
	return w, string(refunds[0].ID)
}

// wantRefundConflicts counts the conflicts of the payment's refunds. The payment itself must have none.
func (w *world) wantRefundConflicts(want int) {
	w.t.Helper()
	w.wantConflicts(0)
	page, err := admin.New(w.system.Client()).Conflicts(w.t.Context(), admin.Filter{})
	if err != nil || len(page.Items) != want {
		w.t.Errorf("conflicts: got %+v (%v), want %d", page.Items, err, want)
	}
}

func TestHeldRefund_CanBeCalledAgainAlone(t *testing.T) {
	t.Parallel()
	w, id := heldRefund(t)
	wantAction(t, w.act(admin.Retry, id), admin.Failed)

	bulk := admin.Command{Kind: admin.CallAgain, Targets: []string{id, "other"}, Actor: "olga", Reason: "checked"}
	_, err := admin.New(w.system.Client()).Submit(t.Context(), bulk)
	if retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("got %v for two targets, want a rejection", err)
	}
	w.wantProcessorBalance(3000)

	wantAction(t, w.act(admin.CallAgain, id), admin.Done)
	w.recoverFor(time.Minute)
	w.wantProcessorBalance(2000)
}

func TestHeldRefund_IsNotCalledAfterTheKeyWindow(t *testing.T) {
	t.Parallel()
	w, id := heldRefund(t)
	w.clock.Advance(24 * time.Hour)
	wantAction(t, w.act(admin.CallAgain, id), admin.Failed)
}

func TestHeldRefund_IsNotCalledBesideAPossibleReplacement(t *testing.T) {
	t.Parallel()
	w, id := heldRefund(t, refundK1("b", "1000"))
	wantAction(t, w.act(admin.CallAgain, id), admin.Failed)
}
