package payments

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
)

// A restored or copied database keeps its installation ID, so nothing in it shows that rows are
// missing. The processor still has the charges, which webhooks and CompareOnce reveal.

// recordMissing records a conflict for money that the processor moved for this installation and the
// database has no record of.
func (s *System) recordMissing(ctx context.Context, id retryproof.ID, r record, source string) error {
	if r.state != retryproof.StateSucceeded {
		return nil
	}

	detail := fmt.Sprintf("%s reported %s for %s, which is not in the database; "+
		"check whether it was restored from a backup or copied",
		source, r.ref, s.deps.Currencies.Format(r.amount, r.currency))
	isNew, err := s.client.RecordConflict(ctx, id, source, detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_psp_conflicts_total", 1)
	}
	return err
}

// isMissingRecord reports whether recordMissing recorded the conflict.
func isMissingRecord(c admin.Conflict) bool { return c.Operation == "" }

// CompareOnce checks that one page of the processor's charges from the last 24 hours is in the
// database, to detect a restore or a copy early. [System.Reconcile] makes a full comparison.
// The count is always 0, so that the task waits for its next interval.
func (s *System) CompareOnce(ctx context.Context) (int, error) {
	if s.deps.Lister == nil {
		return 0, nil
	}

	now := s.deps.Clock.Now()
	page, _, err := s.charges.listRemote(ctx, now.Add(-24*time.Hour), now.Add(time.Minute), "")
	if err != nil {
		return 0, err
	}

	for _, charge := range page {
		installation, id, _ := retryproof.CutInstallation(charge.reference)
		if installation != s.deps.DB.ID() {
			continue
		}

		// A payment is committed before its charge, so this cannot race with a request.
		_, err := s.client.Record(ctx, retryproof.ID(id))
		if isNotFound(err) {
			err = s.recordMissing(ctx, retryproof.ID(id), charge, "the processor's list")
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, nil
}
