package payments

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// History is a payment with its refunds and adjustments, each oldest first.
type History struct {
	Payment
	Refunds     []Refund
	Adjustments []Adjustment

	// Kept reports that an operator has decided not to refund this duplicate; see [System.Keep].
	Kept bool
}

func (r Reader) history(ctx context.Context, p Payment) (History, error) {
	if !p.State.Final() {
		return History{Payment: p}, nil
	}
	refunds, err := r.Refunds(ctx, p.ID)
	if err != nil {
		return History{}, err
	}
	adjustments, err := r.Adjustments(ctx, p.ID)
	return History{Payment: p, Refunds: refunds, Adjustments: adjustments}, err
}

// RefundPending returns the part of Refunded that belongs to refunds without an outcome.
func (h History) RefundPending() int64 {
	var pending int64
	for _, r := range h.Refunds {
		if !r.State.Final() {
			pending += r.Amount
		}
	}

	// The refunds are read after the payment, so they may include one that it does not count yet.
	return min(pending, max(0, h.Refunded))
}

// RefundCompleted returns the amount that has gone back to the buyer in refunds.
func (h History) RefundCompleted() int64 { return h.Refunded - h.RefundPending() }

// Failed reports whether the refund has ended without the buyer receiving the money.
func (r Refund) Failed() bool { return r.State.Final() && r.Reserved() == 0 }

// FailedRefund returns the refund that failed last, or nil if none has failed. It also returns nil if
// the failure no longer describes the payment, because money has moved since.
func (h History) FailedRefund() *Refund {
	var last *Refund
	for i, r := range h.Refunds {
		if r.Failed() && (last == nil || !r.UpdatedAt.Before(last.UpdatedAt)) {
			last = &h.Refunds[i]
		}
	}
	if last == nil || h.Refundable() == 0 {
		return nil
	}

	replaces := func(r Refund) bool { return !r.Failed() && r.CreatedAt.After(last.UpdatedAt) }
	follows := func(a Adjustment) bool { return a.RefundID == "" && a.CreatedAt.After(last.UpdatedAt) }
	if slices.ContainsFunc(h.Refunds, replaces) || slices.ContainsFunc(h.Adjustments, follows) {
		return nil
	}
	return last
}

// RefundObstacle returns what is known to keep the processor from refunding the payment.
func (h History) RefundObstacle() psp.Obstacle {
	if h.Disputed > 0 {
		return psp.ChargeDisputed
	}
	if failed := h.FailedRefund(); failed != nil {
		return psp.ObstacleOf(failed.FailureCode)
	}
	return psp.NoObstacle
}

// paidAt reports whether the payment had not been refunded in full at the time t.
func (h History) paidAt(t time.Time) bool {
	if h.State != retrytype.StateSucceeded {
		return false
	}
	if h.RefundCompleted() < h.Amount {
		return true
	}

	laterRefund := func(r Refund) bool { return !r.Failed() && r.CreatedAt.After(t) }
	laterAdjustment := func(a Adjustment) bool { return a.Type == EventRefundedExternally && a.CreatedAt.After(t) }
	return slices.ContainsFunc(h.Refunds, laterRefund) || slices.ContainsFunc(h.Adjustments, laterAdjustment)
}
