package sim

import (
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments"
)

// settled reports whether nothing is left to do.
func (w *World) settled() bool {
	if w.audit.anyOpen() || w.audit.waiting() {
		return false
	}
	a, err := w.stores.Ledger.Audit(background)
	return err == nil && a.OutboxWaiting == 0 && a.NotificationsPending == 0 &&
		a.ByState[effect.Pending] == 0 && a.RefundsByState[effect.Pending] == 0 &&
		a.Credits == a.ByState[effect.Succeeded] && a.Debits == a.RefundsByState[effect.Succeeded] &&
		a.ByState[effect.Unknown] == w.audit.unproved(w.audit.payments) && a.RefundsByState[effect.Unknown] == w.audit.unproved(w.audit.refunds)
}

// waiting reports that a payment that was settled was not credited or pushed yet, as
// seen from outside: the ledger need not be asked.
func (a *auditor) waiting() bool {
	return !a.blind && slices.ContainsFunc(a.payments, func(f *facts) bool {
		return f.settledAs == effect.Succeeded && (f.credits == 0 || f.pushes == 0)
	}) || slices.ContainsFunc(a.refunds, a.silentReversal)
}

// silentReversal reports a refund that the bank sent back and that has succeeded here,
// and nothing here says so.
func (a *auditor) silentReversal(f *facts) bool {
	return f.reversed && f.settledAs == effect.Succeeded && !a.kept(f, effect.EvidenceConflict)
}

// unproved counts what must stay UNKNOWN, and of which a person was told, unless there
// is one who will decide it.
func (a *auditor) unproved(all []*facts) int64 {
	n := int64(0)
	for _, f := range all {
		if len(f.charges) == 0 && f.settledAs == "" && !a.w.operated && a.unprovable(f) && a.alerted(f) {
			n++
		}
	}
	return n
}

// row is a payment's or a refund's, as the ledger has it.
type row struct {
	state   effect.State
	amount  int64
	created time.Time
}

func (a *auditor) row(f *facts) (row, error) {
	s := a.w.stores
	if f.of == "" {
		p, err := s.Ledger.Payment(background, retryproof.ID(f.id), payments.AnyCaller)
		return row{p.State, p.Amount, p.CreatedAt}, err
	}
	all, err := s.Ledger.Refunds(background, retryproof.ID(f.of))
	if err != nil {
		return row{}, err
	}
	at := slices.IndexFunc(all, func(r payments.Refund) bool { return string(r.ID) == f.id })
	if at < 0 {
		return row{}, retryproof.Reject(retryproof.CodeNotFound, "there is no such refund", nil)
	}
	return row{all[at].State, all[at].Amount, all[at].CreatedAt}, nil
}

// unprovable reports that nobody can ever prove what became of something UNKNOWN that
// the processor does not hold, so that it stays UNKNOWN, rightly: the processor keeps
// an error for its key, or may have forgotten the key by now.
func (a *auditor) unprovable(f *facts) bool {
	if f == nil || len(f.charges) > 0 {
		return false
	}
	r, err := a.row(f)
	if err != nil || r.state != effect.Unknown {
		return false
	}
	c := a.w.options.Config
	age := a.w.outside.clockNow().Sub(r.created)
	forgotten := c.PSPWindow > 0 && age > c.PSPWindow-c.PSPWindowMargin-2*a.w.chaos.Skew
	return f.saved500 || forgotten
}

// kept reports whether the ledger keeps evidence of a kind.
func (a *auditor) kept(f *facts, kind effect.EvidenceKind) bool {
	due := a.w.stores.Due
	if f.of != "" {
		due = a.w.stores.DueRefunds
	}
	all, err := due.Evidence(background, retryproof.ID(f.id))
	return err == nil && slices.ContainsFunc(all, func(e effect.Evidence) bool { return e.Kind == kind })
}

// alerted reports that a person was told that it stays UNKNOWN.
func (a *auditor) alerted(f *facts) bool { return f != nil && a.kept(f, effect.EvidenceAlert) }

