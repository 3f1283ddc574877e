package sim

import (
	"slices"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// settled reports whether the payment service has finished all its background work, such as
// recovery, event delivery, notifications and daily totals.
func (w *World) settled() bool {
	if len(w.backlog.events) > 0 || len(w.backlog.notifications) > 0 || w.QueueStats().Depth > 0 {
		return false
	}
	if slices.ContainsFunc(w.audit.transfers, w.audit.inProgress) || w.cardholdersActive() || w.anyInRun() {
		return false
	}

	// The backlog has one entry per event ID, but a replay may have stored an event twice.
	if rows, _ := w.home.List(background, store.List{Table: outboxTable, Limit: 1}); len(rows) > 0 {
		return false
	}

	merchant, _, _ := w.wrongTotal()
	return merchant == ""
}

// inProgress reports whether the payment service still has work to do on the payment or refund t.
func (a *auditor) inProgress(t *transfer) bool {
	switch t.state {
	case retrytype.StatePending, retrytype.StateScheduled:
		return true
	case retrytype.StateUnknown:
		// Without an operator, an outcome that cannot be established rightly stays UNKNOWN. The
		// only work left is to raise its alert.
		return a.w.hasOperator || !a.unprovable(t) || !t.alerted()
	case retrytype.StateSucceeded:
		return t.credits == 0
	}
	return false
}

// has reports whether the audit trail of this payment or refund has a row of the given kind, such
// as an alert to an operator or a record of how its outcome was resolved.
func (t *transfer) has(kind string) bool { return slices.Contains(t.evidence, kind) }

// alerted reports whether an operator knows that t needs attention. Work that is held after a loss of
// commits needs no alert of its own, because one alert covers all of it.
func (t *transfer) alerted() bool { return t.held || t.has(engine.EvidenceAlert) }

// unprovable reports whether the payment or refund t is right to stay UNKNOWN, because no retry can
// establish its outcome. That requires that the payment processor never executed t, and one of these:
// the processor replays an error for t's idempotency key; the processor may have expired that key; or
// t is a refund from before the database lost commits, which the service does not retry.
func (a *auditor) unprovable(t *transfer) bool {
	if t == nil || len(t.executions) > 0 || t.state != retrytype.StateUnknown {
		return false
	}

	c := &a.w.options.Config
	age := a.w.outside.clockNow().Sub(t.createdAt)
	expired := c.PSPWindow > 0 && age > c.PSPWindow-c.PSPWindowMargin-2*a.w.chaos.Skew
	refundBeforeLoss := t.isRefund && t.createdAt.Before(a.checkedAt)
	return t.storedError || expired || refundBeforeLoss
}

// checkFinal checks the payments, refunds, ledger and daily totals at the end of a simulation. It
// reads through the payment service's own queries, so it also detects a payment or refund row that
// disagrees with its operation row.
func (a *auditor) checkFinal() {
	for _, t := range a.transfers {
		a.checkTransfer(t)
	}
	a.checkLedger()
	if a.w.anyInRun() {
		a.violate(ViolationStuck, "App.Run has not returned after it was canceled")
	}

	if merchant, got, want := a.w.wrongTotal(); merchant != "" {
		a.violate(ViolationSinkWrong, "the daily totals of merchant %s sum to %d, but its balance is %d",
			merchant, got, want)
	}

	for _, i := range a.intents {
		a.checkOrder(i)
	}
}

// checkOrder checks order i at the end of a simulation. If the order was charged, exactly one of its
// payments must have been announced or credited to the merchant, and otherwise none. The result that
// the buyer received must agree with the charges, and no refund may have been made without a request.
// [auditor.attribute] has already checked the amount.
func (a *auditor) checkOrder(i *Intent) {
	fulfilled := 0
	for _, t := range a.transfers {
		switch {
		case t.order == i.order() && (t.announced || t.credits > 0):
			fulfilled++
		case t.isRefund && len(t.executions) > 0 && a.requests[t.id] == nil && a.byID[t.paymentID].order == i.order():
			a.violate(ViolationWrongAmount, "order %s was refunded by %s, which was never requested", i.Order, t.id)
		}
	}

	switch charges := len(a.orders[i.order()]); {
	case i.Done == "SUCCEEDED" && charges == 0:
		a.violate(ViolationContradictory, "order %s was reported as SUCCEEDED but never charged", i.Order)
	case i.Done == "FAILED" && charges > 0:
		a.violate(ViolationLostEffect, "order %s was reported as FAILED, but the buyer was charged", i.Order)
	case fulfilled != charges:
		a.violate(ViolationContradictory, "order %s was charged %d times and fulfilled %d times", i.Order, charges, fulfilled)
	}
}

// checkLedger runs the payment service's own audit at the end of a simulation. The balances and
// sums must add up, and no event or notification may be left unsent.
func (a *auditor) checkLedger() {
	audit, err := repair.Audit(background, a.w.home)
	switch {
	case err != nil:
		a.violate(ViolationStuck, "auditing the ledger: %v", err)
	case audit.WrongBalance > 0 || audit.WrongRefunded > 0:
		a.violate(ViolationUnbalanced,
			"the ledger has %d accounts with a wrong balance and %d payments with a wrong refunded total",
			audit.WrongBalance, audit.WrongRefunded)
	case audit.DebitSum != audit.RefundedSum:
		a.violate(ViolationUnbalanced, "merchants were debited %d for refunds that sum to %d",
			audit.DebitSum, audit.RefundedSum)
	case audit.AdjustedSum != audit.AdjustmentSum:
		a.violate(ViolationUnbalanced,
			"disputes and other processor adjustments sum to %d, but their ledger postings sum to %d",
			audit.AdjustmentSum, audit.AdjustedSum)
	case a.externalOnly: // with a mutant, leftover internal work is not a violation
	case audit.OutboxWaiting > 0 || audit.NotificationsPending > 0:
		a.violate(ViolationStuck,
			"%d outbox events and %d notifications are still pending at the end of the simulation",
			audit.OutboxWaiting, audit.NotificationsPending)
	}
}

// stored returns the state and amount that the payment service reports for the payment or refund t.
// The state is empty if the database has no row for t.
func (a *auditor) stored(t *transfer) (retrytype.State, int64) {
	reader := payments.NewReader(a.w.home)
	if !t.isRefund {
		p, err := reader.Payment(background, retrytype.ID(t.id), payments.AnyCaller)
		if err != nil && retrytype.CodeOf(err) != retrytype.CodeNotFound {
			a.violate(ViolationStuck, "reading %s: %v", t.id, err)
		}
		return p.State, p.Amount
	}

	refunds, err := reader.Refunds(background, retrytype.ID(t.paymentID))
	if err != nil {
		a.violate(ViolationStuck, "reading %s: %v", t.id, err)
	}
	for _, r := range refunds {
		if string(r.ID) == t.id {
			return r.State, r.Amount
		}
	}
	return "", 0
}

// checkTransfer checks, at the end of a simulation, that the stored state of the payment or refund
// t is final and agrees with what the processor did.
func (a *auditor) checkTransfer(t *transfer) {
	state, amount := a.stored(t)
	executed := len(t.executions) > 0 && !t.failing && !t.reversed

	switch {
	case state == "" && executed:
		a.violate(ViolationLostEffect,
			"the payment processor executed payment or refund %s (processor ID %s), but the database has no row for it",
			t.id, t.executions[0])
	case state == "": // neither stored nor executed
	case (state == retrytype.StateFailed || state == retrytype.StateVoid) && executed:
		a.violate(ViolationLostEffect,
			"payment or refund %s is %s in the database, but the payment processor executed it (processor ID %s)",
			t.id, state, t.executions[0])
	case a.unprovable(t) && !a.w.hasOperator:
		a.w.counts.Unprovable++
		if !t.alerted() {
			a.violate(ViolationStuck, "the outcome of payment or refund %s is still UNKNOWN, but no operator was alerted", t.id)
		}
	case !state.Final():
		a.violate(ViolationStuck, "%s is still %s", t.id, state)
	case t.needsEvidence && !a.externalOnly && !t.has(engine.EvidenceResolution):
		a.violate(ViolationNoEvidence,
			"payment or refund %s was resolved as %s with no record of how its outcome was determined", t.id, state)
	case state == retrytype.StateSucceeded:
		a.checkSucceeded(t, amount)
	}
}

// checkSucceeded checks that the payment or refund t, which is stored as SUCCEEDED with the given
// amount, was executed, posted to the merchant's account and notified to the buyer.
func (a *auditor) checkSucceeded(t *transfer, amount int64) {
	switch {
	case len(t.executions) == 0 || t.failing:
		a.violate(ViolationContradictory, "payment or refund %s is SUCCEEDED but the processor never executed it", t.id)
	case t.credits == 0 && t.published == 0:
		a.violate(ViolationLostEvent, "payment or refund %s is SUCCEEDED but its event was never published", t.id)
	case t.credits == 0:
		a.violate(ViolationLostEffect, "payment or refund %s is SUCCEEDED but was never posted to the merchant's account",
			t.id)
	case t.credited != amount:
		a.violate(ViolationWrongAmount, "payment or refund %s has amount %d, but %d was posted to the merchant's account",
			t.id, amount, t.credited)
	case !t.notice.shown && t.refunded < amount && a.notifiedRefunds(t) < amount:
		// A fully refunded payment needs only the refund's notification.
		a.violate(ViolationMissingNotice, "payment or refund %s is SUCCEEDED but the buyer was not notified", t.id)
	}
}

// notifiedRefunds sums the refunds of a payment that the buyer was notified of, including those
// that the bank later reversed.
func (a *auditor) notifiedRefunds(payment *transfer) (sum int64) {
	for _, t := range a.transfers {
		if t.paymentID == payment.id && t.notice.shown {
			sum += t.amount
		}
	}
	return sum
}
