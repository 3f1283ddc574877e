package payments

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/store"
)

// AdjustmentReport is the part of a [Reconciliation] that covers money that moved without a request
// from this service, such as disputes; see [Adjustment]. It includes the disputes and refunds
// created in the reconciled period, in their current state.
type AdjustmentReport struct {
	// Matched counts the adjustments, such as disputes, that were already in the database, and Booked
	// those that this reconciliation added.
	Matched int `json:"matched"`
	Booked  int `json:"booked"`
	// Missing counts the adjustments, such as disputes, that the processor reports and the database
	// still lacks. Differences lists the first 1,000 of them.
	Missing     int          `json:"missing"`
	Differences []Adjustment `json:"differences,omitempty"`
}

const maxAdjustmentDifferences = 1000

// adjustmentRun holds the state of one comparison of the processor's disputes and refunds with the
// [Adjustment] rows that record them in the database.
type adjustmentRun struct {
	*System
	actor  string
	settle bool
	report *AdjustmentReport

	// explained marks, by the processor's ID, the refunds that must not be reported as differences:
	// those that are stored as an [Adjustment], and those of charges that belong to another database
	// that shares the processor account.
	explained map[string]bool
}

// reconcile compares the processor's disputes and refunds created in [from, to) with the stored
// [Adjustment] rows. If r.settle is set, it records the missing ones.
func (r adjustmentRun) reconcile(ctx context.Context, from, to time.Time) error {
	err := eachListed(ctx, r.deps.Lister.ListDisputes, from, to, func(d psp.Dispute) error {
		return r.compareOnCharge(ctx, disputeMovement(d))
	})
	if err != nil {
		return err
	}

	return eachListed(ctx, r.deps.Lister.ListRefunds, from, to, func(refund psp.Refund) error {
		if isExternal(refund) {
			return r.compareOnCharge(ctx, externalMovement(refund))
		}

		id, reversal, err := r.reversalOf(ctx, refund)
		if len(reversal) == 0 {
			return err
		}
		m := movement{adjustments: reversal}
		return r.compare(ctx, id, m, func() (int, error) { return r.book(ctx, id, m, r.actor) })
	})
}

func (r adjustmentRun) compareOnCharge(ctx context.Context, m movement) error {
	if len(m.adjustments) == 0 {
		return nil
	}
	id, charge, err := r.chargeOf(ctx, m)
	if id == "" {
		_, _, r.explained[m.adjustments[0].Ref] = retryproof.CutInstallation(charge.reference)
		return err
	}
	if m, err = r.withoutOwnRefund(ctx, id, m); err != nil || len(m.adjustments) == 0 {
		return err
	}
	return r.compare(ctx, id, m, func() (int, error) { return r.adjustCharge(ctx, id, charge, m, r.actor) })
}

func (r adjustmentRun) compare(ctx context.Context, id retryproof.ID, m movement, book func() (int, error)) error {
	var missing []Adjustment
	for _, a := range m.adjustments {
		row, err := adjustments.Find(ctx, r.deps.DB, store.S(id), store.S(a.ID))
		if err != nil {
			return err
		}
		if a.PaymentID = id; row == nil {
			missing = append(missing, a)
		}
	}
	r.report.Matched += len(m.adjustments) - len(missing)

	if len(missing) > 0 && r.settle {
		switch _, err := book(); {
		case err == nil:
			r.report.Booked += len(missing)
			missing = nil
		case !isNotFound(err) && !errors.Is(err, errNotAdjustable):
			return err
		}
	}

	r.explained[m.adjustments[0].Ref] = len(missing) == 0
	r.report.Missing += len(missing)
	if len(r.report.Differences)+len(missing) <= maxAdjustmentDifferences {
		r.report.Differences = append(r.report.Differences, missing...)
	}
	return nil
}

// eachListed calls f for every record created in [from, to) that list returns from the processor,
// page by page, until f returns an error.
func eachListed[T any](
	ctx context.Context,
	list func(ctx context.Context, from, to time.Time, after string, limit int) ([]T, string, error),
	from, to time.Time,
	f func(T) error,
) error {
	for after := ""; ; {
		page, next, err := list(ctx, from, to, after, 0)
		for i := 0; i < len(page) && err == nil; i++ {
			err = f(page[i])
		}
		if err != nil || next == "" {
			return err
		}
		if next == after {
			return errors.New("payments: cannot page through the card processor's records: it returned the same cursor twice")
		}
		after = next
	}
}
