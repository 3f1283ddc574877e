package retryproof_test

import (
	"context"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// watchedMailer returns a mailer that has recorded its database's lineage.
func watchedMailer(a *app, configure ...func(*mailOperation)) *mailer {
	a.db.timeline.Store(1)
	m := newMailer(a, configure...)
	m.wantStep("recover:mail", 0)
	return m
}

func (a *app) switchOver() {
	a.clock.Advance(time.Second)
	a.db.timeline.Add(1)
}

// snapshot returns a function that takes the database back to its present state.
func (a *app) snapshot() (rewind func()) {
	backup := memory.New()
	backup.SetID(a.db.ID())
	for _, table := range append(retryproof.Tables(), accounts.Schema) {
		rows, err := a.db.Store.List(a.Context(), store.List{Table: table, Limit: math.MaxInt})
		a.must(err)
		for _, row := range rows {
			a.must(backup.Session().Write(a.Context(), []store.Write{{Key: table.Of(row), Row: row}}))
		}
	}
	return func() { a.db.Store = backup }
}

// stateNothingLost submits the action from a process without the operation, like the CLI.
func (a *app) stateNothingLost(want admin.ActionStatus) {
	a.Helper()
	command := admin.Command{Kind: admin.NothingLost, Targets: []string{"switchover"}, Actor: "olga", Reason: "synchronous"}
	actions, err := admin.New(a.replica().Client).Submit(a.Context(), command)
	a.must(err)
	equal(a, "status ("+actions[0].Detail+")", actions[0].Status, want)
}

func (m *mailer) runDue() {
	for n := 1; n > 0; {
		n, _ = m.step("recover:mail")
	}
}

func TestNothingLost_ReleasesABacklogAfterOneAlert(t *testing.T) {
	t.Parallel()
	m := watchedMailer(newApp(t))
	for i := range 20 {
		m.must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			return m.op.Start(ctx, tx, retrytype.Scope{Key: retrytype.Key(fmt.Sprint(i))}, "ann")
		}))
	}
	m.switchOver()
	for range 20 {
		m.runDue()
	}
	equal(t, "calls while held", m.calls, 0)
	equal(t, "alerts", strings.Count(fmt.Sprint(m.events), "operation held"), 1)

	// On a slow database, the action needs several executions.
	m.db.intercept = func(name string, call func() error) error {
		if name == "operation.unhold" {
			m.clock.Advance(time.Second)
		}
		return call()
	}
	command := admin.Command{Kind: admin.NothingLost, Targets: []string{"x"}, Actor: "olga", Reason: "synchronous"}
	actions, err := admin.New(m.Client).Submit(t.Context(), command)
	m.must(err)
	equal(t, "status", actions[0].Status, admin.Queued)

	for range 5 {
		m.must(errOf(m.step("admin")))
		m.runDue()
	}
	equal(t, "calls", m.calls, 20)
}

func TestNothingLost_ExpiresLateWork(t *testing.T) {
	t.Parallel()
	m := watchedMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.Within(month) })
	m.must(m.start("ann", retryproof.GiveUpAt(start.Add(time.Minute))))
	m.switchOver()
	m.after(time.Hour, 0, retrytype.StateUnknown)

	m.stateNothingLost(admin.Done)
	m.after(time.Second, 0, retrytype.StateFailed)
}

func TestNothingLost_ReturnsTheCopyThatTheLossTook(t *testing.T) {
	t.Parallel()
	m := watchedMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.UpTo(2) })
	m.send = func() error { return errBoom }
	m.must(m.start("ann"))
	m.after(0, 1, retrytype.StateUnknown)

	m.send = func() error { return nil }
	m.switchOver()
	m.after(time.Hour, 1, retrytype.StateUnknown)
	m.wantEvent("operation held")

	m.stateNothingLost(admin.Done)
	m.after(time.Hour, 2, retrytype.StateSucceeded)
}

