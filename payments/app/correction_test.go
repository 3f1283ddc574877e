package app_test

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

const day = 24 * time.Hour

// pendingRefund makes a refund that the processor leaves pending for d, and returns its ID.
func (w *world) pendingRefund(d time.Duration) string {
	w.t.Helper()
	w.refundFault(pspemulator.Fault{Do: pspemulator.Processing, By: d})
	want(w.t, w.refund(keyRa, 1000), http.StatusAccepted, "")
	return w.shownRefunds().Refunds[0].ID
}

func (w *world) recoverForDays(days int) {
	w.t.Helper()
	for range 4 * days {
		w.clock.Advance(day / 4)
		w.recoverFor(time.Second)
	}
}

func TestPendingRefund_NeedsNoOperatorForAWeek(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators)
	id := w.pendingRefund(8 * day)
	w.recoverForDays(7)

	if got := listed[admin.Request](w, "unknown"); len(got) != 0 {
		t.Errorf("got %d unknown outcomes, want none", len(got))
	}
	wantAction(t, w.succeedWrongly(id, "re_guess", "it looks fine"), admin.Failed)
	wantAction(t, w.force(id, "VOID", "", "it takes too long"), admin.Failed)

	w.recoverForDays(2)
	want(t, w.refund(keyRa, 1000), http.StatusCreated, "")
	w.wantProcessorBalance(2000)
	w.wantMetric("retryproof_unknown_alerts_total ", 0)
}

func TestPendingRefund_AlertsWhenOverdue(t *testing.T) {
	t.Parallel()
	w := paid(t)
	w.pendingRefund(20 * day)
	w.recoverForDays(15)
	w.wantMetric("retryproof_unknown_alerts_total ", 1)
}

// blindWorld is a world with a shop, and a processor whose searches can be turned off.
type blindWorld struct {
	*world
	payments.PSP
	shop       shopEndpoint
	searchDown bool
}

func newBlindWorld(t *testing.T) *blindWorld {
	b := &blindWorld{shop: shopEndpoint{status: http.StatusOK}, searchDown: true}
	b.world = newWorld(t, withOperators, withLister, b.shop.install, func(w *world) {
		b.PSP, w.deps.PSP = w.psp, b
	})
	return b
}

func (b *blindWorld) Find(ctx context.Context, reference string) ([]psp.Charge, error) {
	if b.searchDown {
		return nil, errNoResponse
	}
	return b.PSP.Find(ctx, reference)
}

func (b *blindWorld) FindRefunds(ctx context.Context, reference, charge string) ([]psp.Refund, error) {
	if b.searchDown {
		return nil, errNoResponse
	}
	return b.PSP.FindRefunds(ctx, reference, charge)
}

// unknownRefund pays with a card, loses the reply to a refund, and returns that refund's ID.
func (b *blindWorld) unknownRefund(card string) string {
	b.t.Helper()
	want(b.t, b.send(payWith(card)), http.StatusCreated, "")
	b.refundFault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(b.t, b.refund(keyRa, 1000), http.StatusAccepted, "")
	return b.shownRefunds().Refunds[0].ID
}

func (b *blindWorld) unknownPayment(card string) string {
	b.t.Helper()
	b.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(b.t, b.send(payWith(card)), http.StatusAccepted, "")
	return string(idOf("u1", keyK1))
}

// guess forces an outcome, and turns the searches on.
func (b *blindWorld) guess(id, state, reference string) {
	b.t.Helper()
	b.clock.Advance(searchWait)
	b.awaitCheck()
	b.clock.Advance(searchWait)
	if state == "SUCCEEDED" {
		wantAction(b.t, b.succeedWrongly(id, reference, "a guess"), admin.Done)
	} else {
		wantAction(b.t, b.force(id, state, reference, "a guess"), admin.Done)
	}
	b.searchDown = false
}

// decide is like guess, and delivers the outcome's events.
func (b *blindWorld) decide(id, state, reference string) {
	b.t.Helper()
	b.guess(id, state, reference)
	b.deliver()
	b.sendShopWebhooks()
	b.shop.got = nil
}

func TestResolve_RejectsTheChargeAsARefund(t *testing.T) {
	t.Parallel()
	b := newBlindWorld(t)
	id := b.unknownRefund("pm_1")
	charge := b.wantState(keyK1, retrytype.StateSucceeded).ChargeID
	wantAction(t, b.force(id, "SUCCEEDED", charge, "from the dashboard"), admin.Failed)
}

