package payments

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/psp"
)

// A payment and a refund are settled, asked about, reconciled and replayed by the same code. It sees
// our row as a transfer, and what the processor holds of it as a record.

// transfer is a payment or a refund.
type transfer struct {
	id, paymentID retryproof.ID
	ledger        retryproof.InstallationID
	// ref is the processor's name of it, once known.
	ref                  string
	state                effect.State
	amount               int64
	currency, trace      string
	createdAt, updatedAt time.Time
	// payment is itself, or the one that it gives back; a refund has it after withPayment.
	payment *Payment
}

func (p Payment) transfer() transfer {
	return transfer{id: p.ID, paymentID: p.ID, ledger: p.Installation, ref: p.ChargeID, state: p.State, amount: p.Amount, currency: p.Currency,
		trace: p.Trace, createdAt: p.CreatedAt, updatedAt: p.UpdatedAt, payment: &p}
}

func (r Refund) transfer() transfer {
	return transfer{id: r.ID, paymentID: r.PaymentID, ledger: r.Installation, ref: r.RefundID, state: r.State, amount: r.Amount, currency: r.Currency,
		trace: r.Trace, createdAt: r.CreatedAt, updatedAt: r.UpdatedAt}
}

// key is our name of it at the processor.
func (t transfer) key() string { return t.ledger.Name(string(t.id)) }

// transferIn is what a guard is about.
func transferIn(g effect.Guard) transfer {
	if row, ok := g.Row.(interface{ transfer() transfer }); ok {
		return row.transfer()
	}
	return transfer{id: g.ID}
}

// refIn is the processor's name of what a guard is about.
func refIn(g effect.Guard) string { return transferIn(g).ref }

// withPayment reads the payment of a refund.
func (s *System) withPayment(ctx context.Context, t transfer) (transfer, error) {
	switch {
	case t.payment != nil:
		return t, nil
	case t.paymentID == "":
		return t, fmt.Errorf("payments: guard %s has no payment", t.id)
	}
	p, err := s.deps.Store.Ledger.Payment(ctx, t.paymentID, AnyCaller)
	t.payment = &p
	return t, err
}

// readTransfer reads a payment, or a refund of it when one is named; CodeNotFound when there is none.
func (s *System) readTransfer(ctx context.Context, paymentID, refundID retryproof.ID) (*movement, transfer, error) {
	p, err := s.deps.Store.Ledger.Payment(ctx, paymentID, AnyCaller)
	if err != nil || refundID == "" {
		return &s.charges, p.transfer(), err
	}
	r, err := s.refundByID(ctx, p.ID, refundID)
	t := r.transfer()
	t.payment = &p
	return &s.refunds, t, err
}

// record is a charge or a refund that the processor holds.
type record struct {
	// key and ref are as in transfer.
	key, ref string
	state    effect.State
	// code says why it failed.
	code      string
	amount    int64
	currency  string
	createdAt time.Time
}

func chargeRecord(c psp.Charge) record {
	return record{c.Reference, c.ID, stateOf(c.State), c.DeclineCode, c.Amount, c.Currency, c.Created}
}

func refundRecord(r psp.Refund) record {
	return record{r.Reference, r.ID, stateOf(r.State), r.FailureCode, r.Amount, r.Currency, r.Created}
}

func stateOf(s psp.State) effect.State {
	switch s {
	case psp.Succeeded:
		return effect.Succeeded
	case psp.Declined, psp.Failed:
		return effect.Failed
	}
	return effect.Unknown
}

// finding turns what the processor holds into what it means for a transfer. It
// is the only place that decides what evidence is, for the first attempt, the
// resolver and the webhook alike.
func (m *movement) finding(t transfer, r record) resolve.Finding {
	if r.key != t.key() {
		return resolve.Finding{Ref: r.ref, State: effect.Unknown, Differs: fmt.Sprintf("it is about %q, not about this %s", r.key, m.what)}
	}
	f := resolve.Finding{Ref: r.ref, State: r.state, Finish: m.finish(t, r.state, r.ref, r.code)}
	if r.amount != t.amount || r.currency != t.currency {
		show := m.s.deps.Currencies.Format
		f.Differs = fmt.Sprintf("it is %s, the %s is %s", show(r.amount, r.currency), m.what, show(t.amount, t.currency))
	}
	return f
}

// finish is what settles a transfer, without the answer: only the attempt gives one. code says why one failed.
func (m *movement) finish(t transfer, state effect.State, ref, code string) effect.Finish {
	f := effect.Finish{State: state}
	switch state {
	case effect.Failed:
		f.Row = m.outcome(ref, code)
	case effect.Succeeded:
		f.Row = m.outcome(ref, "")
		f.Postings = entry(string(t.id), m.from, m.to, t.amount, t.currency)
		f.Events = []retryproof.Event{m.announce(t)}
	}
	return f
}

// entry moves an amount from one account to another.
func entry(ref, from, to string, amount int64, currency string) []ledger.Posting {
	return []ledger.Posting{
		{Account: from, Currency: currency, Amount: -amount, Ref: ref},
		{Account: to, Currency: currency, Amount: amount, Ref: ref},
	}
}

// succeededEvent is the body of the event that announces a payment, or a refund of it.
type succeededEvent struct {
	RefundID   retryproof.ID `json:"refund_id,omitempty"`
	PaymentID  retryproof.ID `json:"payment_id"`
	Caller     string        `json:"caller"`
	OrderID    string        `json:"order_id"`
	MerchantID string        `json:"merchant_id"`
	Amount     int64         `json:"amount"`
	Currency   string        `json:"currency"`
	// At is when it succeeded: its day in the merchant's totals, however late it is credited.
	At time.Time `json:"at"`
}

// announce makes the event of a transfer that succeeds now.
func (m *movement) announce(t transfer) retryproof.Event {
	p, now := t.payment, m.s.deps.Clock.Now()
	body := succeededEvent{PaymentID: p.ID, Caller: p.Caller, OrderID: p.OrderID, MerchantID: p.MerchantID, Amount: t.amount, Currency: t.currency, At: now}
	if m.event == EventRefunded {
		body.RefundID = t.id
	}
	return retryproof.Event{ID: t.id.Sub("SUCCEEDED"), Type: m.event, Group: p.MerchantID, Body: jsonOf(body), At: now, Trace: t.trace}
}
