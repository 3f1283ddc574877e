package client_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
)

func TestStartOnly_LeavesTheCallToAWorker(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web := newRenderer(a, renderAfter(0), func(op *renderOperation) { op.Recovery.StartOnly = true })
		web.Background()
		id := web.start("k")
		a.Pass(time.Minute)

		worker := newRenderer(a.Replica(apptest.SystemClock), renderAfter(0))
		worker.Background()
		web.wantPicture(id, 5*time.Second)
		apptest.Equal(a, "calls of the web process", web.calls.Load(), 0)
		apptest.Equal(a, "calls of the worker", worker.calls.Load(), 1)
	})
}

func TestStartOnly_JobThatNoProcessRunsIsReported(t *testing.T) {
	t.Parallel()
	for _, hasWorker := range []bool{false, true} {
		web := apptest.NewApp(t)
		job := defineReport(web, nil, retryproof.JobConfig{StartOnly: true})
		startReport(web, job, "x")

		processes := []*apptest.App{web}
		if hasWorker {
			worker := web.Replica()
			defineReport(worker, func(context.Context, string) error { return nil }, retryproof.JobConfig{})
			processes = []*apptest.App{worker, web}
		}
		apptest.Idle(6*time.Hour, processes...)

		reported := strings.Contains(web.Logs.String(), "without StartOnly")
		apptest.Equal(t, "reported", reported, !hasWorker)
	}
}

func TestDefineJob_RequiresAFunctionUnlessStartOnly(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	_, err := retryproof.DefineJob[store.DB, string](a.Client, "report", nil)
	a.WantInvalid(err, "StartOnly")
}

func TestStartOnly_WorkerHasFiveMinutesToReturnAfterARestore(t *testing.T) {
	t.Parallel()
	web := apptest.NewApp(t)
	web.Database.Timeline.Store(1)
	mailer := apptest.NewMailer(web, func(op *apptest.MailOperation) { op.Recovery.StartOnly = true })
	web.Must(mailer.Start("ann", retryproof.At(apptest.Epoch.Add(24*time.Hour))))
	rewind := web.Snapshot()

	worker := web.Replica()
	apptest.NewMailer(worker)
	apptest.Idle(3*time.Minute, worker, web)

	// The backup is from before the worker's first mark, and the worker is down.
	rewind()
	web.SwitchOver()
	apptest.Idle(4*time.Minute, web)
	apptest.Equal(t, "conflicts after four minutes", web.Stats().Conflicts, 0)

	apptest.Idle(3*time.Minute, web)
	apptest.Equal(t, "conflicts after seven minutes", web.Stats().Conflicts, 1)
}

func TestStartOnly_WorkerThatHasNotRenewedYetIsNotReported(t *testing.T) {
	t.Parallel()
	for name, loseTheWorkersMark := range map[string]func(web, worker *apptest.App){
		"restore": func(web, worker *apptest.App) {
			rewind := web.Snapshot()
			apptest.Idle(15*time.Minute, worker, web)
			rewind()
			worker.Database.Store = web.Database.Store
			web.Clock.Advance(time.Minute)
		},
		"outage": func(web, _ *apptest.App) { web.Clock.Advance(15 * time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			web := apptest.NewApp(t)
			worker := web.Replica()
			mailer := apptest.NewMailer(web, func(op *apptest.MailOperation) { op.Recovery.StartOnly = true })
			apptest.NewMailer(worker)
			web.Must(mailer.Start("ann", retryproof.At(apptest.Epoch.Add(24*time.Hour))))
			apptest.Idle(3*time.Minute, worker, web)

			loseTheWorkersMark(web, worker)
			web.Drain()
			apptest.Idle(3*time.Minute, worker, web)
			apptest.Equal(t, "conflicts", web.Stats().Conflicts, 0)

			apptest.Idle(15*time.Minute, web)
			apptest.Equal(t, "conflicts once the worker has stopped", web.Stats().Conflicts, 1)
		})
	}
}
