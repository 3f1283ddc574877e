package repair

import (
	"context"
	"fmt"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// settleReplaced runs before the refund t is rebuilt. It looks at the payment's open refunds that never
// reached the processor, because t may have replaced one whose end was lost.
//
// One that does not fit beside t must have ended, or t would have been rejected. It fails now, which
// releases its amount. One that does fit opens a conflict, since a replacement can have any amount.
// The conflict is on that refund, which keeps an operator from sending it.
func (s *Service) settleReplaced(ctx context.Context, t payments.Transfer, source string) error {
	open, left, err := s.openRefundsBeside(ctx, t)
	if err != nil {
		return err
	}

	for _, refund := range open {
		callCtx, cancel := s.deps.Clock.WithTimeout(ctx, payments.RecoveryTimeout)
		sent, err := s.deps.PSP.FindRefunds(callCtx, s.system.Reference(refund.ID), t.ChargeID)
		cancel()
		if err != nil {
			return notChecked(err)
		}

		switch {
		case len(sent) > 0: // recovery learns its outcome
		case refund.Amount > left:
			failure := &retryproof.Failure{Code: psp.Requested.DeclineCode()}
			_, err = s.refunds.Runner.Report(ctx, refund.ID,
				retryproof.Report[string]{Source: source, Err: failure})
		default:
			err = s.recordConflict(ctx, refund.ID, source, fmt.Sprintf("refund %s may have been voided and "+
				"replaced by %s in commits that the database has lost; check with the caller before refunding again",
				refund.ID, t.RefundID))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// openRefundsBeside returns the other unfinished refunds of t's payment, and the amount that t and the
// finished ones leave for them.
func (s *Service) openRefundsBeside(
	ctx context.Context,
	t payments.Transfer,
) (open []payments.Refund, left int64, _ error) {
	p, err := payments.PaymentsTable.Find(ctx, s.deps.DB, store.S(t.PaymentID))
	if p == nil {
		return nil, 0, err
	}
	refunds, err := s.system.Reader().Refunds(ctx, p.ID)
	if err != nil {
		return nil, 0, err
	}
	if slices.ContainsFunc(refunds, func(r payments.Refund) bool { return r.ID == t.RefundID }) {
		return nil, 0, nil // another pass has dealt with them
	}
	adjustments, err := s.system.Reader().Adjustments(ctx, p.ID)
	if err != nil {
		return nil, 0, err
	}

	left = p.Amount - t.Amount
	for _, a := range adjustments {
		if !a.IsDispute() {
			left += a.Amount
		}
	}
	for _, r := range refunds {
		if r.State == retrytype.StateSucceeded {
			left -= r.Amount
		} else if !r.State.Final() {
			open = append(open, r)
		}
	}
	return open, left, nil
}
