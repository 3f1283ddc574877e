package app_test

import (
	"cmp"
	"context"
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

func TestResolve_RejectsAnotherOrdersCharge(t *testing.T) {
	t.Parallel()
	b := newBlindWorld(t)
	want(t, b.send(saleTo("ann", 1, "pm_1")), http.StatusCreated, "")
	id := b.unknownPayment("pm_1")
	other, own := b.core.Charges()[0].Intent, b.core.Charges()[1].Intent

	wantAction(t, b.force(id, "SUCCEEDED", other, "the wrong row"), admin.Failed)
	b.fault(pspemulator.Fault{Operation: pspemulator.OperationRetrieve, Do: pspemulator.Error500})
	wantAction(t, b.force(id, "SUCCEEDED", other, "the wrong row, in an outage"), admin.Failed)
	b.wantState(keyK1, retrytype.StateUnknown)

	wantAction(t, b.force(id, "SUCCEEDED", own, "the right row"), admin.Done)
}

func TestResolve_RejectsAnotherRefund(t *testing.T) {
	t.Parallel()
	b := newBlindWorld(t)
	id := b.unknownRefund("pm_1")
	want(t, b.refund(keyRb, 1000), http.StatusCreated, "")
	b.dashboardRefund(1000)

	refunds := b.core.Refunds()
	wantAction(t, b.force(id, "SUCCEEDED", refunds[1].ID, "another request's"), admin.Failed)
	wantAction(t, b.force(id, "SUCCEEDED", refunds[2].ID, "booked as an adjustment"), admin.Failed)
	wantAction(t, b.force(id, "SUCCEEDED", refunds[0].ID, "the right row"), admin.Done)
}

// oneCharge is a processor that returns the same charge for every ID.
type oneCharge struct {
	payments.PSP
	charge psp.Charge
}

func (p oneCharge) Retrieve(context.Context, string) (psp.Charge, error) { return p.charge, nil }

func TestResolve_ChecksTheNamedCharge(t *testing.T) {
	t.Parallel()
	own := refOf("u1", keyK1)
	for name, c := range map[string]struct {
		reference string
		amount    int64
		state     psp.State
		accepted  bool
	}{
		"made by hand":               {"", 3000, psp.Succeeded, true},
		"made by hand, other amount": {"", 2900, psp.Succeeded, false},
		"other amount":               {own, 2900, psp.Succeeded, true},
		"declined":                   {own, 3000, psp.Declined, false},
		"pending":                    {own, 3000, psp.Processing, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			charge := psp.Charge{ID: "pi_1", Reference: c.reference, Amount: c.amount, Currency: "USD", State: c.state}
			w := unknown(t, func(w *world) { w.deps.PSP = oneCharge{w.psp, charge} })
			if got := w.force("", "SUCCEEDED", "pi_1", "seen"); (got.Status == admin.Done) != c.accepted {
				t.Errorf("got %+v, want accepted: %t", got, c.accepted)
			}
		})
	}
}

func TestResolve_RejectsAnIDThatTheProcessorLacks(t *testing.T) {
	t.Parallel()
	b := newBlindWorld(t)
	wantAction(t, b.force(b.unknownPayment("pm_declined"), "SUCCEEDED", "pi_42", "from the guide"), admin.Failed)
	b.wantState(keyK1, retrytype.StateUnknown)

	b = newBlindWorld(t)
	wantAction(t, b.force(b.unknownRefund("pm_1"), "SUCCEEDED", "re_42", "from the guide"), admin.Failed)
}

// succeedWrongly forces the success of id, by default K1's payment, with a made-up ID. The processor
// confirms that ID only during the resolution.
func (w *world) succeedWrongly(id, madeUp, reason string) admin.Action {
	w.t.Helper()
	id = cmp.Or(id, string(idOf("u1", keyK1)))
	w.psp.misreported.Store(madeUp, idOne.Name(id))
	defer w.psp.misreported.Delete(madeUp)

	return w.force(id, "SUCCEEDED", madeUp, reason)
}

func (p *processor) RetrieveRefund(ctx context.Context, id string) (psp.Refund, error) {
	if reference, ok := p.misreported.Load(id); ok {
		return psp.Refund{ID: id, Reference: reference.(string), State: psp.Succeeded}, nil
	}
	return p.Client.RetrieveRefund(ctx, id)
}
