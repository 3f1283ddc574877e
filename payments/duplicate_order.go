package payments

import (
	"context"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// An order can be paid twice despite [liveOrder], as when the database loses the first payment or the
// bank returns its refund. The money has moved by then, so the second payment becomes a conflict.

const duplicateOrderDetail = "order paid more than once: "

// IsDuplicateOrder reports whether the detail of a conflict is about an order that was paid twice.
func IsDuplicateOrder(detail string) bool { return strings.HasPrefix(detail, duplicateOrderDetail) }

// Keep records that the duplicate p needs no refund, because the buyer meant to pay again or has been
// repaid in another way. It moves no money, and p can still be refunded. shown is the [Standing.Snapshot]
// on which the operator has decided. Keep returns CodeStateChanged if the order has changed since, or if p
// is not a duplicate with an amount left. It is safe to repeat.
func (s *System) Keep(ctx context.Context, p Payment, shown string) error {
	standing, err := s.reader.Standings().Of(ctx, p)
	if err != nil {
		return err
	}
	if !standing.Kept && (!standing.IsDuplicate() || standing.Refundable() == 0) {
		return errNotDuplicate
	}

	// The mark is in the order's row, which every confirmed refund of the order reads in its transaction.
	t := p.refundOf("", 0)
	t.Shown = shown
	return s.client.Transact(ctx, func(_ context.Context, tx *store.Tx) error {
		holders, err := holdersOf(liveOrders.Get(tx, store.S(t.orderKey())))
		if err != nil {
			return err
		}
		i := holders.index(p.ID)
		if i < 0 {
			return errNotDuplicate
		}
		if holders[i].Kept {
			return nil
		}

		changes, err := s.changesSince(tx, t)
		if err != nil {
			return err
		}
		if len(changes) > 0 {
			return orderChanged(changes)
		}
		holders[i].Kept = true
		putHolders(tx, t, holders)
		return nil
	})
}

var errNotDuplicate = retrytype.Reject(retrytype.CodeStateChanged, "no refund is due on this payment", nil)

// isUnpaid reports whether the payment has ended without a charge.
func (p Payment) isUnpaid() bool {
	return p.State == retrytype.StateFailed || p.State == retrytype.StateVoid
}

// flagDuplicateOrder flags the payment id for an operator to review, because its order was already paid
// by another payment, whose ID is first. It does nothing if first is empty. It also does nothing if
// either payment has ended without a charge.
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

	// The detail is stored, so it has only facts. What to refund follows from the payment's [Standing].
	detail := duplicateOrderDetail + "it was first paid by " + string(first)
	if duplicate != nil {
		amount := s.deps.Currencies.Format(duplicate.Amount, duplicate.Currency)
		detail = duplicateOrderDetail + fmt.Sprintf("this payment of %s for order %q followed %s",
			amount, conv.Printable(duplicate.OrderID), first)
	}
	isNew, err := admin.New(s.client).RecordConflict(ctx, id, "ledger", detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_duplicate_orders_total", 1)
	}
	return err
}
