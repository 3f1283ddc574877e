package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
)

// checkingMailer returns a process whose check for lost commits returns checkErr.
func checkingMailer(a *apptest.App, checkErr error) *apptest.Mailer {
	restore.RequireCheck(a.Client, func(context.Context, bool) error { return checkErr })
	return apptest.NewMailer(a, func(op *apptest.MailOperation) { op.Repeat = retryproof.Within(apptest.Month) })
}

// crashedMailer returns a process that has passed its check, and has left a mail's outcome unknown.
func crashedMailer(t *testing.T) *apptest.Mailer {
	m := checkingMailer(apptest.NewApp(t, func(c *retryproof.Config) { c.Clock = stillClock{c.Clock} }), nil)
	m.Send = func() error { return apptest.ErrBoom }
	m.WantError(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.Unknown, retrytype.CodeUnknown)
	return m
}

// The provider is down, so the replica that replaces a crashed one cannot pass its check.
func TestRequireCheck_RestartAfterAFailingCheckIsNoLoss(t *testing.T) {
	t.Parallel()
	crashed := crashedMailer(t)
	checkingMailer(crashed.Replica(), apptest.ErrBoom).DrainFor(5 * time.Minute)

	checkingMailer(crashed.Replica(), nil).After(time.Second, 1, retrytype.StateSucceeded)
}

func TestRequireCheck_BackupOfAFailingCheckIsALoss(t *testing.T) {
	t.Parallel()
	crashed := crashedMailer(t)
	failing := checkingMailer(crashed.Replica(), apptest.ErrBoom)
	failing.DrainFor(2 * time.Minute)
	rewind := failing.Snapshot()
	failing.DrainFor(2 * time.Minute)

	rewind()
	failing.DrainFor(10 * time.Second) // it must not hide the backup's age from the next process
	checkingMailer(failing.Replica(), nil).After(time.Second, 0, retrytype.StateUnknown)
}

func TestRequireCheck_FailingCheckLetsNoOtherProcessPass(t *testing.T) {
	t.Parallel()
	crashed := crashedMailer(t)
	crashed.Clock.Advance(10 * time.Second)
	first := checkingMailer(crashed.Replica(), apptest.ErrBoom)
	second := checkingMailer(crashed.Replica(), apptest.ErrBoom)

	for range 90 {
		crashed.Clock.Advance(time.Second)
		first.Drain()
		apptest.Equal(t, "code of Start", retrytype.CodeOf(second.Start("bob")), retrytype.CodeUnavailable)
		second.Drain()
	}
	apptest.Equal(t, "calls", first.Calls+second.Calls, 0)
}
