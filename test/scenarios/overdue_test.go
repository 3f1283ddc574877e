package scenarios

// These tests restore a snapshot that the library cannot detect.

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestSearchLag_FindsTheCallsOfAnUndetectedRestore(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		giveUpAt           time.Time
		searchErr, callErr error // in the first minutes after the restore
	}{
		"healthy provider":  {},
		"past its deadline": {giveUpAt: apptest.Epoch.Add(time.Minute)},
		"throttled search":  {searchErr: retryproof.Throttled(time.Second)},
		"provider is down":  {searchErr: apptest.ErrBoom, callErr: retryproof.NoEffect(apptest.ErrBoom)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var bank searchableBank
			var searchErr, callErr error
			m := apptest.NewMailer(apptest.NewApp(t), bank.configure, func(op *apptest.MailOperation) {
				op.Call = failWith(&callErr, bank.pay)
				op.Lookup = failWith(&searchErr, bank.find)
			})
			m.Must(m.Start("ann", retryproof.GiveUpAt(test.giveUpAt)))
			rewind := m.Snapshot()
			m.Drain()

			m.Clock.Advance(time.Hour)
			rewind()
			searchErr, callErr = test.searchErr, test.callErr
			m.DrainFor(30 * time.Second)
			searchErr, callErr = nil, nil
			m.DrainFor(2 * time.Minute)

			apptest.Equal(t, "transfers", bank.transfers.Load(), 1)
			wantState(m, retrytype.StateSucceeded)
			m.WantLog("admin restored")
		})
	}
}

type bankFunc = func(ctx context.Context, key, to string) (string, error)

// failWith returns a function that fails while *err is set, and otherwise calls f.
func failWith(err *error, f bankFunc) bankFunc {
	return func(ctx context.Context, key, to string) (string, error) {
		if *err != nil {
			return "", *err
		}
		return f(ctx, key, to)
	}
}

func TestSearchLag_FindsWhatTheCommitOfAFoundCallHadStarted(t *testing.T) {
	t.Parallel()
	var bank searchableBank
	m := apptest.NewMailer(apptest.NewApp(t), bank.configure)
	op := apptest.MailOperation{Repeat: retryproof.Never()}
	bank.configure(&op)
	op.Commit = func(ctx context.Context, tx store.DB, to, reply string) (string, error) {
		return reply, apptest.ErrOf(m.Op.Start(ctx, tx, apptest.Scope, to))
	}
	charge, err := retryproof.Define(m.Client, "charge", op)
	m.Must(err)
	m.Must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(charge.Start(ctx, tx, retrytype.Scope{Key: "order"}, "ann"))
	}))
	rewind := m.Snapshot()
	m.Drain()

	m.Clock.Advance(time.Hour)
	rewind()
	m.Drain()
	apptest.Equal(t, "transfers", bank.transfers.Load(), 2)
	wantState(m, retrytype.StateSucceeded)
}

func TestSearchLag_OnlyOverdueWorkIsLookedUpAndABrokenSearchDoesNotStopIt(t *testing.T) {
	t.Parallel()
	var bank searchableBank
	var lookups atomic.Int64
	m := apptest.NewMailer(apptest.NewApp(t), bank.configure, func(op *apptest.MailOperation) {
		op.Lookup = func(context.Context, string, string) (string, error) {
			lookups.Add(1)
			return "", apptest.ErrBoom
		}
	})

	definePayingChain(m)(0, apptest.Epoch)
	m.Clock.Advance(time.Hour)
	m.Drain()
	apptest.Equal(t, "lookups for the punctual payout of a late job", lookups.Load(), 0)

	startPayouts(m, 50)
	m.Clock.Advance(time.Hour)
	m.Drain()
	apptest.Equal(t, "lookups", lookups.Load(), 50)
	apptest.Equal(t, "transfers", bank.transfers.Load(), 51)
	apptest.Equal(t, "warnings", strings.Count(m.Logs.String(), "level=WARN"), 5)
}

// The lookup ignores its context for longer than the lag, so the next attempt is overdue again.
func TestSearchLag_HangingSearchDelaysOverdueWorkUntilItRecovers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var bank searchableBank
		recoversAt := time.Now().Add(2 * time.Hour)
		app := apptest.NewApp(t, apptest.SystemClock)
		m := apptest.NewMailer(app, bank.configure, func(op *apptest.MailOperation) {
			op.Lookup = func(ctx context.Context, key, to string) (string, error) {
				if time.Now().Before(recoversAt) {
					apptest.Elapse(80 * time.Second)
					return "", apptest.ErrBoom
				}
				return bank.find(ctx, key, to)
			}
		})
		m.Must(m.Start("ann"))
		m.Pass(time.Hour)

		m.Background()
		m.Pass(time.Hour)
		m.WantLog("ignores its context")
		m.WantLog("operation is delayed")

		m.Pass(2 * time.Hour)
		apptest.Equal(t, "transfers", bank.transfers.Load(), 1)
		wantState(m, retrytype.StateSucceeded)
	})
}
