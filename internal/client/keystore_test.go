package client_test

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func newCachedTopUp(t *testing.T, configure ...func(*apptest.TopUpOperation)) *apptest.TopUp {
	t.Helper()
	return apptest.NewTopUp(apptest.NewApp(t, withKeyStore(memory.New(), false)), configure...)
}

func TestKeyStore_ReplaysNoSuccessAfterAnUnnoticedLoss(t *testing.T) {
	t.Parallel()
	u := newCachedTopUp(t)
	rewind := u.Snapshot()
	u.Must(u.Do())
	rewind()

	u.WantError(u.Do(), retrytype.Unknown, retrytype.CodeInProgress)
	u.WantError(voidTopUp(u), retrytype.Unknown, retrytype.CodeInProgress)
	u.WantBalance("ann", 0)

	u.Clock.Advance(time.Minute)
	u.Must(u.Do())
	u.WantSucceeded(2) // the provider deduplicates the second call
}

func TestKeyStore_KeepsAnUnnoticedLossFromRepeatingACall(t *testing.T) {
	t.Parallel()
	u := newCachedTopUp(t, apptest.NeverRepeat)
	rewind := u.Snapshot()
	u.Must(u.Do())
	rewind()

	u.Clock.Advance(time.Minute)
	u.WantUnknown(u.Do())
	u.LookupErr = nil
	u.RecoverAfter(time.Minute, 1)
	u.WantSucceeded(1)
}

func TestKeyStore_ReplaysNoOutcomeThatItsRecordHasLost(t *testing.T) {
	t.Parallel()
	for _, outcome := range []error{nil, &retryproof.Failure{Code: "declined"}} {
		u := newCachedTopUp(t)
		var rewind func()
		u.Call = func() error {
			rewind = u.Snapshot()
			return outcome
		}
		apptest.Equal(t, "succeeded", u.Do() == nil, outcome == nil)
		rewind()

		u.WantError(u.Do(), retrytype.Unknown, retrytype.CodeInProgress)
		u.WantError(voidTopUp(u), retrytype.Unknown, retrytype.CodeInProgress)
	}
}

func TestKeyStore_ReplaysWhileTheDatabaseIsDown(t *testing.T) {
	t.Parallel()
	u := newCachedTopUp(t)
	u.Must(u.Do())

	u.Database.Fail()
	receipt, err := u.Op.Do(t.Context(), apptest.Scope, 10)
	u.Must(err)
	apptest.Equal(t, "result", receipt, "receipt ch_1")
	apptest.Equal(t, "calls", len(u.Keys), 1)
}

// The snapshot has the key as an earlier, rejected request has left it.
func TestKeyStore_ResultOutranksAFreedKeyThatALossBringsBack(t *testing.T) {
	t.Parallel()
	for _, noticed := range []bool{false, true} {
		m := apptest.WatchedMailer(apptest.NewApp(t, withKeyStore(memory.New(), false)))
		do := func() error { return apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")) }
		m.Send = func() error { return retryproof.NoEffect(apptest.ErrDown) }
		apptest.Equal(t, "the first request", retrytype.OutcomeOf(do()), retrytype.NotDone)

		rewind := m.Snapshot()
		m.Send = func() error { return nil }
		m.Must(do())
		rewind()
		if noticed {
			m.SwitchOver()
		}
		m.Clock.Advance(time.Minute)

		_, _, err := m.Op.Void(t.Context(), apptest.Scope)
		apptest.Equal(t, "status check", retrytype.OutcomeOf(err), retrytype.Unknown)
		m.WantError(do(), retrytype.Unknown, retrytype.CodeUnknown)
		apptest.Equal(t, "calls", m.Calls, 2)
	}
}

func TestKeyStore_PromisesAResultNoLongerThanItsRecord(t *testing.T) {
	t.Parallel()
	u := newCachedTopUp(t)
	u.Must(u.Do())
	u.Clock.Advance(u.Config().Retention.Operations - time.Hour)
	u.Must(u.Do()) // this claims the key anew

	var info retryproof.Info
	u.Must(apptest.ErrOf(u.Op.Do(t.Context(), apptest.Scope, 10, retryproof.WithInfo(&info))))
	apptest.Equal(t, "time left", info.ExpiresAt.Sub(u.Clock.Now()), time.Hour)
}

// newLostMail returns a mailer whose database has lost a mail that the key store remembers.
func newLostMail(t *testing.T) (m *apptest.Mailer, retry, statusCheck func() error) {
	t.Helper()
	m = apptest.NewMailer(apptest.NewApp(t, withKeyStore(memory.New(), false)))
	retry = func() error { return apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")) }
	statusCheck = func() error {
		_, _, err := m.Op.Void(t.Context(), apptest.Scope)
		return err
	}

	rewind := m.Snapshot()
	m.Must(retry())
	rewind()
	m.Clock.Advance(time.Minute)
	return m, retry, statusCheck
}

func TestKeyStore_RemembersALostCallUntilItsRecordIsStoredAgain(t *testing.T) {
	t.Parallel()
	m, retry, _ := newLostMail(t)
	m.Database.On("operation.takeover", func(func() error) error { return store.Unavailable(apptest.ErrBoom) })
	m.WantError(retry(), retrytype.Unknown, retrytype.CodeUnavailable)

	m.WantError(retry(), retrytype.Unknown, retrytype.CodeUnknown)
	apptest.Equal(t, "calls", m.Calls, 1)
}

func TestKeyStore_VoidsNoLostCallWhileItsRecordIsStoredAgain(t *testing.T) {
	t.Parallel()
	m, retry, statusCheck := newLostMail(t)
	m.Database.On("operation.takeover", func(call func() error) error {
		m.WantError(statusCheck(), retrytype.Unknown, retrytype.CodeInProgress)
		return call()
	})

	m.WantError(retry(), retrytype.Unknown, retrytype.CodeUnknown)
	apptest.Equal(t, "calls", m.Calls, 1)
}

func TestKeyStore_TakesNoDeletedTombstoneForALoss(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t, withKeyStore(memory.New(), false)), func(op *apptest.MailOperation) {
		op.TombstoneRetention = 24 * time.Hour
	})

	// The second and third requests are retries, just before and after the record has become a tombstone.
	for _, wait := range []time.Duration{0, m.Config().Retention.Operations - time.Hour, 2 * time.Hour} {
		m.Clock.Advance(wait)
		m.Drain()
		_, err := m.Op.Do(t.Context(), apptest.Scope, "ann")
		apptest.Equal(t, "outcome", retrytype.OutcomeOf(err), retrytype.Done)
	}

	m.Clock.Advance(48 * time.Hour)
	m.Drain()
	m.Must(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")))
	apptest.Equal(t, "calls", m.Calls, 2)
}
