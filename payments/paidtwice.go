package payments

// Orders that a buyer pays twice, each time with a key of its own (case 24). The window is asked before the
// card is charged, so a second payment within OrderWindow is refused. It may forget, and lets everybody pass
// when it cannot be asked: then both payments stand, and flagDuplicate tells a person.

import (
	"context"
	"fmt"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/patterns/window"
)

// duplicateTransaction is the decline code of an order that is paid, or being paid, by another payment.
// Card processors use the same (docs.stripe.com/declines/codes).
const duplicateTransaction = "duplicate_transaction"

// paidBefore gives a payment a place in its order's window, or declines it. The payment that has the place
// is in the ledger, since it was recorded before it asked: what became of it decides whether it keeps it.
func (s *System) paidBefore(ctx context.Context, g effect.Guard) string {
	p, ok := g.Row.(Payment)
	if !ok || s.deps.Window == nil {
		return ""
	}
	orders := window.Window{DB: s.deps.Window, Clock: s.deps.Clock, Observe: s.sawWindow}
	place := window.Entry{Key: string(retryproof.Derive("order", string(p.Installation), p.Caller, p.MerchantID, p.OrderID)), Request: string(p.ID), Length: s.config.OrderWindow}
	for range 3 { // others may take a place that is given back
		others := orders.Enter(ctx, place)
		if others == nil {
			return ""
		}
		first, err := s.deps.Store.Ledger.Payment(ctx, retryproof.ID(others[0]), p.Caller)
		switch {
		case err != nil && retryproof.CodeOf(err) != retryproof.CodeNotFound:
			return ""
		case err == nil && first.State != effect.Failed && first.State != effect.Void && first.Refunded < first.Amount:
			return duplicateTransaction
		}
		orders.Leave(ctx, place.Key, others[0])
	}
	return ""
}

func (s *System) sawWindow(what string, _ error) {
	s.deps.Metrics.Add("retryproof_order_window_total", 1, "result", what)
}

// pageOfOrders is how many payments of one order are read at a time.
const pageOfOrders = 50

// flagDuplicate looks for another payment of the same order (case 24). Two keys are
// two payments, and two tabs can pay one order; both charges stand, and a person is
// told, once, so that one of them can be refunded. It runs for each settled payment
// after its settlement, so that of two the later look sees both. Each is compared with
// the order's first; the first, when it is settled last, with the second.
func (s *System) flagDuplicate(ctx context.Context, e succeededEvent) error {
	q := Query{Caller: e.Caller, MerchantID: e.MerchantID, OrderID: e.OrderID, Limit: pageOfOrders}
	isFirst := false
	for {
		page, err := s.deps.Store.Ledger.Payments(ctx, q)
		if err != nil {
			return err
		}
		for _, p := range page {
			switch {
			case p.State != effect.Succeeded:
			case isFirst:
				return s.flag(ctx, p.ID, e.PaymentID)
			case p.ID != e.PaymentID:
				return s.flag(ctx, e.PaymentID, p.ID)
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

// flag keeps that an order was paid before, with the payment, and before that tells a
// person: a crash in between tells them again.
func (s *System) flag(ctx context.Context, id, first retryproof.ID) error {
	now := s.deps.Clock.Now()
	note := resolve.ConflictNote("order "+string(first), "ledger", fmt.Sprintf("the order was paid before, by %s: refund one of them", first), now)
	if resolve.Told(ctx, s.deps.Store.Due, id, note.Name) {
		return nil
	}
	s.deps.Metrics.Add("retryproof_duplicate_orders_total", 1)
	s.deps.Log.Error("an order was paid twice under two keys: a person must look", "payment", id, "first", first)
	s.openCase(ctx, string(id), note.Seen)
	_, err := s.charges.engine.Transition(ctx, effect.TransitionParams{ID: id, To: effect.Succeeded, By: "ledger", Now: now, Note: note}) // no From: it moves nothing
	return err
}