func TestNothingLost_ReleasesWorkThatIsBeingClaimed(t *testing.T) {
	t.Parallel()
	for _, before := range []string{"operation.claim", "operation.transition"} {
		m := watchedMailer(newApp(t))
		m.must(m.start("ann"))
		m.switchOver()
		m.db.on(before, func(call func() error) error {
			m.stateNothingLost(admin.Done)
			return call()
		})
		m.runDue()
		m.after(time.Second, 1, retrytype.StateSucceeded)
	}
}

func TestNothingLost_NeverCoversAProvenLoss(t *testing.T) {
	t.Parallel()
	m := watchedMailer(newApp(t))
	m.must(m.start("ann"))
	m.switchOver()
	m.must(errOf(m.op.Restore(t.Context(), retrytype.Scope{Key: "lost"}, "bob", start)))
	m.after(time.Second, 0, retrytype.StateUnknown)
	m.stateNothingLost(admin.Failed)

	m.switchOver()
	m.runDue()
	m.stateNothingLost(admin.Done)
	m.after(time.Minute, 0, retrytype.StateUnknown)
}

func TestNothingLost_NeverCoversALaterLoss(t *testing.T) {
	t.Parallel()
	m := watchedMailer(newApp(t))
	m.must(m.start("ann"))
	m.switchOver()

	_, err := m.Control().Scheduler.Restore.RuleOutLoss(t.Context(), start)
	m.wantError(err, retrytype.NotDone, retrytype.CodeStateChanged)
	m.after(time.Minute, 0, retrytype.StateUnknown)
}

func TestLosslessFailovers_CoversOnlyAWitnessedFailover(t *testing.T) {
	t.Parallel()
	lossless := func(c *retryproof.Config) { c.Topology.LosslessFailovers = true }
	for _, event := range []string{"switchover", "recovery", "long outage", "no witness"} {
		t.Run(event, func(t *testing.T) {
			t.Parallel()
			m := watchedMailer(newApp(t, lossless))
			m.wantStep("heartbeat", 0)
			m.must(m.start("ann"))
			rewind := m.snapshot()
			m.clock.Advance(5 * time.Second)
			m.wantStep("heartbeat", 0)
			m.switchOver()

			switch event {
			case "switchover":
				m.after(0, 1, retrytype.StateSucceeded)
				return
			case "recovery":
				rewind()
				m.wantStep("heartbeat", 0)
				m.stateNothingLost(admin.Failed)
			case "long outage":
				m.clock.Advance(time.Hour)
			case "no witness":
				m = newMailer(m.replica(lossless))
				m.db.timeline.Store(2)
			}
			m.after(0, 0, retrytype.StateUnknown)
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
	boot := func(a *app) *mailer {
		a.RequireCheck(func(context.Context, bool) error { return nil })
		return newMailer(a, func(op *mailOperation) { op.Repeat = retryproof.Within(month) })
	}

	for _, clean := range []bool{true, false} {
		m := boot(newApp(t, func(c *retryproof.Config) { c.Clock = stillClock{c.Clock} }))
		m.send = func() error { return errBoom }
		m.wantError(errOf(m.op.Do(t.Context(), scope, "ann")), retrytype.Unknown, retrytype.CodeUnknown)
		if clean {
			stopped, stop := context.WithCancel(t.Context())
			stop()
			m.must(m.Client.Run(stopped))
		}

		m.clock.Advance(65 * time.Second)
		m = boot(m.replica())
		if !clean {
			m.after(0, 0, retrytype.StateUnknown)
			m.stateNothingLost(admin.Done)
		}
		m.after(time.Second, 1, retrytype.StateSucceeded)
	}
}

func TestRestore_CountsTheCallOfWorkThatIsNotDue(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.must(m.start("ann", retryproof.At(start.Add(time.Hour))))
	m.must(errOf(m.op.Restore(t.Context(), scope, "ann", start)))
	m.after(2*time.Hour, 0, retrytype.StateUnknown)
	m.stateNothingLost(admin.Failed)
}
