package payments

import (
	"context"
	"fmt"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/store"
)

// A buyer can pay one order twice with different keys, for example from two browser tabs. The order
// window declines the second payment before the charge. The window fails open and may lose data, so
// flagDuplicateOrder also records a conflict if both payments succeed.

// duplicateTransaction is the decline code for an order that another payment has paid or is paying.
// Processors use the same code (docs.stripe.com/declines/codes).
const duplicateTransaction = "duplicate_transaction"

// checkOrderWindow returns a Failure if another payment holds the order's slot in the window.
func (s *System) checkOrderWindow(ctx context.Context, t transfer) error {
	if s.deps.Window == nil {
		return nil
	}
	if s.orderIsTaken(ctx, t) {
		return &retryproof.Failure{Code: duplicateTransaction}
	}
	return context.Cause(ctx) // do not start the charge if the check used up the lease
}

// orderIsTaken tries to take the order's slot. The holder's payment row decides whether it keeps the
// slot; that row was committed before the holder entered the window.
func (s *System) orderIsTaken(ctx context.Context, t transfer) bool {
	orders := window.Window{DB: s.deps.Window, Clock: s.deps.Clock, Observe: s.observeWindow}
	slot := window.Entry{
		Key:     string(retryproof.Derive("order", string(s.deps.DB.ID()), t.Buyer, t.MerchantID, t.OrderID)),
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
		if p != nil && p.State != retryproof.StateFailed && p.State != retryproof.StateVoid && p.Refunded < p.Amount {
			return true
		}
		orders.Leave(ctx, slot.Key, holders[0])
	}
	return false
}

// pageOfOrders is the page size for listing the payments of one order.
const pageOfOrders = 50

// flagDuplicateOrder records a conflict if the event's order has another successful payment. It runs
// after each payment's commit, so the later of two checks sees both. A payment is compared with the
// order's first success; the first is compared with the second, in case it committed last.
func (s *System) flagDuplicateOrder(ctx context.Context, e succeededEvent) error {
	if e.RefundID != "" {
		return nil
	}

	q := Query{Caller: e.Caller, MerchantID: e.MerchantID, OrderID: e.OrderID, Limit: pageOfOrders}
	isFirst := false
	for {
		page, err := s.reader.paymentRows(ctx, q)
		if err != nil {
			return err
		}

		for _, p := range page {
			switch {
			case p.State != retryproof.StateSucceeded:
			case isFirst:
				return s.recordDuplicateOrder(ctx, p.ID, e.PaymentID)
			case p.ID != e.PaymentID:
				return s.recordDuplicateOrder(ctx, e.PaymentID, p.ID)
			default:
				isFirst = true
			}
		}

		if len(page) < pageOfOrders {
			return nil
		}
		q.After = page[len(page)-1]
	}
}

func (s *System) recordDuplicateOrder(ctx context.Context, id, first retryproof.ID) error {
	detail := fmt.Sprintf("the order was already paid by %s; refund one of the two payments", first)
	isNew, err := s.client.RecordConflict(ctx, id, "ledger", detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_duplicate_orders_total", 1)
	}
	return err
}
