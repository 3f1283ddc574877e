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

// settleReplaced runs before the lost refund t is rebuilt. In the lost commits, the caller may have
// ended another refund of the payment and sent t in its place. That refund now looks unfinished, so
// settleReplaced examines each unfinished refund that never reached the processor.
//
// If the unfinished refund and t together exceed the refundable amount, the unfinished one must have
// ended, because t would otherwise have been rejected. It is marked as failed, which releases its
// amount. If both fit, there is no way to tell whether it had ended. It then gets a conflict, which
// keeps an operator from sending it to the processor.
func (s *Service) settleReplaced(ctx context.Context, t payments.Transfer, source string) error {
	open, left, err := s.openRefundsBeside(ctx, t)
	if err != nil {
		return err
	}

	for _, refund := range open {
		var sent []psp.Refund
		err := s.retryRead(ctx, readRetries, func(ctx context.Context) (err error) {
			sent, err = s.deps.PSP.FindRefunds(ctx, s.system.Reference(refund.ID), t.ChargeID)
			return err
		})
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

// openRefundsBeside returns the other unfinished refunds of t's payment, and the amount that is left
// for them to refund. That is the payment's amount, less t, the successful refunds and any refunds made
// outside this service, plus reversed refunds.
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
		return nil, 0, nil // t is already rebuilt, so the others were examined then
	}
	adjustments, err := s.system.Reader().Adjustments(ctx, p.ID)
	if err != nil {
		return nil, 0, err
	}

	left = p.Amount - t.Amount
	for _, a := range adjustments {
		if !a.IsDispute() {
			left += a.Amount // negative for a refund made outside this service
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
