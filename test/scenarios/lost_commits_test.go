package scenarios

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// stateNothingLost submits the action from a process without the operation, like the CLI.
func stateNothingLost(a *apptest.App, want admin.ActionStatus) {
	a.Helper()
	command := admin.Command{Kind: admin.NothingLost, Targets: []string{"switchover"}, Actor: "olga", Reason: "synchronous"}
	actions, err := admin.New(a.Replica().Client).Submit(a.Context(), command)
	a.Must(err)
	apptest.Equal(a, "status ("+actions[0].Detail+")", actions[0].Status, want)
}

func TestNothingLost_ReleasesABacklogAfterOneAlert(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t))
	for i := range 20 {
		m.Must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := m.Op.Start(ctx, tx, retrytype.Scope{Key: retrytype.Key(fmt.Sprint(i))}, "ann")
			return err
		}))
	}
	m.SwitchOver()
	for range 20 {
		m.RunDue()
	}
	apptest.Equal(t, "calls while held", m.Calls, 0)
	apptest.Equal(t, "alerts", strings.Count(fmt.Sprint(m.Events), "operation held"), 1)

	// On a slow database, the action needs several executions.
	m.Database.Intercept = func(name string, call func() error) error {
		if name == "operation.unhold" {
			m.Clock.Advance(time.Second)
		}
		return call()
	}
	command := admin.Command{Kind: admin.NothingLost, Targets: []string{"x"}, Actor: "olga", Reason: "synchronous"}
	actions, err := admin.New(m.Client).Submit(t.Context(), command)
	m.Must(err)
	apptest.Equal(t, "status", actions[0].Status, admin.Queued)

	for range 5 {
		m.Must(apptest.ErrOf(m.Step("admin")))
		m.RunDue()
	}
	apptest.Equal(t, "calls", m.Calls, 20)
}

func TestNothingLost_ExpiresLateWork(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.Within(apptest.Month) })
	m.Must(m.Start("ann", retryproof.GiveUpAt(apptest.Epoch.Add(time.Minute))))
	m.SwitchOver()
	m.After(time.Hour, 0, retrytype.StateUnknown)

	stateNothingLost(m.App, admin.Done)
	m.After(time.Second, 0, retrytype.StateFailed)
}

func TestNothingLost_ReturnsTheCopyThatTheLossTook(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.UpTo(2) })
	m.Send = func() error { return apptest.ErrBoom }
	m.Must(m.Start("ann"))
	m.After(0, 1, retrytype.StateUnknown)

	m.Send = func() error { return nil }
	m.SwitchOver()
	m.After(time.Hour, 1, retrytype.StateUnknown)
	m.WantEvent("operation held")

	stateNothingLost(m.App, admin.Done)
	m.After(time.Hour, 2, retrytype.StateSucceeded)
}

func TestNothingLost_ReleasesWorkThatWasCalledAgain(t *testing.T) {
	t.Parallel()
	calledAgain := func(err error) *apptest.Mailer {
		m := apptest.WatchedMailer(apptest.NewApp(t))
		m.Send = func() error { return err }
		m.Must(m.Start("ann"))
		m.SwitchOver()
		m.After(time.Hour, 0, retrytype.StateUnknown)

		m.Clock.Advance(time.Hour)
		m.Submit(admin.CallAgain, admin.Done)
		m.After(time.Second, 1, retrytype.StateUnknown)
		stateNothingLost(m.App, admin.Done)
		return m
	}

	// No call has had an effect, so the next one is the first, and its failure is final.
	m := calledAgain(retryproof.NoEffect(nil))
	m.Send = func() error { return &retryproof.Failure{} }
	m.After(time.Hour, 2, retrytype.StateFailed)

	// The operator has allowed one call, which may have had an effect.
	m = calledAgain(apptest.ErrBoom)
	m.After(time.Hour, 1, retrytype.StateUnknown)
}

func TestNothingLost_ReleasesARepetitionWithoutASearch(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Within(apptest.Month), 0)
	s.callErr, s.searchErr = retryproof.NoEffect(nil), apptest.ErrBoom
	s.Must(s.Start("ann"))
	s.SwitchOver()
	s.After(time.Second, 1, retrytype.StateUnknown)

	s.Submit(admin.CallAgain, admin.Done)
	stateNothingLost(s.App, admin.Done)
	s.callErr = nil
	s.runFor(time.Hour, 2, retrytype.StateSucceeded)
}

