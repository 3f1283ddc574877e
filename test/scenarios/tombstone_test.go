package scenarios

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func pruneAfterRetention(u *apptest.TopUp) {
	u.Helper()
	u.Clock.Advance(4 * apptest.Month)
	u.Must(apptest.ErrOf(u.Step("prune")))
}

func TestTombstone_StillStopsRetries(t *testing.T) {
	t.Parallel()
	for name, secrets := range map[string][]string{"plain": nil, "keyed": {"0123456789abcdef0123456789abcdef"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := apptest.NewTopUp(apptest.NewApp(t, func(c *retryproof.Config) { c.FingerprintSecrets = secrets }))
			declined, voided := retrytype.Scope{Key: "declined"}, retrytype.Scope{Key: "voided"}
			u.Must(u.Do())
			u.Call = func() error { return &retryproof.Failure{Message: "ann@example.com"} }
			_, _ = u.Op.Do(t.Context(), declined, 10)
			_, _, _ = u.Op.Void(t.Context(), voided)
			pruneAfterRetention(u)

			u.WantError(u.Do(), retrytype.Done, retrytype.CodeResultExpired)
			u.WantError(apptest.ErrOf(u.Op.Do(t.Context(), apptest.Scope, 11)), retrytype.NotDone, retrytype.CodeKeyReused)
			u.WantError(apptest.ErrOf(u.Op.Do(t.Context(), declined, 10)), retrytype.NotDone, retrytype.CodeFailed)
			u.WantError(apptest.ErrOf(u.Op.Do(t.Context(), voided, 10)), retrytype.NotDone, retrytype.CodeVoid)
			apptest.Equal(t, "calls", len(u.Keys), 2)
			apptest.Equal(t, "record", u.Record(), retryproof.Record[int]{ID: u.ID, State: retrytype.StateSucceeded})

			report := retryproof.Report[string]{Source: "webhook", Err: &retryproof.Failure{}}
			got, err := u.Op.Report(t.Context(), u.ID, report)
			u.Must(err)
			apptest.Equal(t, "contradicting report", got, retryproof.ReportConflict)
			u.WantError(u.Do(), retrytype.Done, retrytype.CodeResultExpired)
		})
	}
}

func TestTombstone_SparesUnresolvedAndBusinessRecords(t *testing.T) {
	t.Parallel()
	kept := apptest.NewTopUp(apptest.NewApp(t), func(op *apptest.TopUpOperation) { op.KeepForever = true })
	kept.Must(kept.Do())

	for _, u := range []*apptest.TopUp{kept, apptest.NewUnknown(t)} {
		pruneAfterRetention(u)
		apptest.Equal(t, "input", u.Record().Input, 10)
	}
}

func TestTombstone_EndsOnlyOnRequest(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t), func(op *apptest.TopUpOperation) { op.TombstoneRetention = 2 * apptest.Month })
	u.Must(u.Do())

	pruneAfterRetention(u)
	u.WantError(u.Do(), retrytype.Done, retrytype.CodeResultExpired)
	pruneAfterRetention(u)
	u.Must(u.Do())
	apptest.Equal(t, "calls", len(u.Keys), 2)
}

func TestDo_TakesFreedKeyWhileKeyStoreIsDown(t *testing.T) {
	t.Parallel()
	keys := &apptest.FaultyDB{T: t, Store: memory.New()}
	u := apptest.NewTopUp(apptest.NewApp(t, func(c *retryproof.Config) { c.KeyStore = keys }))
	u.WantError(u.DoWith(retryproof.NoEffect(nil)), retrytype.NotDone, retrytype.CodeUnavailable)

	keys.Fail()
	u.Must(u.Do())
	u.WantSucceeded(2)
}

func TestVoid_StrongClaimAloneIsNotReportedAsVoid(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t, func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = memory.New(), true }))
	m.Database.Intercept = func(name string, call func() error) error {
		if strings.HasPrefix(name, "operation.") {
			return store.Unavailable(apptest.ErrBoom)
		}
		return call()
	}
	_, _, err := m.Op.Void(t.Context(), apptest.Scope)
	apptest.Equal(t, "the status check", retrytype.CodeOf(err), retrytype.CodeUnavailable)

	m.Database.Intercept = nil
	for range 2 {
		_, err = m.Op.Do(t.Context(), apptest.Scope, "ann")
		apptest.Equal(t, "the request", retrytype.CodeOf(err), retrytype.CodeVoid)
		m.Clock.Advance(2 * m.Config().Retention.Results)
	}
}

