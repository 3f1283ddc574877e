package payments

import (
	"cmp"
	"context"
	"slices"

	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Which payment of an order to refund changes with every refund and dispute, so it is never stored. It
// is derived from the order's payments whenever it is shown, and [Standing.Snapshot] lets the refund's
// transaction check that they are still the same.

// Standing is a payment in the context of its order.
type Standing struct {
	History

	// Order lists the payments that have paid the order at the same time as this one, including this
	// one, oldest first. It is empty unless there are several.
	Order []History

	// Keep is the payment of Order that should remain once the others are refunded. It is empty if none
	// has an amount left, or if Undecided. Payments that an operator has kept do not count.
	Keep retrytype.ID

	// Undecided reports that only the merchant knows what the order should keep. The payments with an
	// amount left differ in amount or currency, or each of them is partly refunded.
	Undecided bool

	others []History // the order's other holders that have an amount left
}

// IsDuplicate reports whether the order was paid several times, and this is not a payment to keep.
func (s Standing) IsDuplicate() bool { return len(s.Order) > 0 && s.Keep != s.ID && !s.Kept }

// RefundDue returns the amount to refund because the payment is a duplicate. It is 0 if the processor is
// known to reject that refund. Refunding it never touches the payment to keep.
func (s Standing) RefundDue() int64 {
	if !s.IsDuplicate() || s.Keep == "" || s.RefundObstacle() != psp.NoObstacle {
		return 0
	}
	return s.Refundable()
}

// Standings finds the standing of the payments in a list. It reads the history of each payment once, so
// use a new one for each list. It is not safe for concurrent use.
type Standings struct {
	reader Reader
	read   map[retrytype.ID]History
}

// Standings returns an empty [Standings].
func (r Reader) Standings() Standings { return Standings{r, map[retrytype.ID]History{}} }

// Of returns the standing of p.
func (s Standings) Of(ctx context.Context, p Payment) (Standing, error) {
	own, err := s.history(ctx, p)
	if err != nil {
		return Standing{}, err
	}
	standing := Standing{History: own}
	if own.State != retrytype.StateSucceeded {
		return standing, nil
	}

	live, err := s.livePayments(ctx, p)
	if err != nil {
		return Standing{}, err
	}
	for _, h := range live {
		if h.ID == p.ID {
			standing.Kept = h.Kept
		} else {
			standing.others = append(standing.others, h)
		}
	}

	order, err := s.paidTogether(ctx, standing.History, live)
	if err != nil {
		return Standing{}, err
	}
	if len(order) < 2 {
		return standing, nil
	}
	standing.Order = order

	// A payment that an operator has kept may have been repaid in another way, so it covers no other.
	live = slices.DeleteFunc(live, func(h History) bool { return h.Kept })
	if len(live) == 0 {
		if own.Refundable() > 0 && !standing.Kept { // the order's row has dropped this payment; see maxHolders
			standing.Keep = own.ID
		}
		return standing, nil
	}

	best := slices.MinFunc(live, keepFirst) // among equals, the first to succeed
	standing.Undecided = slices.ContainsFunc(order, func(h History) bool {
		if h.ID == best.ID || h.Kept || h.Refundable() == 0 {
			return false
		}
		bothPartlyRefunded := best.Refunded > 0 && h.Refunded > 0
		return bothPartlyRefunded || h.Amount != best.Amount || h.Currency != best.Currency
	})
	if !standing.Undecided {
		standing.Keep = best.ID
	}
	return standing, nil
}

// keepFirst sorts an order's payments so that the best one to keep comes first.
func keepFirst(a, b History) int {
	last := func(condition bool) int {
		if condition {
			return 1
		}
		return 0
	}

	// The merchant may lose a disputed payment, and the processor may know of refunds that are not
	// recorded yet.
	inDoubt := func(h History) bool {
		return h.RefundObstacle() == psp.ChargeDisputed || h.RefundObstacle() == psp.AlreadyRefunded
	}
	return cmp.Or(
		cmp.Compare(last(inDoubt(a)), last(inDoubt(b))),
		cmp.Compare(a.Refunded, b.Refunded),
		// Keeping a payment that cannot be refunded leaves those that can.
		cmp.Compare(last(a.RefundObstacle() != psp.NotRefundable), last(b.RefundObstacle() != psp.NotRefundable)),
	)
}

func (s Standings) history(ctx context.Context, p Payment) (History, error) {
	if h, ok := s.read[p.ID]; ok {
		return h, nil
	}
	h, err := s.reader.history(ctx, p)
	if err != nil {
		return History{}, err
	}
	s.read[p.ID] = h
	return h, nil
}

// livePayments returns the holders of p's order that have an amount left, in the order of their success.
// It reads by primary key, because an index may lag.
func (s Standings) livePayments(ctx context.Context, p Payment) ([]History, error) {
	row, err := liveOrders.Find(ctx, s.reader.db, store.S(p.orderKey()))
	if err != nil {
		return nil, err
	}
	holders, err := holdersOf(row)
	if err != nil {
		return nil, err
	}

	var live []History
	for _, holder := range holders {
		h, ok := s.read[holder.Payment]
		if !ok {
			found, err := PaymentsTable.Find(ctx, s.reader.db, store.S(holder.Payment))
			if err != nil {
				return nil, err
			}
			if found == nil {
				continue
			}
			if h, err = s.history(ctx, *found); err != nil {
				return nil, err
			}
		}
		if h.Refundable() > 0 {
			h.Kept = holder.Kept
			live = append(live, h)
		}
	}
	return live, nil
}

// maxOrderPayments is how many of an order's payments are searched for those that no longer pay it.
const maxOrderPayments = 50

// paidTogether returns own and the payments that have paid its order at the same time, oldest first. An
// order that was refunded and then paid again has never been paid twice.
func (s Standings) paidTogether(ctx context.Context, own History, live []History) ([]History, error) {
	rows, err := PaymentsTable.Rows(ctx, s.reader.db, store.List{
		Index:  "orders",
		Prefix: []store.Value{store.S(own.OrderID), store.S(own.MerchantID), store.S(own.Caller)},
		Limit:  maxOrderPayments,
	})
	if err != nil {
		return nil, err
	}

	candidates := slices.Clone(live)
	for _, row := range rows {
		if row.State != retrytype.StateSucceeded {
			continue
		}
		h, err := s.history(ctx, *row)
		if err != nil {
			return nil, err
		}
		candidates = append(candidates, h)
	}

	order := []History{own}
	for _, h := range candidates {
		listed := slices.ContainsFunc(order, func(other History) bool { return other.ID == h.ID })
		if !listed && h.paidAt(own.CreatedAt) && own.paidAt(h.CreatedAt) {
			order = append(order, h)
		}
	}
	slices.SortFunc(order, func(a, b History) int {
		return cmp.Or(a.CreatedAt.Compare(b.CreatedAt), cmp.Compare(a.ID, b.ID))
	})
	return order, nil
}

// SharingOrders returns the IDs of those payments in list whose order has another payment that is
// unfinished or not fully refunded. It costs one read for each 100 payments, so a scan can use it to
// avoid finding the standing of each.
func (r Reader) SharingOrders(ctx context.Context, list []Payment) (map[retrytype.ID]bool, error) {
	sharing := map[retrytype.ID]bool{}
	for batch := range slices.Chunk(list, 100) { // DynamoDB's limit for one snapshot
		// A read must not name a row twice.
		orders := conv.Each(batch, Payment.orderKey)
		distinct := slices.Compact(slices.Sorted(slices.Values(orders)))
		keys := conv.Each(distinct, func(order retrytype.ID) store.Key { return liveOrders.At(store.S(order)) })
		rows, err := r.db.Read(ctx, keys...)
		if err != nil {
			return nil, err
		}

		for i, p := range batch {
			row := rows[slices.Index(distinct, orders[i])]
			if row == nil {
				continue
			}
			holders, err := holdersOf(liveOrders.Decode(r.db.ID(), row))
			if err != nil {
				return nil, err
			}
			sharing[p.ID] = slices.ContainsFunc(holders, func(h orderHolder) bool { return h.Payment != p.ID })
		}
	}
	return sharing, nil
}
