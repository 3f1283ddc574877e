package app_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// faultyReads is a processor whose reads first call fault, with the name of their method.
type faultyReads struct {
	*processor
	fault func(ctx context.Context, method string) error
}

func (p faultyReads) Retrieve(ctx context.Context, id string) (psp.Charge, error) {
	if err := p.fault(ctx, "Retrieve"); err != nil {
		return psp.Charge{}, err
	}
	return p.processor.Retrieve(ctx, id)
}

func (p faultyReads) FindRefunds(ctx context.Context, reference, chargeID string) ([]psp.Refund, error) {
	if err := p.fault(ctx, "FindRefunds"); err != nil {
		return nil, err
	}
	return p.processor.FindRefunds(ctx, reference, chargeID)
}

func (p faultyReads) ListRefunds(ctx context.Context, from, to time.Time, after string, n int) ([]psp.Refund, string, error) {
	if err := p.fault(ctx, "ListRefunds"); err != nil {
		return nil, "", err
	}
	return p.processor.ListRefunds(ctx, from, to, after, n)
}

// restartWithFaultyReads starts a new process, which must check the database.
func (w *world) restartWithFaultyReads(fault func(ctx context.Context, method string) error) {
	faulty := faultyReads{w.psp, fault}
	w.deps.PSP, w.deps.Lister = faulty, faulty
	w.system = w.process(w.deps)
}

// Each case ends with a payment of 3,000, of which 1,000 are refunded in the lost commits.
var lostRefunds = map[string]func(w *world) (restore func()){
	"from the dashboard": func(w *world) func() {
		w.send(request{key: keyK1})
		restore := w.backUp()
		for range 20 {
			w.dashboardRefund(50)
		}
		return restore
	},
	"from the dashboard, with their payment": func(w *world) func() {
		restore := w.backUp()
		w.send(request{key: keyK1})
		w.dashboardRefund(1000)
		return restore
	},
	"with the payment's success": func(w *world) func() {
		w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
		w.send(request{key: keyK1})
		restore := w.backUp()
		w.recoverFor(10 * time.Second)
		w.send(refundK1("a", "1000"))
		return restore
	},
	"in place of a voided refund": func(w *world) func() {
		w.send(request{key: keyK1})
		w.faultRefund(pspemulator.LoseRequest, 0)
		w.send(refundK1("a", "3000"))
		restore := w.backUp()

		w.clock.Advance(10 * time.Second)
		refunds, err := w.system.Reader().Refunds(w.t.Context(), idOf("u1", keyK1))
		if err != nil {
			w.t.Fatal(err)
		}
		w.forceVoid(w.system.Refunds, refunds[0].ID)
		w.send(refundK1("b", "1000"))
		return restore
	},
}

func TestGate_FailedReadsDoNotRestartTheCheck(t *testing.T) {
	t.Parallel()
	for name, refund := range lostRefunds {
		for _, failing := range []string{"Retrieve", "FindRefunds", "ListRefunds"} {
			t.Run(name+"/"+failing, func(t *testing.T) {
				t.Parallel()
				w := newWorld(t, withOperators, withLister)
				restore := refund(w)
				restore()

				reads := 0
				w.restartWithFaultyReads(func(_ context.Context, method string) error {
					if method != failing {
						return nil
					}
					reads++
					if reads%2 == 0 {
						return nil
					}
					return retrytype.Reject(retrytype.CodeRateLimited, "too many requests", nil)
				})

				w.awaitCheck() // fails the test if any run of the check fails
				wantFields(t, w.get(pathK1), http.StatusOK, map[string]any{"refunded": 1000.0})
			})
		}
	}
}

func TestGate_HungReadOfARefundsChargeIsRepeated(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	w.send(request{key: keyK1})
	w.dashboardRefund(1000)

	hung := false
	w.restartWithFaultyReads(func(ctx context.Context, method string) error {
		if method != "Retrieve" || hung {
			return nil
		}
		hung = true
		return w.hang(ctx)
	})

	began := w.clock.Now()
	w.runTask("check")
	if took := w.clock.Now().Sub(began); took > payments.RecoveryTimeout+time.Second {
		t.Errorf("the check took %v, want one timeout", took)
	}
	wantFields(t, w.get(pathK1), http.StatusOK, map[string]any{"refunded": 1000.0})
}

func TestGate_UnreadableRefundIsNotSkipped(t *testing.T) {
	t.Parallel()
	for code, wantReads := range map[retrytype.Code]int{retrytype.CodeRateLimited: 8, retrytype.CodeForbidden: 1} {
		w := newWorld(t, withLister)
		w.send(request{key: keyK1})
		w.dashboardRefund(1000)

		reads := 0
		w.restartWithFaultyReads(func(_ context.Context, method string) error {
			if method != "Retrieve" {
				return nil
			}
			reads++
			return retrytype.Reject(code, "rejected", nil)
		})

		if err := w.tryTask("check"); err == nil || reads != wantReads {
			t.Errorf("%s: got %v after %d reads, want an error after %d", code, err, reads, wantReads)
		}
		wantUnchecked(t, w.send(sale("a", "7", "pm_1")))
	}
}

func TestGate_DisputesGetOneTimeoutInAll(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	w.send(request{key: keyK1})
	w.dispute(1000)

	hangs := true
	w.restartWithFaultyReads(func(ctx context.Context, method string) error {
		if method == "Retrieve" && hangs {
			return w.hang(ctx)
		}
		return nil
	})

	began := w.clock.Now()
	w.runTask("check")
	if took := w.clock.Now().Sub(began); took != payments.RecoveryTimeout {
		t.Errorf("the check took %v, want %v", took, payments.RecoveryTimeout)
	}
	want(t, w.send(sale("a", "7", "pm_1")), http.StatusCreated, "")

	hangs = false
	w.runTask("compare")
	w.wantProcessorBalance(5000)
}
