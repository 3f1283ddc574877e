package payments

import (
	"cmp"
	"context"
	"strings"

	"github.com/retryproof/retryproof/store"
)

// returnSeparator joins the ID of a returned refund and the reason in an operation's reply. An
// escaped ID cannot contain it.
const returnSeparator = "\x00"

// success returns the reply for a successful record: the processor's ID, and whether a refund was
// returned. The commit then books both, so the refund never appears to have reached the buyer.
func (r Record) success() string {
	if !r.returned {
		return r.Ref
	}
	return r.Ref + returnSeparator + cmp.Or(r.Code, "unknown")
}

// referenceOf returns the processor's ID in an operation's reply.
func referenceOf(reply string) string {
	ref, _, _ := strings.Cut(reply, returnSeparator)
	return ref
}

// bookReturn books the reversal of the refund t, if reply reports one.
func (s *System) bookReturn(ctx context.Context, tx *store.Tx, t Transfer, reply string) error {
	ref, reason, returned := strings.Cut(reply, returnSeparator)
	if !returned {
		return nil
	}
	p := PaymentsTable.Get(tx, store.S(t.PaymentID))
	if p == nil {
		return ErrPaymentNotFound
	}

	var m Movement
	m.add(EventRefundReversed, ref, "", t.Amount, t.Currency, reason)
	a := m.Adjustments[0]
	if AdjustmentsTable.Get(tx, store.S(p.ID), store.S(a.ID)) != nil {
		return nil
	}
	a.PaymentID, a.RefundID = p.ID, t.RefundID
	a.Source = "lookup"
	a.CreatedAt = s.deps.Clock.Now()
	return s.applyAdjustment(ctx, tx, p, a)
}
