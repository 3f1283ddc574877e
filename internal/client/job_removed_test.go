package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
)

// replaceHook returns a release that defines another job in place of "hook".
func replaceHook(h *hookJob, unrelated ...string) *apptest.App {
	a := h.Redeploy(unrelated...)
	a.Must(apptest.ErrOf(retryproof.DefineJob(a.Client, "report", func(context.Context, int) error { return nil })))
	return a
}

func cancelAsOperator(a *apptest.App, id retrytype.ID) admin.ActionStatus {
	a.Helper()
	cancel := admin.Command{Kind: admin.Cancel, Targets: []string{string(id)}, Actor: "olga", Reason: "obsolete"}
	actions, err := admin.New(a.Client).Submit(a.Context(), cancel)
	a.Must(err)
	return actions[0].Status
}

func TestRemovedJob_WithoutKeyIsReportedButStopsNoRelease(t *testing.T) {
	t.Parallel()
	for _, unrelated := range [][]string{nil, {"operation hook"}} {
		h := startHook(t, nil)
		id := h.startOne(t.Context(), "ann", retryproof.At(apptest.Epoch.Add(apptest.Month))).ID

		a := replaceHook(h, unrelated...)
		a.WantStep("manifest", 0)
		apptest.Idle(10*time.Minute, a)
		apptest.Equal(t, "not running", notRunning(a), "operation/hook")
		apptest.Equal(t, "conflicts", a.Stats().Conflicts, 0)
		apptest.Equal(t, "errors", logLines(a, "level=ERROR"), 1)
		a.WantLog("RenamedFrom")

		apptest.Equal(t, "cancel", cancelAsOperator(a, id), admin.Done)
		apptest.Equal(t, "not running after the cancel", notRunning(a), "")
	}
}

func TestRemovedJob_CancelDropsTheInputAndKeepsTheKey(t *testing.T) {
	t.Parallel()
	h := startHook(t, apptest.ErrBoom)
	keyed, keyless := h.job.ID(apptest.Scope), h.startOne(t.Context(), "bob").ID
	a := replaceHook(h)
	a.WantUnsafe(restore.Checked(t.Context(), a.Client), `RenamedFrom: "hook"`)

	for _, id := range []retrytype.ID{keyed, keyless, keyed} {
		apptest.Equal(t, "cancel", cancelAsOperator(a, id), admin.Done)
		h.wantCanceled(id)
		record, err := extend.Record(t.Context(), a.Client, id)
		a.Must(err)
		apptest.Equal(t, "input", string(record.Input), "")
	}
	a.WantStep("manifest", 0)

	h.Clock.Advance(4 * apptest.Month)
	h.Drain()
	h.WantError(apptest.ErrOf(h.job.Get(t.Context(), keyless)), retrytype.NotDone, retrytype.CodeNotFound)
	apptest.Equal(t, "key is used", h.startOne(t.Context(), "ann", retryproof.OncePer(apptest.Scope)).Duplicate, true)
	apptest.Equal(t, "runs", h.runs, 1)
}

func TestRemovedJob_CancelLeavesAnEndedJobAlone(t *testing.T) {
	t.Parallel()
	for _, result := range []error{nil, &retryproof.Failure{}} {
		h := startHook(t, result)
		apptest.Equal(t, "cancel", cancelAsOperator(h.Replica(), h.job.ID(apptest.Scope)), admin.Failed)
	}
}
