package retryproof_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func (u *topUp) pruneAfterRetention() {
	u.Helper()
	u.clock.Advance(4 * month)
	u.must(errOf(u.step("prune")))
}

func TestTombstone_StillStopsRetries(t *testing.T) {
	t.Parallel()
	for name, secrets := range map[string][]string{"plain": nil, "keyed": {"0123456789abcdef0123456789abcdef"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newTopUp(newApp(t, func(c *retryproof.Config) { c.FingerprintSecrets = secrets }))
			declined, voided := retrytype.Scope{Key: "declined"}, retrytype.Scope{Key: "voided"}
			u.must(u.do())
			u.call = func() error { return &retryproof.Failure{Message: "ann@example.com"} }
			_, _ = u.op.Do(t.Context(), declined, 10)
			_, _, _ = u.op.Void(t.Context(), voided)
			u.pruneAfterRetention()

			u.wantError(u.do(), retrytype.Done, retrytype.CodeResultExpired)
			u.wantError(errOf(u.op.Do(t.Context(), scope, 11)), retrytype.NotDone, retrytype.CodeKeyReused)
			u.wantError(errOf(u.op.Do(t.Context(), declined, 10)), retrytype.NotDone, retrytype.CodeFailed)
			u.wantError(errOf(u.op.Do(t.Context(), voided, 10)), retrytype.NotDone, retrytype.CodeVoid)
			equal(t, "calls", len(u.keys), 2)
			equal(t, "record", u.record(), retryproof.Record[int]{ID: u.id, State: retrytype.StateSucceeded})

			report := retryproof.Report[string]{Source: "webhook", Err: &retryproof.Failure{}}
			got, err := u.op.Report(t.Context(), u.id, report)
			u.must(err)
			equal(t, "contradicting report", got, retryproof.ReportConflict)
			u.wantError(u.do(), retrytype.Done, retrytype.CodeResultExpired)
		})
	}
}

func TestTombstone_SparesUnresolvedAndBusinessRecords(t *testing.T) {
	t.Parallel()
	kept := newTopUp(newApp(t), func(op *topUpOperation) { op.KeepForever = true })
	kept.must(kept.do())

	for _, u := range []*topUp{kept, newUnknown(t)} {
		u.pruneAfterRetention()
		equal(t, "input", u.record().Input, 10)
	}
}

func TestTombstone_EndsOnlyOnRequest(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t), func(op *topUpOperation) { op.TombstoneRetention = 2 * month })
	u.must(u.do())

	u.pruneAfterRetention()
	u.wantError(u.do(), retrytype.Done, retrytype.CodeResultExpired)
	u.pruneAfterRetention()
	u.must(u.do())
	equal(t, "calls", len(u.keys), 2)
}

func TestDo_TakesFreedKeyWhileKeyStoreIsDown(t *testing.T) {
	t.Parallel()
	keys := &faultyDB{Store: memory.New()}
	u := newTopUp(newApp(t, func(c *retryproof.Config) { c.KeyStore = keys }))
	u.wantError(u.doWith(retryproof.NoEffect(nil)), retrytype.NotDone, retrytype.CodeUnavailable)

	keys.fail()
	u.must(u.do())
	u.wantSucceeded(2)
}

func TestVoid_StrongClaimAloneIsNotReportedAsVoid(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t, func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = memory.New(), true }))
	m.db.intercept = func(name string, call func() error) error {
		if strings.HasPrefix(name, "operation.") {
			return store.Unavailable(errBoom)
		}
		return call()
	}
	_, _, err := m.op.Void(t.Context(), scope)
	equal(t, "the status check", retrytype.CodeOf(err), retrytype.CodeUnavailable)

	m.db.intercept = nil
	for range 2 {
		_, err = m.op.Do(t.Context(), scope, "ann")
		equal(t, "the request", retrytype.CodeOf(err), retrytype.CodeVoid)
		m.clock.Advance(2 * m.Config().Retention.Results)
	}
}

func TestDo_RecordLostDuringCallIsStoredAgain(t *testing.T) {
	t.Parallel()
	for _, cause := range []error{nil, errBoom} {
		a, calls := newApp(t), 0
		m := newMailer(a, func(op *mailOperation) {
			op.Call = func(ctx context.Context, _, _ string) (string, error) {
				calls++
				a.loseRecord(ctx)
				return "sent", cause
			}
		})

		for range 2 {
			_, err := m.op.Do(t.Context(), scope, "ann")
			equal(t, "succeeded", err == nil, cause == nil)
		}
		equal(t, "calls", calls, 1)
	}
}

func TestStart_RecordLostDuringCallIsStoredAgain(t *testing.T) {
	t.Parallel()
	for want, cause := range map[retrytype.State]error{
		retrytype.StateSucceeded: nil,
		retrytype.StateFailed:    &retryproof.Failure{Code: "declined"},
		retrytype.StateUnknown:   errBoom,
	} {
		a := newApp(t)
		m := newMailer(a, func(op *mailOperation) {
			op.Call = func(ctx context.Context, _, _ string) (string, error) {
				a.loseRecord(ctx)
				return "sent", cause
			}
		})
		m.must(m.start("ann"))
		m.wantStep("recover:mail", 1)

		m.must(m.start("ann"))
		equal(t, "state after the second Start", m.storedState(), want)
	}
}

func TestStart_RecordLostDuringFailedCallGetsItsCopy(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	m := newMailer(a, func(op *mailOperation) {
		op.Repeat = retryproof.UpTo(2)
		op.Call = func(ctx context.Context, _, _ string) (string, error) {
			if attempt, _ := retryproof.AttemptFromContext(ctx); attempt.Repeat {
				return "sent", nil
			}
			a.loseRecord(ctx)
			return "", errBoom
		}
	})
	m.must(m.start("ann"))
	m.wantStep("recover:mail", 1)

	m.clock.Advance(time.Minute)
	m.wantStep("recover:mail", 1)
	equal(t, "state", m.storedState(), retrytype.StateSucceeded)
}

// loseRecord deletes the record of the running call, as a failover could.
func (a *app) loseRecord(ctx context.Context) {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	a.must(a.db.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		tx.SetRow(engine.RecordsTable().At(store.S(attempt.ID)), nil)
		return nil
	}}))
}
