package retryproof_test

import (
	"testing"

	"github.com/retryproof/retryproof"
)

func asOtherService(c *retryproof.Config) { c.Service = "other" }

func TestRecord_NeedsNoDefinitionAndIsPerService(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))

	record, err := u.replica().Record(t.Context(), u.id)
	u.must(err)
	equal(t, "name", record.Name, "top-up")
	equal(t, "state", record.State, retryproof.StateUnknown)
	equal(t, "input", string(record.Input), "10")
	equal(t, "next attempt", record.NextAttemptAt, start)

	_, err = u.replica(asOtherService).Record(t.Context(), u.id)
	u.wantError(err, retryproof.NotDone, retryproof.CodeNotFound)
}

func TestRecords_PagesThroughOwnService(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.must(newTopUp(u.replica(asOtherService)).do())
	for _, key := range []retryproof.Key{"a", "b", "c"} {
		u.must(errOf(u.op.Do(t.Context(), retryproof.Scope{Caller: "ann", Key: key}, 10)))
	}

	var after retryproof.ID
	for _, want := range []int{2, 1, 0} {
		page, err := u.Records(t.Context(), after, 2)
		u.must(err)
		equal(t, "page size", len(page), want)
		for _, record := range page {
			after = record.ID
		}
	}
	u.wantError(errOf(u.Records(t.Context(), "", 0)), retryproof.NotDone, retryproof.CodeInvalid)
}

func TestCountClaims_CountsRunningOperations(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	var during int64
	u.call = func() (err error) {
		during, err = u.CountClaims(t.Context())
		return err
	}
	u.must(u.do())

	after, err := u.CountClaims(t.Context())
	u.must(err)
	equal(t, "during the call", during, 1)
	equal(t, "after it", after, 0)
}

func TestRecordConflict_IsDeduplicated(t *testing.T) {
	t.Parallel()
	for _, exists := range []bool{true, false} {
		u := newTopUp(newApp(t))
		if exists {
			u.must(u.do())
		}
		record := func() bool {
			isNew, err := u.RecordConflict(t.Context(), u.id, "audit", "paid twice")
			u.must(err)
			return isNew
		}

		u.db.loseAck("conflict.record", false)
		equal(t, "new despite a lost acknowledgement", record(), true)
		equal(t, "new when repeated", record(), false)

		open, err := u.Conflicts(t.Context(), "", 10)
		if err != nil || len(open) != 1 || (open[0].Operation == "top-up") != exists {
			t.Errorf("exists=%v: got %+v, %v; want one conflict", exists, open, err)
		}
		stats, err := u.Stats(t.Context())
		u.must(err)
		equal(t, "Stats.Conflicts", stats.Conflicts, 1)

		u.must(u.DismissConflict(t.Context(), u.id, "olga", "refunded"))
		equal(t, "new after dismissal", record(), !exists)
	}
}

func TestRecordConflict_PreventsRelease(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.call = func() error {
		u.must(errOf(u.RecordConflict(t.Context(), u.id, "audit", "the provider has a charge")))
		return retryproof.Reject(retryproof.CodeUnavailable, "down", nil)
	}
	u.wantUnknown(u.do())
}
