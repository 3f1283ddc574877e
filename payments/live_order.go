package payments

import (
	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// liveOrder links a merchant's order to its one live payment: one that may still succeed, or has
// succeeded and is not fully refunded. The row is written in the same transactions as that payment,
// so its primary key lets only one of two concurrent payments reach the processor.
//
// Only payments that the merchant creates have one. A buyer chooses the order ID and the amount, and
// could otherwise block the orders of others.
type liveOrder struct {
	merchant, order string
	payment         retryproof.ID
	// unrefunded counts only successful refunds, unlike Payment.Refunded: a pending one may fail.
	unrefunded int64
}

var liveOrders = store.NewTable("live_orders", func(o *liveOrder, c *store.Columns) {
	store.Text(c, "merchant_id", &o.merchant)
	store.Text(c, "order_id", &o.order)
	c.Key()
	c.ChangesRarely()
	store.Text(c, "payment_id", &o.payment)
	store.Int(c, "unrefunded", &o.unrefunded)
})

// holdOrder takes or releases the order of a payment that enters the given state. An empty state
// means that the payment is deleted.
func holdOrder(tx *store.Tx, t transfer, state retryproof.State) error {
	if !t.ByMerchant {
		return nil
	}

	key := []store.Value{store.S(t.MerchantID), store.S(t.OrderID)}
	switch state {
	case retryproof.StatePending:
		if live := liveOrders.GetFresh(tx, key...); live == nil || live.payment == t.PaymentID {
			liveOrders.Put(tx, &liveOrder{t.MerchantID, t.OrderID, t.PaymentID, t.Amount})
		} else if !t.rebuilt() { // a rebuilt payment has already been charged
			return orderTaken(live.payment)
		}

	case "", retryproof.StateFailed, retryproof.StateVoid:
		if live := liveOrders.Get(tx, key...); live != nil && live.payment == t.PaymentID {
			liveOrders.Delete(tx, key...)
		}
	}
	return nil
}

func orderTaken(by retryproof.ID) error {
	return &retryproof.Error{
		Outcome: retryproof.NotDone,
		Code:    retryproof.CodeStateChanged,
		Message: "the order already has the payment " + string(by),
		Hint:    "nothing was charged; the order can be paid again once that payment has failed or is fully refunded",
	}
}

// otherLivePayment returns the payment that holds the order of a successful payment, if that is a
// different one. Only a payment that was rebuilt from the processor's records can find one.
func otherLivePayment(tx *store.Tx, t transfer) retryproof.ID {
	switch live := liveOrders.Get(tx, store.S(t.MerchantID), store.S(t.OrderID)); {
	case live == nil:
		liveOrders.Put(tx, &liveOrder{t.MerchantID, t.OrderID, t.PaymentID, t.Amount})
	case live.payment != t.PaymentID:
		return live.payment
	}
	return ""
}

// refundOrder records a successful refund, and releases the order once nothing is left. A negative
// amount reverses a refund, which takes the order back unless it has been paid again.
func refundOrder(tx *store.Tx, merchant, order string, payment retryproof.ID, amount int64) {
	live := liveOrders.Get(tx, store.S(merchant), store.S(order))
	if live == nil {
		live = &liveOrder{merchant: merchant, order: order, payment: payment}
	}
	if live.payment != payment {
		return
	}

	if live.unrefunded -= amount; live.unrefunded > 0 {
		liveOrders.Put(tx, live)
	} else {
		liveOrders.Delete(tx, store.S(merchant), store.S(order))
	}
}
