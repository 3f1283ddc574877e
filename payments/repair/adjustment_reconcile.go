package repair

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/store"
)

// AdjustmentReport is the part of a [Reconciliation] that covers money that moved without a request
// from this service, such as disputes; see [payments.Adjustment]. It includes the disputes and refunds
// created in the reconciled period, in their current state.
type AdjustmentReport struct {
	// Matched counts the adjustments, such as disputes, that were already in the database, and Booked
	// those that this reconciliation added.
	Matched int `json:"matched"`
	Booked  int `json:"booked"`
	// Missing counts the adjustments, such as disputes, that the processor reports and the database
	// still lacks, or has with another amount. Differences lists the first 1,000 of them.
	Missing     int                   `json:"missing"`
	Differences []payments.Adjustment `json:"differences,omitempty"`
}

const maxAdjustmentDifferences = 1000

// adjustmentRun holds the state of one comparison of the processor's disputes and refunds with the
// [payments.Adjustment] rows that record them in the database.
type adjustmentRun struct {
	*Service
	actor  string
	settle bool
	report *AdjustmentReport

	// explained marks, by the processor's ID, the refunds that must not be reported as differences:
	// those that are stored as an [payments.Adjustment], and those of charges that belong to another database
	// that shares the processor account.
	explained map[string]bool
}

// reconcile compares the processor's disputes and refunds created in [from, to) with the stored
// adjustments. If r.settle is set, it records the missing ones.
func (r adjustmentRun) reconcile(ctx context.Context, from, to time.Time) error {
	if err := compareListed(ctx, r, from, to, r.deps.Lister.ListDisputes, r.readDispute); err != nil {
		return err
	}
	return compareListed(ctx, r, from, to, r.deps.Lister.ListRefunds, r.refundMovement)
}

// refundMovement returns the adjustments that one of the processor's refunds implies, like
// [payments.System.RefundMovement]. If r.settle is set and this service made the refund, it first
// brings the stored refund up to date.
func (r adjustmentRun) refundMovement(ctx context.Context, refund psp.Refund) (payments.Movement, error) {
	record := payments.RefundRecord(refund)
	// The bank may have returned the refund while its outcome was unknown here. Finish it now, or
	// the later comparison of refunds would record a plain success.
	if r.settle && refund.Returned && r.owns(record) {
		report := retryproof.Report[string]{Source: "reconciliation"}
		_, err := r.refunds.Report(ctx, record.LocalID(), report, record)
		if err != nil && !errs.IsNotFound(err) { // the comparison of refunds rebuilds a lost one
			return payments.Movement{}, err
		}
	}

	// A refund may fail long after its day was reconciled. Its reversal is booked only if the stored
	// refund has the processor's ID, so first correct that ID in case it was recorded wrongly.
	if r.settle && refund.State == psp.Failed && r.owns(record) {
		if _, err := r.refunds.Correct(ctx, record.LocalID(), record.Outcome, r.actor); err != nil {
			return payments.Movement{}, err
		}
	}
	return r.readRefund(ctx, refund)
}

// compare checks that the database has the adjustments in m, which all stem from one dispute or
// refund at the processor. It counts them in r.report, and records the missing ones if r.settle is
// set. It also notes in r.explained whether that dispute or refund is accounted for.
func (r adjustmentRun) compare(ctx context.Context, m payments.Movement) error {
	if len(m.Adjustments) == 0 {
		return nil
	}
	id := m.PaymentID
	ref := m.Adjustments[0].Ref // the processor's ID of the dispute or refund

	// This database has no payment for the charge, which is fine if another installation made it.
	if id == "" {
		r.explained[ref] = m.Foreign
		return nil
	}

	var missing []payments.Adjustment
	for _, a := range m.Adjustments {
		row, err := payments.AdjustmentsTable.Find(ctx, r.deps.DB, store.S(id), store.S(a.ID))
		if err != nil {
			return err
		}
		a.PaymentID = id
		if row == nil || row.Amount != a.Amount {
			missing = append(missing, a)
		}
	}
	r.report.Matched += len(m.Adjustments) - len(missing)

	if len(missing) > 0 && r.settle {
		switch _, err := r.system.Book(ctx, m, r.actor); {
		case err == nil:
			r.report.Booked += len(missing)
			missing = nil
		case !errs.IsNotFound(err) && !errors.Is(err, payments.ErrNotAdjustable):
			return err
		}
	}

	r.explained[ref] = len(missing) == 0
	r.report.Missing += len(missing)
	if len(r.report.Differences)+len(missing) <= maxAdjustmentDifferences {
		r.report.Differences = append(r.report.Differences, missing...)
	}
	return nil
}

// compareListed compares every dispute or refund created in [from, to) that list returns from the
// processor, page by page, until the first error.
func compareListed[T any](
	ctx context.Context,
	r adjustmentRun,
	from, to time.Time,
	list lister[T],
	movementOf func(context.Context, T) (payments.Movement, error),
) error {
	return eachPage(ctx, r.Service, from, to, list, func(page []T) error {
		for _, record := range page {
			movement, err := movementOf(ctx, record)
			if err != nil {
				return err
			}
			if err := r.compare(ctx, movement); err != nil {
				return err
			}
		}
		return nil
	})
}
