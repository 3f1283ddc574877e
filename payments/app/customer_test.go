package app_test

import (
	"testing"

	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

func TestCustomer_FirstUseGivesNoOwnership(t *testing.T) {
	t.Parallel()
	const saved = `"customer":"cus_m1_ann"`
	w := newWorld(t)
	other := sale("a", "1", "pm_1", saved)
	other.token = "t-m2"
	want(t, w.send(other), 403, retrytype.CodeForbidden)
	want(t, w.send(sale("a", "1", "pm_1", `"customer":"cus_unowned"`)), 403, retrytype.CodeForbidden)
	want(t, w.send(sale("a", "1", "pm_1", `"customer":"missing"`)), 403, retrytype.CodeForbidden)

	outage := pspemulator.Fault{Operation: pspemulator.OperationRetrieve, Do: pspemulator.LoseRequest}
	w.fault(outage)
	want(t, w.send(other), 503, retrytype.CodeUnavailable)
	w.wantNothing()

	first := w.send(sale("b", "2", "pm_1", saved))
	want(t, first, 201, "")
	w.fault(outage)
	wantSame(t, w.send(sale("b", "2", "pm_1", saved)), first)
	w.wantCharges(1)
}
