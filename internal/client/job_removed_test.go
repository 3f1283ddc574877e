package client_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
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
		a.WantLog("hook")

		apptest.Equal(t, "cancel", cancelAsOperator(a, id), admin.Done)
		apptest.Equal(t, "not running after the cancel", notRunning(a), "")
	}
}

// By the time of the log's error, both names have jobs. RenamedFrom would run only the former's.
func TestRemovedJob_AdviceAfterARenameStrandsNoJob(t *testing.T) {
	t.Parallel()
	var ran []string
	define := func(a *apptest.App, name string) *retryproof.Job[store.DB, string] {
		job, err := retryproof.DefineJob(a.Client, name, func(_ context.Context, in string) error {
			ran = append(ran, in)
			return nil
		})
		a.Must(err)
		return job
	}
	startLater := func(a *apptest.App, name string) {
		job := define(a, name)
		a.WantStep("manifest", 0)
		a.Must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			return apptest.ErrOf(job.Start(ctx, tx, name, retryproof.At(apptest.Epoch.Add(time.Hour))))
		}))
	}

	first := apptest.NewApp(t)
	startLater(first, "mail")
	renamed := first.Redeploy()
	startLater(renamed, "email")
	apptest.Idle(10*time.Minute, renamed)
	renamed.WantLog("define both names")

	both := renamed.Redeploy()
	define(both, "mail")
	define(both, "email")
	both.WantStep("manifest", 0)
	both.Clock.Advance(time.Hour)
	both.Drain()
	slices.Sort(ran)
	apptest.Equal(t, "jobs that ran", strings.Join(ran, " "), "email mail")

	last := both.Redeploy()
	define(last, "email")
	last.WantStep("manifest", 0)
	apptest.Idle(10*time.Minute, last)
	apptest.Equal(t, "not running", notRunning(last), "")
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

// submitWithoutCode submits an action as the CLI does with --store, and returns a function that reads it.
func submitWithoutCode(a *apptest.App, kind admin.Kind, ids ...retrytype.ID) (current func() admin.Action) {
	a.Helper()
	tool, err := admin.Open(a.Context(), a.Database, "")
	a.Must(err)

	command := admin.Command{Kind: kind, Actor: "olga", Reason: "checked"}
	for _, id := range ids {
		command.Targets = append(command.Targets, string(id))
	}
	actions, err := tool.Submit(a.Context(), command)
	a.Must(err)

	return func() admin.Action {
		action, err := tool.Action(a.Context(), actions[len(actions)-1].ID)
		a.Must(err)
		return action
	}
}

func inputOf(a *apptest.App, id retrytype.ID) string {
	record, err := extend.Record(a.Context(), a.Client, id)
	a.Must(err)
	return string(record.Input)
}

// The tool has the system's clock, so these tests run in a bubble.
func TestLiveJob_CancelWithoutItsCodeKeepsTheInput(t *testing.T) {
	t.Parallel()
	for _, jobs := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			h := runningHook(t)
			var ids []retrytype.ID
			for range jobs {
				ids = append(ids, h.startOne(t.Context(), "ann", retryproof.At(time.Now().Add(time.Hour))).ID)
			}

			action := submitWithoutCode(h.App, admin.Cancel, ids...)
			runFor(1, h.App)
			apptest.Equal(t, "status", action().Status, admin.Done)
			apptest.Equal(t, "warning", action().Detail, "")
			for _, id := range ids {
				h.wantCanceled(id)
				apptest.Equal(t, "input", inputOf(h.App, id), `"ann"`)
			}
		})
	}
}

func TestRemovedJob_CancelReportsThatItDeletesTheInput(t *testing.T) {
	t.Parallel()
	// Just after the deploy, the job still counts as running, and the cancel is queued.
	for minutes, first := range map[int]admin.ActionStatus{0: admin.Queued, 10: admin.Done} {
		synctest.Test(t, func(t *testing.T) {
			h := runningHook(t)
			id := h.startOne(t.Context(), "ann", retryproof.At(time.Now().Add(time.Hour))).ID
			a := otherProgram(h)
			runFor(minutes, a)

			action := submitWithoutCode(a, admin.Cancel, id)
			apptest.Equal(t, "first status", action().Status, first)
			runFor(10, a)
			apptest.Equal(t, "status", action().Status, admin.Done)
			apptest.Equal(t, "warned", action().Detail != "", true)
			apptest.Equal(t, "input", inputOf(a, id), "")
		})
	}
}

// The other program has not yet read that the job's workers are back.
func TestLiveJob_IsNotTakenForRemovedByAnotherProgram(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := runningHook(t)
		id := h.startOne(t.Context(), "ann", retryproof.At(time.Now().Add(time.Hour))).ID
		other := otherProgram(h)
		runFor(10, other)
		h.WantStep("manifest", 0)

		action := submitWithoutCode(other, admin.Cancel, id)
		apptest.Elapse(10 * time.Second)
		other.WantStep("admin", 1)
		runFor(1, h.App)
		apptest.Equal(t, "status "+action().Detail, action().Status, admin.Done)
		apptest.Equal(t, "input", inputOf(h.App, id), `"ann"`)
	})
}

func TestCallAgain_IsRejectedOnlyForARemovedJob(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		meanwhile func(*hookJob)
		status    admin.ActionStatus
		state     retrytype.State
		explained bool
	}{
		"running": {func(h *hookJob) { runFor(10, h.App) }, admin.Done, retrytype.StateScheduled, false},
		"stopped": {func(*hookJob) { apptest.Elapse(time.Hour) }, admin.Done, retrytype.StateScheduled, true},
		"removed": {func(h *hookJob) { runFor(10, otherProgram(h)) }, admin.Failed, retrytype.StateFailed, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := runningHook(t)
			id := h.startOne(t.Context(), "ann").ID
			h.Drain()
			test.meanwhile(h)

			current := submitWithoutCode(h.App, admin.CallAgain, id)
			if current().Status == admin.Queued {
				h.WantStep("admin", 1)
			}
			action := current()
			record, err := h.job.Get(t.Context(), id)
			h.Must(err)
			apptest.Equal(t, name+": status", action.Status, test.status)
			apptest.Equal(t, name+": state", record.State, test.state)
			apptest.Equal(t, name+": explained", action.Detail != "", test.explained)
		})
	}
}

// Just after the deploy, the job still counts as running.
func TestCallAgain_IsRejectedForAJobThatWasJustRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := runningHook(t)
		id := h.startOne(t.Context(), "ann").ID
		h.Drain()

		a := otherProgram(h)
		action := submitWithoutCode(a, admin.CallAgain, id)
		apptest.Equal(t, "first status", action().Status, admin.Queued)
		runFor(10, a)
		apptest.Equal(t, "status", action().Status, admin.Failed)

		record, err := h.job.Get(t.Context(), id)
		h.Must(err)
		apptest.Equal(t, "state", record.State, retrytype.StateFailed)
	})
}

// runningHook returns a process that has begun to run a job, which always fails.
func runningHook(t *testing.T) *hookJob {
	h := &hookJob{App: apptest.NewApp(t, apptest.SystemClock)}
	h.job, h.err = retryproof.DefineJob(h.Client, "hook", func(context.Context, string) error { return errBounced })
	h.Must(h.err)
	h.Drain()
	return h
}

// runFor runs the tasks of a process once a minute.
func runFor(minutes int, a *apptest.App) {
	for range minutes {
		apptest.Elapse(time.Minute)
		a.Drain()
	}
}

// otherProgram returns a process of the same service that does not define the job.
func otherProgram(h *hookJob) *apptest.App { return h.Replica(apptest.SystemClock) }
