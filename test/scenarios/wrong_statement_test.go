package scenarios

// In these tests, an operator states that nothing was lost, although calls were.

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// loseProgress runs the work that is due, and returns to the database as it was before. The driver
// reports that as the event which the statement would explain.
func loseProgress(a *apptest.App, statement admin.Kind) {
	rewind := a.Snapshot()
	a.DrainFor(3 * time.Second)
	rewind()

	if statement == admin.Moved {
		a.Database.Loads.Add(1)
	} else {
		a.SwitchOver()
	}
	a.Must(a.Control().Scheduler.Restore.RecordLineage(a.Context()))
}

func withoutLag(op *apptest.MailOperation) { op.SearchLag = 0 }

func TestNothingLost_IsRejectedWithTheCallThatRefutesIt(t *testing.T) {
	t.Parallel()
	sources := map[string]func(*apptest.Mailer){
		"lookup": (*apptest.Mailer).RunDue,
		"webhook": func(m *apptest.Mailer) {
			report := retryproof.Report[string]{Source: "webhook", Reply: "tr_1"}
			m.Must(apptest.ErrOf(m.Op.Report(m.Context(), m.Op.ID(apptest.Scope), report)))
		},
		"pending webhook": func(m *apptest.Mailer) {
			report := retryproof.Report[string]{Source: "webhook", Err: &retryproof.WaitError{For: "the bank"}}
			m.Must(apptest.ErrOf(m.Op.Report(m.Context(), m.Op.ID(apptest.Scope), report)))
		},
	}

	for name, learn := range sources {
		for _, statement := range []admin.Kind{admin.NothingLost, admin.Moved} {
			t.Run(name+", "+string(statement), func(t *testing.T) {
				t.Parallel()
				var bank searchableBank
				m := apptest.WatchedMailer(apptest.NewApp(t), bank.configure, withoutLag)
				m.Must(m.Start("ann"))
				loseProgress(m.App, statement)
				learn(m)

				command := admin.Command{Kind: statement, Targets: []string{"x"}, Actor: "olga", Reason: "mistaken"}
				actions, err := admin.New(m.Replica().Client).Submit(t.Context(), command)
				m.Must(err)
				apptest.Equal(t, "status", actions[0].Status, admin.Failed)
				apptest.Equal(t, "names the call", strings.Contains(actions[0].Detail, string(m.Op.ID(apptest.Scope))), true)
			})
		}
	}
}

func TestNothingLost_LeavesWorkWithALagToItsSearches(t *testing.T) {
	t.Parallel()
	for _, statement := range []admin.Kind{admin.NothingLost, admin.Moved} {
		for _, heldFor := range []time.Duration{0, 5 * time.Second} {
			var bank searchableBank
			a := apptest.NewApp(t)
			m := apptest.WatchedMailer(a, bank.configure, func(op *apptest.MailOperation) {
				op.Lookup = func(ctx context.Context, key, to string) (string, error) {
					if a.Clock.Now().Sub(apptest.Epoch) < 50*time.Second {
						return "", retryproof.ErrNotAtProvider
					}
					return bank.find(ctx, key, to)
				}
			})
			startPayouts(m, 20)
			loseProgress(a, statement)

			m.DrainFor(heldFor)
			m.Submit(statement, admin.Done)
			m.DrainFor(3 * time.Minute)
			apptest.Equal(t, "transfers", bank.transfers.Load(), 20)
			unresolved, err := m.Op.Unresolved(t.Context(), 100)
			m.Must(err)
			apptest.Equal(t, "unresolved", len(unresolved), 0)
		}
	}
}

func TestNothingLost_IsRevokedByALaterLookup(t *testing.T) {
	t.Parallel()
	var bank searchableBank
	m := apptest.WatchedMailer(apptest.NewApp(t), bank.configure, withoutLag)
	calls := 1
	unsearchable := apptest.Counted(m.App, "label", &calls, apptest.IntOperation{})
	startPayouts(m, 1)
	m.Must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := unsearchable.Start(ctx, tx, apptest.Scope, 1)
		return err
	}))
	loseProgress(m.App, admin.NothingLost)
	callsBefore := calls

	m.Submit(admin.NothingLost, admin.Done)
	m.RunDue()
	m.DrainFor(5 * time.Second)
	apptest.Equal(t, "transfers", bank.transfers.Load(), 1)
	apptest.Equal(t, "calls without a search", calls, callsBefore)
	m.WantEvent("operation held")
}

func TestNothingLost_HoldsARequestedCallAgainOnceItIsRevoked(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Abort = nil })
	m.Send = func() error { return &retryproof.Failure{Code: "declined", Conclusive: true} }
	m.Must(m.Start("ann"))
	m.After(0, 1, retrytype.StateFailed)

	// The operator's request survives the failover, but the call that follows it does not.
	m.Send = func() error { return nil }
	m.Submit(admin.CallAgain, admin.Done)
	var payouts int
	witness := apptest.Counted(m.App, "payout", &payouts, apptest.IntOperation{})
	scope := retrytype.Scope{Key: "payout"}
	m.Must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := witness.Start(ctx, tx, scope, 1)
		return err
	}))
	loseProgress(m.App, admin.NothingLost)
	m.After(time.Minute, 2, retrytype.StateUnknown)

	// A webhook proves the loss before the released record has its turn.
	stateNothingLost(m.App, admin.Done)
	report := retryproof.Report[int]{Source: "webhook", Reply: 1}
	m.Must(apptest.ErrOf(witness.Report(t.Context(), witness.ID(scope), report)))
	m.After(time.Minute, 2, retrytype.StateUnknown)
}

func TestNothingLost_DoesNotRepeatAPayoutThatAChargeStartsAgain(t *testing.T) {
	t.Parallel()
	var bank searchableBank
	m := apptest.WatchedMailer(apptest.NewApp(t), bank.configure)
	var chargeErr error
	charge := m.Define("charge", apptest.IntOperation{
		Repeat:    retryproof.Within(time.Hour),
		Call:      func(context.Context, string, int) (int, error) { return 1, chargeErr },
		SendsOnce: true,
		Commit: func(ctx context.Context, tx store.DB, _, _ int) (int, error) {
			_, err := m.Op.Start(ctx, tx, apptest.Scope, "ann")
			return 1, err
		},
	})
	m.Must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := charge.Start(ctx, tx, retrytype.Scope{Key: "order"}, 1)
		return err
	}))
	loseProgress(m.App, admin.NothingLost)

	m.Submit(admin.NothingLost, admin.Done)
	chargeErr = retryproof.NoEffect(nil) // this moves its due time past the loss
	m.DrainFor(5 * time.Second)
	chargeErr = nil
	m.Clock.Advance(time.Minute)
	m.DrainFor(5 * time.Second)
	apptest.Equal(t, "transfers", bank.transfers.Load(), 1)
	wantState(m, retrytype.StateSucceeded)
}

func TestNothingLost_LooksUpWorkBeforeItExpires(t *testing.T) {
	t.Parallel()
	var bank searchableBank
	m := apptest.WatchedMailer(apptest.NewApp(t), bank.configure, withoutLag)
	m.Must(m.Start("ann", retryproof.GiveUpAt(apptest.Epoch.Add(time.Minute))))
	loseProgress(m.App, admin.NothingLost)

	m.Submit(admin.NothingLost, admin.Done)
	m.Clock.Advance(time.Hour)
	m.Drain()
	wantState(m, retrytype.StateSucceeded)
}
