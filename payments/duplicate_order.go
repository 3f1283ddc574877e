package payments

import (
	"context"
	"fmt"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/payments/internal/errs"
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
// payment has already reserved it. It releases that reservation instead if the other payment has
// failed, is fully refunded or is not in the database (a payment in flight always is). On an error
// it reports false.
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

		p, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(holders[0]))
		if err != nil {
			return false
		}
		if p != nil && p.State != retrytype.StateFailed && p.State != retrytype.StateVoid && p.Refunded < p.Amount {
			return true
		}
		orders.Leave(ctx, slot.Key, holders[0])
	}
	return false
}

// duplicateOf returns an earlier payment of t's order, or "" if there is none. It also returns "" if t
// was rebuilt from the processor's records after a database restore, because the earlier payment may
// have a refund that is yet to be rebuilt; [System.FlagIfDuplicate] checks t later.
func duplicateOf(tx *store.Tx, t Transfer) (retrytype.ID, error) {
	if t.rebuilt() || t.RefundID != "" {
		return "", nil
	}
	return otherLivePayment(tx, t)
}

// FlagIfDuplicate flags a successful payment for an operator to review if it was rebuilt after a
// database restore and its order was already paid. Call it once the lost refunds are rebuilt too.
func (s *System) FlagIfDuplicate(ctx context.Context, id retrytype.ID) error {
	stored, err := s.Charges.Runner.Get(ctx, id)
	if errs.IsNotFound(err) {
		return nil
	}
	if err != nil || !stored.Input.rebuilt() {
		return err
	}

	first, err := store.UpdateResult(ctx, store.Named(s.deps.DB, "payments.order"), s.deps.Clock.Now(),
		func(tx *store.Tx) (retrytype.ID, error) { return otherLivePayment(tx, stored.Input) })
	if err != nil {
		return err
	}
	return s.flagDuplicateOrder(ctx, eventBody{PaymentID: id, DuplicateOf: first})
}

// flagDuplicateOrder flags the event's payment for an operator to review if another payment had
// already paid the same order.
func (s *System) flagDuplicateOrder(ctx context.Context, e eventBody) error {
	if e.DuplicateOf == "" {
		return nil
	}

	detail := fmt.Sprintf("the order was already paid by %s; refund one of the two payments", e.DuplicateOf)
	isNew, err := s.client.RecordConflict(ctx, e.PaymentID, "ledger", detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_duplicate_orders_total", 1)
	}
	return err
}