func TestReconcile_CorrectsAWrongResolution(t *testing.T) {
	t.Parallel()
	payment, refund := (*blindWorld).unknownPayment, (*blindWorld).unknownRefund
	for name, c := range map[string]struct {
		open                   func(*blindWorld, string) string
		card, state, reference string
		balance                int64
		webhook                string
	}{
		"returned refund":   {refund, "pm_card_refundFail", "SUCCEEDED", "pi_other", 3000, "refund.reversed 42 <nil> 1000"},
		"refund was made":   {refund, "pm_1", "FAILED", "", 2000, "payment.refunded 42 <nil> 1000"},
		"voided refund":     {refund, "pm_1", "VOID", "", 2000, "payment.refunded 42 <nil> 1000"},
		"refund's ID":       {refund, "pm_1", "SUCCEEDED", "re_typo", 2000, ""},
		"card was charged":  {payment, "pm_1", "FAILED", "", 3000, "payment.corrected 42 <nil> 3000"},
		"voided payment":    {payment, "pm_1", "VOID", "", 3000, "payment.corrected 42 <nil> 3000"},
		"card was declined": {payment, "pm_declined", "SUCCEEDED", "pi_typo", 0, "payment.reversed 42 <nil> 3000"},
		"charge's ID":       {payment, "pm_1", "SUCCEEDED", "pi_typo", 3000, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBlindWorld(t)
			b.decide(c.open(b, c.card), c.state, c.reference)

			for _, settle := range []bool{false, false, true, true} {
				got := b.reconcileAll(settle)
				if open := got.Payments.Open() || got.Refunds.Open(); open == settle {
					t.Fatalf("settle %v: got %+v", settle, got)
				}
				b.awaitCheck()
			}
			b.postWebhooks()
			b.wantProcessorBalance(c.balance)
			b.count()
			b.wantTotalSum(c.balance)

			b.sendShopWebhooks()
			if got := strings.Join(b.shop.got, ", "); got != c.webhook {
				t.Errorf("webhooks: got %q, want %q", got, c.webhook)
			}
			a := b.audit()
			if a.Credits != a.ByState[retrytype.StateSucceeded] || a.CreditSum != a.SucceededSum ||
				a.Debits != a.RefundsByState[retrytype.StateSucceeded] || a.DebitSum != a.RefundedSum {
				t.Errorf("audit: got %+v", a)
			}

			if c.balance == 0 {
				b.wantState(keyK1, retrytype.StateFailed)
				return
			}
			want(t, b.refund(keyRb, c.balance+1), http.StatusUnprocessableEntity, retrytype.CodeLimitExceeded)
			want(t, b.refund("rest", c.balance), http.StatusCreated, "")
		})
	}
}

func TestReconcile_CorrectsNothingFromAmbiguousRecords(t *testing.T) {
	t.Parallel()
	for name, amounts := range map[string][]int64{"another amount": {2900}, "two charges": {3000, 3000}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBlindWorld(t)
			id := b.open(keyK1)
			b.decide(string(id), "FAILED", "")
			for _, amount := range amounts {
				b.chargeDirectly(id, amount)
			}

			b.reconcileAll(true)
			b.wantState(keyK1, retrytype.StateFailed)
			b.wantBalance(12_000)
		})
	}
}

func TestReconcile_ConcurrentRunsCorrectOnce(t *testing.T) {
	t.Parallel()
	b := newBlindWorld(t)
	b.decide(b.unknownRefund("pm_1"), "FAILED", "")
	b.clock.Advance(time.Hour)

	var runs sync.WaitGroup
	for range 8 {
		runs.Go(func() {
			_, err := b.system.Repair.Reconcile(t.Context(), "olga", start, b.clock.Now(), reconcile.Config{Settle: true})
			if err != nil {
				t.Error(err)
			}
		})
	}
	runs.Wait()

	b.wantProcessorBalance(2000)
	b.sendShopWebhooks()
	if len(b.shop.got) != 1 {
		t.Errorf("webhooks: got %q, want one", b.shop.got)
	}
}

func TestReconcile_ReversalOvertakesTheCredit(t *testing.T) {
	t.Parallel()
	b := newBlindWorld(t)
	b.guess(b.unknownPayment("pm_declined"), "SUCCEEDED", "pi_typo")
	b.reconcileAll(true)

	b.wantProcessorBalance(0)
	b.wantScreen(0, 0)
}

func TestReconcile_CorrectedOutcomeRaisesNoFurtherConflict(t *testing.T) {
	t.Parallel()
	for state, reference := range map[string]string{"FAILED": "", "VOID": "", "SUCCEEDED": "pi_typo"} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			b := newBlindWorld(t)
			b.decide(b.unknownPayment("pm_1"), state, reference)
			b.reconcileAll(true)
			b.wantConflicts(1)

			b.dashboardRefund(500)
			b.postWebhooks()
			b.wantProcessorBalance(2500)
			b.wantConflicts(1)
		})
	}
}
