package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

// afterARestore runs f in a job that was due for 10 minutes when the database was restored.
func afterARestore(m *apptest.Mailer, f func(context.Context)) {
	m.Helper()
	runs := 0
	job := defineReport(m.App, func(ctx context.Context, _ string) error {
		runs++
		f(ctx)
		return nil
	}, retryproof.JobConfig{})
	m.Drain()
	startReport(m.App, job, "billing")

	m.Clock.Advance(10 * time.Minute)
	m.Must(m.Control().Scheduler.Restore.MarkRestored(m.Context()))
	apptest.Idle(5*time.Minute, m.App)
	apptest.Equal(m, "runs of the job", runs, 1)
}

func TestJob_DoAfterARestoreCallsDirectlyOnlyIfThatIsSafe(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		repeat  retryproof.Repeat
		checked bool
		direct  bool
		calls   int // in the end
	}{
		"inside the window": {repeat: retryproof.Within(time.Hour), direct: true, calls: 1},
		"after the window":  {repeat: retryproof.Within(5 * time.Minute)},
		"without a window":  {repeat: retryproof.Never()},
		"with a check":      {repeat: retryproof.Within(time.Hour), checked: true, calls: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = test.repeat })
			if test.checked {
				restore.RequireCheck(m.Client, func(context.Context, bool) error { return nil })
			}

			afterARestore(m, func(ctx context.Context) {
				for range 2 { // the second finds the record of the first
					_, err := m.Op.Do(ctx, apptest.Scope, "ann")
					if test.direct {
						apptest.Equal(t, "error", err, nil)
					} else {
						m.WantError(err, retrytype.Unknown, retrytype.CodeInProgress)
					}
				}
			})
			apptest.Equal(t, "calls", m.Calls, test.calls)
		})
	}
}

func TestJob_DoAfterARestoreMakesNoCallIfItsQueriesFail(t *testing.T) {
	t.Parallel()
	for _, query := range []string{"read", "operation.ensure"} {
		m := apptest.NewMailer(apptest.NewApp(t))
		afterARestore(m, func(ctx context.Context) {
			m.Database.On(query, func(func() error) error { return retrytype.Reject(retrytype.CodeMisconfigured, "no grant", nil) })
			code := retrytype.CodeOf(apptest.ErrOf(m.Op.Do(ctx, apptest.Scope, "ann")))
			apptest.Equal(t, query+" has failed, and is reported", code != "" && code != retrytype.CodeInProgress, true)
		})
		apptest.Equal(t, "calls", m.Calls, 0)
	}
}

func TestJob_DoAfterARestoreReliesOnStrongClaims(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t, func(c *retryproof.Config) {
		c.KeyStore, c.Topology.StrongClaims = memory.New(), true
	}))
	afterARestore(m, func(ctx context.Context) {
		apptest.Equal(t, "error", apptest.ErrOf(m.Op.Do(ctx, apptest.Scope, "ann")), nil)
	})
	apptest.Equal(t, "calls", m.Calls, 1)
}
