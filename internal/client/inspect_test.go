package client_test

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
)

func TestRecord_NeedsNoDefinitionAndIsPerService(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.WantUnknown(u.DoWith(apptest.ErrBoom))

	record, err := extend.Record(t.Context(), u.Replica().Client, u.ID)
	u.Must(err)
	apptest.Equal(t, "name", record.Name, "top-up")
	apptest.Equal(t, "state", record.State, retrytype.StateUnknown)
	apptest.Equal(t, "input", string(record.Input), "10")
	apptest.Equal(t, "next attempt", record.NextAttemptAt, apptest.Epoch)

	_, err = extend.Record(t.Context(), u.Replica(apptest.AsOtherService).Client, u.ID)
	u.WantError(err, retrytype.NotDone, retrytype.CodeNotFound)
}

func TestEachOperation_VisitsOwnService(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	for _, key := range []retrytype.Key{"a", "b", "c"} {
		u.Must(apptest.ErrOf(u.Op.Do(t.Context(), retrytype.Scope{Caller: "ann", Key: key}, 10)))
	}
	u.Must(apptest.NewTopUp(u.Replica(apptest.AsOtherService)).Do())

	seen := 0
	u.Must(admin.New(u.Client).EachOperation(t.Context(), func(admin.Request) bool {
		seen++
		return true
	}))
	apptest.Equal(t, "operations", seen, 3)
}

func dismissConflict(u *apptest.TopUp) {
	u.Helper()
	dismiss := admin.Command{Kind: admin.Dismiss, Targets: []string{string(u.ID)}, Actor: "olga", Reason: "refunded"}
	actions, err := admin.New(u.Client).Submit(u.Context(), dismiss)
	u.Must(err)
	apptest.Equal(u, "status", actions[0].Status, admin.Done)
}

func TestRecordConflict_IsDeduplicated(t *testing.T) {
	t.Parallel()
	for _, exists := range []bool{true, false} {
		u := apptest.NewTopUp(apptest.NewApp(t))
		if exists {
			u.Must(u.Do())
		}
		record := func() bool {
			isNew, err := u.Control().RecordConflict(t.Context(), u.ID, "audit", "paid twice")
			u.Must(err)
			return isNew
		}

		u.Database.LoseAck("conflict.record", false)
		apptest.Equal(t, "new despite a lost acknowledgement", record(), true)
		apptest.Equal(t, "new when repeated", record(), false)

		page, err := admin.New(u.Client).Conflicts(t.Context(), admin.Filter{})
		if open := page.Items; err != nil || len(open) != 1 || (open[0].Operation == "top-up") != exists {
			t.Errorf("exists=%v: got %+v, %v; want one conflict", exists, open, err)
		}
		stats, _, err := u.Control().Stats(t.Context())
		u.Must(err)
		apptest.Equal(t, "Stats.Conflicts", stats.Conflicts, 1)

		dismissConflict(u)
		apptest.Equal(t, "new after dismissal", record(), !exists)
	}
}

func TestRecordConflict_PreventsRelease(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.Call = func() error {
		u.Must(apptest.ErrOf(u.Control().RecordConflict(t.Context(), u.ID, "audit", "the provider has a charge")))
		return retrytype.Reject(retrytype.CodeUnavailable, "down", nil)
	}
	u.WantUnknown(u.Do())
}

func TestAudit_RejectsIncompleteEntries(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	for _, actor := range []string{"", "\xff", strings.Repeat("a", 201)} {
		dismiss := admin.Command{Kind: admin.Dismiss, Targets: []string{"op_1"}, Actor: actor, Reason: "refunded"}
		a.WantInvalid(apptest.ErrOf(admin.New(a.Client).Submit(t.Context(), dismiss)))
	}
	for _, args := range [][3]string{{"", "ann", "twice"}, {"op_1", "", "twice"}, {"op_1", "ann", ""}} {
		a.WantInvalid(apptest.ErrOf(a.Control().RecordConflict(t.Context(), retrytype.ID(args[0]), args[1], args[2])))
	}
}
