package sim

import (
	"fmt"
	"time"
)

// Refunding selects the refunds that a buyer requests for a payment. The zero value is none.
type Refunding int

// The refund behaviors that a simulated buyer can have.
const (
	// RefundAll makes a buyer request a full refund.
	RefundAll Refunding = iota + 1
	// RefundPart makes a buyer request one partial refund.
	RefundPart
	// RefundParts makes a buyer request two partial refunds in sequence.
	RefundParts
	// RefundTooMuch makes a buyer request two concurrent partial refunds whose sum exceeds the
	// payment.
	RefundTooMuch
)

// refundRequests returns the refund requests for a payment.
func (b *Buyer) refundRequests(i *Intent) []Message {
	part := func(n int, amount int64) Message {
		return Message{
			Path: "/payments/" + i.PaymentID + "/refunds",
			Key:  fmt.Sprintf("%s-refund-%d", i.Key, n),
			Body: fmt.Appendf(nil, `{"amount":%d}`, amount),
		}
	}

	amount := i.Amount
	switch b.Refunds {
	case RefundAll:
		return []Message{part(0, amount)}
	case RefundPart:
		return []Message{part(0, amount/3)}
	case RefundParts:
		return []Message{part(0, amount/4), part(1, amount/4)}
	case RefundTooMuch:
		return []Message{part(0, amount*2/3), part(1, amount*2/3)}
	}
	return nil
}

// refund sends the buyer's refund requests if the payment succeeded.
func (b *Buyer) refund(i *Intent) {
	if b.Refunds == 0 || i.Done != "SUCCEEDED" || i.PaymentID == "" {
		return
	}
	for n, x := range b.refundRequests(i) {
		// Send the first refund from another task, so that it races with the second.
		if b.Refunds == RefundTooMuch && n == 0 {
			var other future
			b.w.Go(b.p, 0, func() {
				b.requestRefund(i, x)
				other.resolve()
			})
			defer other.await(background, b.p, time.Hour)
			continue
		}
		b.requestRefund(i, x)
	}
}

// requestRefund retries one refund until it has a final response or runs out of attempts.
func (b *Buyer) requestRefund(i *Intent, x Message) {
	x.Label, x.Token = i.Name+" refund", b.Name
	for try := range b.MaxAttempts {
		b.backOff(try)
		r, ok := b.send(x)
		switch {
		case !ok:
		case r.Status == 422:
			b.w.counts.RefundsRejected++
			return
		case r.Status == 201 || r.Status == 402, b.TrustsNotDone && reportsNotDone(r):
			return
		}
	}
}