func TestNothingLost_ReleasesWorkThatIsBeingClaimed(t *testing.T) {
	t.Parallel()
	for _, before := range []string{"operation.claim", "operation.transition"} {
		m := apptest.WatchedMailer(apptest.NewApp(t))
		m.Must(m.Start("ann"))
		m.SwitchOver()
		m.Database.On(before, func(call func() error) error {
			stateNothingLost(m.App, admin.Done)
			return call()
		})
		m.RunDue()
		m.After(time.Second, 1, retrytype.StateSucceeded)
	}
}

func TestNothingLost_NeverCoversAProvenLoss(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t))
	m.Must(m.Start("ann"))
	m.SwitchOver()
	m.Must(apptest.ErrOf(restore.Request(t.Context(), m.Op, retrytype.Scope{Key: "lost"}, "bob", apptest.Epoch)))
	m.After(time.Second, 0, retrytype.StateUnknown)
	stateNothingLost(m.App, admin.Failed)

	m.SwitchOver()
	m.RunDue()
	stateNothingLost(m.App, admin.Done)
	m.After(time.Minute, 0, retrytype.StateUnknown)
}

func TestNothingLost_NeverCoversARestore(t *testing.T) {
	t.Parallel()
	record := func(m *apptest.Mailer) { m.Submit(admin.Restored, admin.Done) }
	reload := func(m *apptest.Mailer) { m.Database.Loads.Add(1) }

	for name, test := range map[string]struct {
		restore      func(*apptest.Mailer)
		lossless     bool
		thenFailover bool
	}{
		"recorded":                          {restore: record},
		"recorded, then a failover":         {restore: record, thenFailover: true},
		"detected":                          {restore: reload},
		"detected, then a failover":         {restore: reload, thenFailover: true},
		"detected, with lossless failovers": {restore: reload, lossless: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := apptest.NewApp(t, func(c *retryproof.Config) { c.Topology.LosslessFailovers = test.lossless })
			m := apptest.WatchedMailer(a)
			if test.lossless {
				m.WantStep("heartbeat", 0)
			}
			m.Must(m.Start("ann"))
			rewind := m.Snapshot()
			m.After(time.Second, 1, retrytype.StateSucceeded)

			rewind()
			test.restore(m)
			m.Must(m.Control().Scheduler.Restore.RecordLineage(t.Context()))
			want := admin.Failed
			if test.thenFailover {
				m.SwitchOver()
				want = admin.Done // for the failover alone
			}
			m.After(time.Second, 1, retrytype.StateUnknown)
			m.WantEvent("operation held")
			apptest.Equal(t, "the log suggests it", strings.Contains(m.Logs.String(), "nothing-lost"), false)

			for range 2 {
				stateNothingLost(m.App, want)
				m.After(time.Hour, 1, retrytype.StateUnknown)
			}
		})
	}
}

func TestNothingLost_NeverCoversALaterLoss(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t))
	m.Must(m.Start("ann"))
	m.SwitchOver()

	_, err := m.Control().Scheduler.Restore.RuleOutLoss(t.Context(), apptest.Epoch, false)
	m.WantError(err, retrytype.NotDone, retrytype.CodeStateChanged)
	m.After(time.Minute, 0, retrytype.StateUnknown)
}

func TestLosslessFailovers_CoversOnlyAWitnessedFailover(t *testing.T) {
	t.Parallel()
	lossless := func(c *retryproof.Config) { c.Topology.LosslessFailovers = true }
	for _, event := range []string{"switchover", "recovery", "long outage", "no witness"} {
		t.Run(event, func(t *testing.T) {
			t.Parallel()
			m := apptest.WatchedMailer(apptest.NewApp(t, lossless))
			m.WantStep("heartbeat", 0)
			m.Must(m.Start("ann"))
			rewind := m.Snapshot()
			m.Clock.Advance(5 * time.Second)
			m.WantStep("heartbeat", 0)
			m.SwitchOver()

			switch event {
			case "switchover":
				m.After(0, 1, retrytype.StateSucceeded)
				return
			case "recovery":
				rewind()
				m.WantStep("heartbeat", 0)
				stateNothingLost(m.App, admin.Failed)
			case "long outage":
				m.Clock.Advance(time.Hour)
			case "no witness":
				m = apptest.NewMailer(m.Replica(lossless))
				m.Database.Timeline.Store(2)
			}
			m.After(0, 0, retrytype.StateUnknown)
		})
	}
}