func TestDo_RecordLostDuringCallIsStoredAgain(t *testing.T) {
	t.Parallel()
	for _, cause := range []error{nil, apptest.ErrBoom} {
		a, calls := apptest.NewApp(t), 0
		m := apptest.NewMailer(a, func(op *apptest.MailOperation) {
			op.Call = func(ctx context.Context, _, _ string) (string, error) {
				calls++
				loseRecord(ctx, a)
				return "sent", cause
			}
		})

		for range 2 {
			_, err := m.Op.Do(t.Context(), apptest.Scope, "ann")
			apptest.Equal(t, "succeeded", err == nil, cause == nil)
		}
		apptest.Equal(t, "calls", calls, 1)
	}
}

func TestDo_RecordLostDuringCallIsStoredAgainIfCheckMissesIt(t *testing.T) {
	t.Parallel()
	a, calls := apptest.NewApp(t), 0
	restore.RequireCheck(a.Client, func(context.Context, bool) error { return nil })
	m := apptest.NewMailer(a, func(op *apptest.MailOperation) {
		op.Call = func(ctx context.Context, _, _ string) (string, error) {
			calls++
			loseRecord(ctx, a)
			return "sent", nil
		}
	})

	for range 2 {
		m.Must(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")))
	}
	apptest.Equal(t, "calls", calls, 1)
}

func TestStart_RecordLostDuringCallIsStoredAgain(t *testing.T) {
	t.Parallel()
	for want, cause := range map[retrytype.State]error{
		retrytype.StateSucceeded: nil,
		retrytype.StateFailed:    &retryproof.Failure{Code: "declined"},
		retrytype.StateUnknown:   apptest.ErrBoom,
	} {
		a := apptest.NewApp(t)
		m := apptest.NewMailer(a, func(op *apptest.MailOperation) {
			op.Call = func(ctx context.Context, _, _ string) (string, error) {
				loseRecord(ctx, a)
				return "sent", cause
			}
		})
		m.Must(m.Start("ann"))
		m.WantStep("recover:mail", 1)

		m.Must(m.Start("ann"))
		apptest.Equal(t, "state after the second Start", storedState(m), want)
	}
}

func TestStart_RecordLostDuringFailedCallGetsItsCopy(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	m := apptest.NewMailer(a, func(op *apptest.MailOperation) {
		op.Repeat = retryproof.UpTo(2)
		op.Call = func(ctx context.Context, _, _ string) (string, error) {
			if attempt, _ := retryproof.AttemptFromContext(ctx); attempt.Repeat {
				return "sent", nil
			}
			loseRecord(ctx, a)
			return "", apptest.ErrBoom
		}
	})
	m.Must(m.Start("ann"))
	m.WantStep("recover:mail", 1)

	m.Clock.Advance(2 * time.Minute)
	m.WantStep("recover:mail", 1)
	apptest.Equal(t, "state", storedState(m), retrytype.StateSucceeded)
}

// The snapshot has the key as an earlier, rejected request has left it.
func TestRecovery_RecordLostDuringCallTakesItsFreedKeyAgain(t *testing.T) {
	t.Parallel()
	for _, cause := range []error{nil, apptest.ErrBoom} {
		u := apptest.NewTopUp(apptest.NewApp(t))
		apptest.Equal(t, "outcome", retrytype.OutcomeOf(u.DoWith(retryproof.NoEffect(apptest.ErrDown))), retrytype.NotDone)
		rewind := u.Snapshot()
		u.WantUnknown(u.DoWith(apptest.ErrBoom))

		u.Call = func() error {
			rewind()
			return cause
		}
		u.Clock.Advance(time.Minute)
		u.WantStep("recover:top-up", 1)
		if cause == nil {
			u.WantSucceeded(3)
			wantEvidence(u, "resolution")
			continue
		}

		apptest.Equal(t, "state", u.Record().State, retrytype.StateUnknown)
		u.DrainFor(time.Minute)
		u.WantSucceeded(4)
	}
}

// loseRecord deletes the record of the running call, as a failover could.
func loseRecord(ctx context.Context, a *apptest.App) {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	a.Must(a.Database.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		tx.SetRow(engine.RecordsTable().At(store.S(attempt.ID)), nil)
		return nil
	}}))
}
