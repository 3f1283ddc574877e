package retryproof_test

import (
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

func asOtherService(c *retryproof.Config) { c.Service, c.Unrelated = "other", []string{"service shop"} }

func TestRecord_NeedsNoDefinitionAndIsPerService(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))

	record, err := u.replica().Record(t.Context(), u.id)
	u.must(err)
	equal(t, "name", record.Name, "top-up")
	equal(t, "state", record.State, retrytype.StateUnknown)
	equal(t, "input", string(record.Input), "10")
	equal(t, "next attempt", record.NextAttemptAt, start)

	_, err = u.replica(asOtherService).Record(t.Context(), u.id)
	u.wantError(err, retrytype.NotDone, retrytype.CodeNotFound)
}

func TestEachOperation_VisitsOwnService(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	for _, key := range []retrytype.Key{"a", "b", "c"} {
		u.must(errOf(u.op.Do(t.Context(), retrytype.Scope{Caller: "ann", Key: key}, 10)))
	}
	u.must(newTopUp(u.replica(asOtherService)).do())

	seen := 0
	u.must(admin.New(u.Client).EachOperation(t.Context(), func(admin.Request) bool {
		seen++
		return true
	}))
	equal(t, "operations", seen, 3)
}

func (u *topUp) dismissConflict() {
	u.Helper()
	dismiss := admin.Command{Kind: admin.Dismiss, Targets: []string{string(u.id)}, Actor: "olga", Reason: "refunded"}
	actions, err := admin.New(u.Client).Submit(u.Context(), dismiss)
	u.must(err)
	equal(u, "status", actions[0].Status, admin.Done)
}

func TestRecordConflict_IsDeduplicated(t *testing.T) {
	t.Parallel()
	for _, exists := range []bool{true, false} {
		u := newTopUp(newApp(t))
		if exists {
			u.must(u.do())
		}
		record := func() bool {
			isNew, err := u.Control().RecordConflict(t.Context(), u.id, "audit", "paid twice")
			u.must(err)
			return isNew
		}

		u.db.loseAck("conflict.record", false)
		equal(t, "new despite a lost acknowledgement", record(), true)
		equal(t, "new when repeated", record(), false)

		page, err := admin.New(u.Client).Conflicts(t.Context(), admin.Filter{})
		if open := page.Items; err != nil || len(open) != 1 || (open[0].Operation == "top-up") != exists {
			t.Errorf("exists=%v: got %+v, %v; want one conflict", exists, open, err)
		}
		stats, err := u.Control().Stats(t.Context())
		u.must(err)
		equal(t, "Stats.Conflicts", stats.Conflicts, 1)

		u.dismissConflict()
		equal(t, "new after dismissal", record(), !exists)
	}
}

func TestRecordConflict_PreventsRelease(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.call = func() error {
		u.must(errOf(u.Control().RecordConflict(t.Context(), u.id, "audit", "the provider has a charge")))
		return retrytype.Reject(retrytype.CodeUnavailable, "down", nil)
	}
	u.wantUnknown(u.do())
}