// stillClock does not advance in Sleep, or the grace period of every task would pass during a shutdown.
type stillClock struct{ clock.Clock }

func (stillClock) Sleep(ctx context.Context, _ time.Duration) error {
	<-ctx.Done()
	return context.Cause(ctx)
}

func TestRequireCheck_CleanStopIsNoLoss(t *testing.T) {
	t.Parallel()
	boot := func(a *apptest.App) *apptest.Mailer {
		restore.RequireCheck(a.Client, func(context.Context, bool) error { return nil })
		return apptest.NewMailer(a, func(op *apptest.MailOperation) { op.Repeat = retryproof.Within(apptest.Month) })
	}

	for _, clean := range []bool{true, false} {
		m := boot(apptest.NewApp(t, func(c *retryproof.Config) { c.Clock = stillClock{c.Clock} }))
		m.Send = func() error { return apptest.ErrBoom }
		m.WantError(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.Unknown, retrytype.CodeUnknown)
		if clean {
			stopped, stop := context.WithCancel(t.Context())
			stop()
			m.Must(m.Client.Run(stopped))
		}

		m.Clock.Advance(65 * time.Second)
		m = boot(m.Replica())
		if !clean {
			m.After(0, 0, retrytype.StateUnknown)
			stateNothingLost(m.App, admin.Done)
		}
		m.After(time.Second, 1, retrytype.StateSucceeded)
	}
}

func TestRestore_CountsTheCallOfWorkThatIsNotDue(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Must(m.Start("ann", retryproof.At(apptest.Epoch.Add(time.Hour))))
	m.Must(apptest.ErrOf(restore.Request(t.Context(), m.Op, apptest.Scope, "ann", apptest.Epoch)))
	m.After(2*time.Hour, 0, retrytype.StateUnknown)
	stateNothingLost(m.App, admin.Failed)
}

// The standby may be so far behind that it has a service's first work, but nothing that a worker wrote.
func TestFailover_HoldsWorkFromBeforeTheFirstRun(t *testing.T) {
	t.Parallel()
	starts := map[string]func(*apptest.Mailer) error{
		"the client's transaction": func(m *apptest.Mailer) error { return m.Start("ann") },
		"the application's transaction": func(m *apptest.Mailer) error {
			start := func(ctx context.Context, tx store.DB) error {
				_, err := m.Op.Start(ctx, tx, apptest.Scope, "ann")
				return err
			}
			err := m.Database.Transact(m.Context(), store.TxOptions{}, start)
			if retrytype.CodeOf(err) == retrytype.CodeConflict { // the memory store validates what it has read
				return m.Database.Transact(m.Context(), store.TxOptions{}, start)
			}
			return err
		},
	}

	for name, start := range starts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.NewMailer(apptest.NewApp(t))
			m.Database.Timeline.Store(1)
			m.Must(start(m))
			rewind := m.Snapshot()
			m.After(0, 1, retrytype.StateSucceeded)

			rewind()
			next := apptest.NewMailer(m.Replica())
			next.Database.Timeline.Store(2)
			next.After(time.Second, 0, retrytype.StateUnknown)
		})
	}
}

func TestFailover_ToAnEmptyStandbyIsALoss(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	rewind := a.Snapshot()
	m := apptest.WatchedMailer(a)
	began := m.Clock.Now()

	rewind()
	m.SwitchOver()
	m.WantStep("recover:mail", 0)
	apptest.Equal(t, "may have lost", restore.MayHaveLost(m.Op, began), true)
}

func TestVoid_ReportedAfterFailoverOutlivesTheKeyStore(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t, func(c *retryproof.Config) { c.KeyStore = memory.New() }))
	rewind := m.Snapshot()
	_, _, err := m.Op.Void(t.Context(), apptest.Scope)
	m.WantError(err, retrytype.NotDone, retrytype.CodeVoid)

	rewind()
	m.SwitchOver()
	m.WantError(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.NotDone, retrytype.CodeVoid)

	next := apptest.NewMailer(m.Replica(func(c *retryproof.Config) { c.KeyStore = memory.New() }))
	next.WantError(apptest.ErrOf(next.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.NotDone, retrytype.CodeVoid)
}
