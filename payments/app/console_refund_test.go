package app_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// refundInConsole submits the console's refund of K1's payment.
func (w *world) refundInConsole(key, amount string) response {
	w.t.Helper()
	body := fmt.Sprintf(`{"id":%q,"key":%q,"amount":%q,"reason":"ticket 7"}`, idOf("u1", keyK1), key, amount)
	return w.asOperator(request{path: "/admin/refund.json", body: body})
}

func wantConsoleRefund(t *testing.T, got response, state string) {
	t.Helper()
	_, refund, _ := strings.Cut(got.body, `"refund":`)
	if got.status != http.StatusOK || !strings.Contains(refund, `"state":"`+state+`"`) {
		t.Errorf("got %d %s, want a refund that is %s", got.status, got.body, state)
	}
}

func TestConsoleRefund_RepeatedFormRefundsOnce(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators)
	w.psp.setRefund(func(ctx context.Context, r psp.RefundRequest, next refunding) (psp.Refund, error) {
		w.psp.setRefund(nil)
		wantConsoleRefund(t, w.refundInConsole("form-1", "1000"), "PROCESSING") // the second click
		return next(ctx, r)
	})
	wantConsoleRefund(t, w.refundInConsole("form-1", "1000"), "SUCCEEDED")
	wantConsoleRefund(t, w.refundInConsole("form-1", "1000"), "SUCCEEDED")

	entry := listed[admin.Action](w, "actions")[0]
	if got := fmt.Sprint(entry.Kind, "|", entry.Actor, "|", entry.Reason, "|", entry.Status); got != "refund|operator alice|ticket 7|done" {
		t.Errorf("the audit entry: got %s", got)
	}
	want(t, w.refundInConsole("form-1", "500"), http.StatusBadRequest, retrytype.CodeInvalid)
	w.wantProcessorBalance(2000)
}

func TestConsoleRefund_LostResponseIsRecovered(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators)
	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseReply})
	wantConsoleRefund(t, w.refundInConsole("form-1", "3000"), "PROCESSING")

	w.recoverFor(time.Minute)
	wantConsoleRefund(t, w.refundInConsole("form-1", "3000"), "SUCCEEDED")
	w.wantProcessorBalance(0)
}

func TestConsoleRefund_RejectionIsAuditedAsFailed(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators)
	forms := [][2]string{{"k", "3001"}, {"k", "0"}, {"k", "-5"}, {"k", "10.00"}, {"", "100"}, {"\n", "100"}}
	for _, form := range forms {
		w.clock.Advance(time.Second)
		want(t, w.refundInConsole(form[0], form[1]), http.StatusBadRequest, retrytype.CodeInvalid)
		wantAction(t, listed[admin.Action](w, "actions")[0], admin.Failed)
	}
	w.wantProcessorBalance(3000)
}

func TestConsoleRefund_ThatCannotBeCheckedIsAuditedAsFailed(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators)
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationRetrieve, Do: pspemulator.RateLimited, Always: true})
	want(t, w.refundInConsole("form-1", "1000"), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	wantAction(t, listed[admin.Action](w, "actions")[0], admin.Failed)
}

func TestConsoleRefund_RunsOnlyAtMerchantsHome(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	all := w.regions(region.Forward)
	want(t, sendTo(t, all["r1"], request{key: keyK1}), http.StatusCreated, "")

	w.system = all["r2"]
	want(t, w.refundInConsole("form-1", "1000"), http.StatusBadRequest, retrytype.CodeInvalid)
	w.system = all["r1"]
	wantConsoleRefund(t, w.refundInConsole("form-1", "1000"), "SUCCEEDED")
}

func wantShown(t testing.TB, page response, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(page.body, text) {
			t.Errorf("got %s, want %s in it", page.body, text)
		}
	}
}

func TestConsoleRefund_ShowsWhatIsLeftOfEachPayment(t *testing.T) {
	t.Parallel()
	w := paidThreeTimes(t)
	stale := w.openConfirmation("op-bob", keyK2, "30")

	wantShown(t, w.openConfirmation("op-alice", keyK2, "3.00").submit(), `id="result"`, "Net USD 27.00")
	wantShown(t, w.getAsOperator("/admin/payments?status=paid_twice"), "Net USD 27.00")
	wantShown(t, w.getAsOperator("/admin/actions"), "<b>USD 3.00</b>", `href="payment?id=`+string(idOf("u1", keyK2)))
	wantShown(t, w.getAsOperator("/admin/refund?key=k&id="+string(idOf("u1", keyK1))), "Net USD 27.00")
	stale.wantStale("this payment has USD 3.00 in new refunds and USD 27.00 left", `value="30"`)
	w.wantProcessorBalance(8700)
}

func TestConsoleRefund_FindsADashboardRefundWhoseWebhookIsLate(t *testing.T) {
	t.Parallel()
	for name, wantRejected := range map[string]func(*world){
		"form": func(w *world) { w.openConfirmation("op-alice", keyK1, "10").wantStale("USD 10.00 in new refunds") },
		"script without shown": func(w *world) {
			want(w.t, w.refundInConsole("form-1", "1000"), http.StatusBadRequest, retrytype.CodeInvalid)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := paid(t, withOperators)
			w.refundFault(pspemulator.Fault{Do: pspemulator.Decline, DeclineCode: "insufficient_funds"})
			w.refund(keyRa, 1000)
			w.dashboardRefund(1000)

			wantRejected(w)
			w.wantProcessorBalance(2000)
		})
	}
}

func TestConsoleRefund_FindsARefundThatWasWronglyVoided(t *testing.T) {
	t.Parallel()
	w := newBlindWorld(t)
	w.guess(w.unknownRefund("pm_1"), "VOID", "")

	w.openConfirmation("op-alice", keyK1, "10").wantStale(w.core.Refunds()[0].ID)
	w.reconcile(true)
	w.wantProcessorBalance(2000)
	w.openConfirmation("op-alice", keyK1, "5").wantAccepted()
}

func TestConsoleRefund_FindsARefundThatTheDatabaseHasLost(t *testing.T) {
	t.Parallel()
	w, _ := guardedWorld(t)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	restore := w.backUp()
	want(t, w.refund(keyRa, 1000), http.StatusCreated, "")
	restore() // too short a loss to be noticed

	w.openConfirmation("op-alice", keyK1, "10").wantStale(w.core.Refunds()[0].ID)
	if refunds := w.core.Refunds(); len(refunds) != 1 {
		t.Errorf("got %d refunds, want only the lost one", len(refunds))
	}
	w.reconcile(true)
	w.awaitCheck()
	w.openConfirmation("op-alice", keyK1, "5").wantAccepted()
}
