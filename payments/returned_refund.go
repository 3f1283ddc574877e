package payments

import (
	"context"
	"strings"

	"github.com/retryproof/retryproof/store"
)

// bookReturn books the reversal of the refund t if the bank had already returned it when its success
// was recorded. reply is then the processor's ID, replySeparator and the bank's reason. It does
// nothing if reply has no reason, or if the reversal is already booked.
func (s *System) bookReturn(ctx context.Context, tx *store.Tx, t Transfer, reply string) error {
	ref, reason, _ := strings.Cut(reply, replySeparator)
	if reason == "" {
		return nil
	}
	p := PaymentsTable.Get(tx, store.S(t.PaymentID))
	if p == nil {
		return ErrPaymentNotFound
	}

	// Movement.add derives the ID that a webhook about this reversal would get, so it is booked once.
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