// end judges what is left when everything should be settled.
func (a *auditor) end() {
	for _, f := range slices.Concat(a.payments, a.refunds) {
		a.endOf(f)
	}
	audit, err := a.w.stores.Ledger.Audit(background)
	if err != nil {
		a.harm(ViolationStuck, "the ledger cannot be audited: %v", err)
		return
	}
	if audit.Unbalanced > 0 || audit.WrongBalance > 0 || audit.WrongRefunded > 0 || audit.DebitSum != audit.RefundedSum {
		a.harm(ViolationUnbalancedBook, "%d entries do not sum to 0, %d balances are not their sum, %d payments have not refunded what their refunds say, debits %d, refunds %d",
			audit.Unbalanced, audit.WrongBalance, audit.WrongRefunded, audit.DebitSum, audit.RefundedSum)
	}
	if merchant, got, want := a.w.wrongTotal(); merchant != "" {
		a.harm(ViolationSinkWrong, "the totals of %s come to %d, its account has %d", merchant, got, want)
	}
	for _, i := range a.intents {
		said := a.told[i.Buyer+" "+i.Key]
		if i.Done == "SUCCEEDED" && len(a.orders[i.order()]) == 0 {
			a.harm(ViolationContradictory, "order %s was answered SUCCEEDED and never charged", i.Order)
		}
		if said != nil && i.Done == "FAILED" && len(a.orders[i.order()]) > 0 {
			a.harm(ViolationLostEffect, "order %s was answered FAILED and charged", i.Order)
		}
	}
}

func (a *auditor) endOf(f *facts) {
	r, err := a.row(f)
	ran := len(f.charges) > 0 && !f.failing && !f.reversed
	switch {
	case err != nil && ran:
		a.harm(ViolationLostEffect, "%s was done at the processor, as %s, and is not here", f.id, f.charges[0])
	case err != nil:
	case (r.state == effect.Failed || r.state == effect.Void) && ran:
		a.harm(ViolationLostEffect, "%s is %s and was done at the processor, as %s", f.id, r.state, f.charges[0])
	case a.unprovable(f) && !a.w.operated:
		a.w.counts.Unprovable++
		if !a.alerted(f) {
			a.harm(ViolationStuck, "%s stays UNKNOWN and nobody was told", f.id)
		}
	case !r.state.Final():
		a.harm(ViolationStuck, "%s is still %s", f.id, r.state)
	case f.byOther && !a.blind && !a.kept(f, effect.EvidenceVerdict):
		a.harm(ViolationNoEvidence, "%s was settled as %s and nothing says from what", f.id, r.state)
	case a.silentReversal(f):
		a.harm(ViolationNoEvidence, "%s is SUCCEEDED, came back from the bank, and nothing says so", f.id)
	case r.state == effect.Succeeded:
		a.endSucceeded(f, r.amount)
	}
}

// toldBack is how much of a payment its buyer was told is on its way back, also where the bank has sent it
// back to us since.
func (a *auditor) toldBack(f *facts) (sum int64) {
	for _, r := range a.refunds {
		if r.of == f.id && r.pushes > 0 {
			sum += r.amount
		}
	}
	return sum
}

func (a *auditor) endSucceeded(f *facts, amount int64) {
	switch {
	case len(f.charges) == 0 || f.failing:
		a.harm(ViolationContradictory, "%s is SUCCEEDED and was never done at the processor", f.id)
	case f.credits == 0 && f.sent == 0:
		a.harm(ViolationLostEvent, "%s is SUCCEEDED and its event was never sent", f.id)
	case f.credits == 0:
		a.harm(ViolationLostEffect, "%s is SUCCEEDED and the merchant's account does not have it", f.id)
	case f.credited != amount:
		a.harm(ViolationWrongAmount, "%s of %d is %d in the merchant's account", f.id, amount, f.credited)
	case f.pushes == 0 && f.returned < amount && a.toldBack(f) < amount: // who has the money back is told of the refund only
		a.harm(ViolationMissingNotice, "%s is SUCCEEDED and nobody was told", f.id)
	default:
		intent, err := a.w.stores.Notify.Get(background, notify.Key{EventID: f.id + ":SUCCEEDED", Channel: "push"})
		if err == nil && intent != nil && intent.State == notify.Pending && !a.blind {
			a.harm(ViolationStuck, "the notification of %s is still PENDING", f.id)
		}
	}
}

// anyOpen reports that something is left to do, as far as single rows show it, so that
// the whole ledger need not be audited: on SQLite that was half of all the time.
func (a *auditor) anyOpen() bool {
	return !a.blind && (slices.ContainsFunc(a.payments, a.open) || slices.ContainsFunc(a.refunds, a.open))
}

// open reports that a row is not final and need not stay so.
func (a *auditor) open(f *facts) bool {
	if f.settledAs != "" {
		return false
	}
	r, err := a.row(f)
	return err == nil && !r.state.Final() && (a.w.operated || !a.unprovable(f) || !a.alerted(f))
}
