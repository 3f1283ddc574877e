package payments

import (
	"context"
	"fmt"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A buyer can pay one order twice with different keys, for example from two browser tabs. The order
// window declines the second payment before the charge. The window fails open and may lose data, so
// flagDuplicateOrder also records a conflict if both payments succeed.

// duplicateTransaction is the decline code for an order that another payment has paid or is paying.
// Processors use the same code (docs.stripe.com/declines/codes).
const duplicateTransaction = "duplicate_transaction"

// checkOrderWindow declines a buyer's payment, with a *retryproof.Failure, if another payment has
// paid or is paying the same order within Config.OrderWindow.
func (s *System) checkOrderWindow(ctx context.Context, t Transfer) error {
	if s.deps.Window == nil || t.ByMerchant {
		return nil
	}
	if s.orderIsTaken(ctx, t) {
		return &retryproof.Failure{Code: duplicateTransaction}
	}
	return context.Cause(ctx) // do not start the charge if the check used up the lease
}

// orderIsTaken tries to reserve the order of payment t in Deps.Window, and reports whether another
// payment has already reserved it. A reservation does not count if its payment has failed, is fully
// refunded or is not in the database (a payment in flight always has a row). orderIsTaken releases such
// a reservation and tries again. On an error it reports false, so the payment goes ahead.
func (s *System) orderIsTaken(ctx context.Context, t Transfer) bool {
	orders := window.Window{DB: s.deps.Window, Clock: s.deps.Clock, Observe: s.observeWindow}
	slot := window.Entry{
		Key:     string(retrytype.Derive("order", string(s.deps.DB.ID()), t.Buyer, t.MerchantID, t.OrderID)),
		Request: string(t.PaymentID),
		Length:  s.config.OrderWindow,
	}

	for range 3 { // another payment may take the slot as soon as it is freed
		holders := orders.Enter(ctx, slot)
		if holders == nil {
			return false
		}

		// The window admits one payment per order, so there is exactly one holder.
		p, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(holders[0]))
		if err != nil {
			return false
		}
		if p != nil && p.isLive() {
			return true
		}
		orders.Leave(ctx, slot.Key, holders[0])
	}
	return false
}

// isLive reports whether the payment has succeeded or still may, and is not fully refunded.
func (p Payment) isLive() bool { return !p.isUnpaid() && p.Refunded < p.Amount }

// isUnpaid reports whether the payment has ended without a charge.
func (p Payment) isUnpaid() bool {
	return p.State == retrytype.StateFailed || p.State == retrytype.StateVoid
}

// flagDuplicateOrder flags the payment id for an operator to review, because its order was already paid
// by another payment, whose ID is first. It does nothing if first is empty. It also does nothing if
// either payment has ended without a charge, because the operator would then refund the order's only
// charge.
func (s *System) flagDuplicateOrder(ctx context.Context, id, first retrytype.ID) error {
	if first == "" {
		return nil
	}
	earlier, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(first))
	if err != nil {
		return err
	}
	if earlier != nil && earlier.isUnpaid() {
		return nil
	}
	duplicate, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(id))
	if err != nil {
		return err
	}
	if duplicate != nil && duplicate.isUnpaid() {
		return nil
	}

	// Each duplicate names itself. Given a choice, an operator could pick the first payment for all of
	// an order's conflicts, and refund only one of several duplicates.
	detail := fmt.Sprintf("refund this payment, %s, because its order was already paid by %s", id, first)
	if duplicate != nil {
		amount := s.deps.Currencies.Format(duplicate.Amount, duplicate.Currency)
		detail = fmt.Sprintf("refund this payment, %s (%s), because order %q was already paid by %s",
			id, amount, conv.Printable(duplicate.OrderID), first)
	}
	isNew, err := admin.New(s.client).RecordConflict(ctx, id, "ledger", detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_duplicate_orders_total", 1)
	}
	return err
}
