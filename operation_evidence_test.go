package retryproof_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// These tests check that what is known about a call is neither lost nor invented.

func TestOperation_KeepsReplyWhenCommitFailsAfterLeaseExpired(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	u := newTopUp(a, neverRepeat, func(op *topUpOperation) { op.Lookup = nil })
	u.commitErr = errBoom
	u.call = func() error { // the call and a blocked Commit together outlast the lease
		a.clock.Advance(12 * time.Second)
		a.wantFinished("recover:top-up", 0)
		return nil
	}
	u.wantUnknown(u.do())

	u.commitErr = nil
	a.clock.Advance(time.Hour)
	a.wantFinished("recover:top-up", 1)
	a.wantBalance("ann", 10)
}

func (u *topUp) resolveAs(state retrytype.State) error {
	return u.op.Resolve(u.Context(), u.id, retryproof.Resolution[string]{State: state, Reply: "ch_1", Actor: "olga", Reason: "checked"})
}

func TestOperation_SavedSuccessOutweighsVoidAndReportedFailure(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.commitErr = errBoom
	u.wantUnknown(u.do())

	u.wantError(u.resolveAs(retrytype.StateVoid), retrytype.NotDone, retrytype.CodeStateChanged)
	result, err := u.op.Report(t.Context(), u.id, retryproof.Report[string]{Source: "webhook", Err: &retryproof.Failure{}})
	u.must(err)
	equal(t, "result of the report", result, retryproof.ReportConflict)

	u.commitErr = nil
	u.clock.Advance(time.Hour)
	u.wantFinished("recover:top-up", 1)
	u.wantBalance("ann", 10)
}

func TestResolve_FailingSavedSuccessOpensConflict(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.commitErr = errBoom
	u.wantUnknown(u.do())

	u.must(u.resolveAs(retrytype.StateFailed))
	equal(t, "conflicts", u.stats().Conflicts, 1)
}

func TestResolve_AcceptsPendingOperationAfterCrash(t *testing.T) {
	t.Parallel()
	for _, state := range []retrytype.State{retrytype.StateSucceeded, retrytype.StateVoid} {
		u := newTopUp(newApp(t))
		u.must(errOf(u.op.Restore(t.Context(), scope, 10, start)))
		u.wantError(u.resolveAs(state), retrytype.NotDone, retrytype.CodeStateChanged)

		u.clock.Advance(time.Hour)
		u.must(u.resolveAs(state))
	}
}

func TestOperation_CommitThatEndsTransactionIsRepeatedOnlyByOperator(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	runs := 0
	u.db.intercept = func(name string, call func() error) error {
		err := call()
		if errors.Is(err, errBoom) { // as a driver reports a COMMIT on the raw connection
			runs++
			return store.Ended(nil)
		}
		return err
	}
	u.commitErr = errBoom
	u.wantUnknown(u.do())

	u.clock.Advance(time.Hour)
	_, _ = u.step("recover:top-up")
	_, _ = u.op.Report(t.Context(), u.id, retryproof.Report[string]{Source: "webhook", Reply: "ch_1"})
	equal(t, "runs of Commit", runs, 1)
	equal(t, "conflicts", u.stats().Conflicts, 1)
	u.wantEvent("operation conflict")

	u.commitErr = nil
	u.must(u.op.RetryNow(t.Context(), u.id, "olga"))
	u.clock.Advance(time.Minute)
	u.wantFinished("recover:top-up", 1)
	u.wantBalance("ann", 10)
}

// blobMeter counts the bytes that lists would return from a driver that applies List.MaxBlob.
type blobMeter struct {
	*faultyDB
	bytes int
}

func (m *blobMeter) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := m.Store.List(ctx, l)
	for _, value := range slices.Concat(rows...) {
		if value.Kind != store.Blob || l.MaxBlob == 0 || len(value.Text) <= l.MaxBlob {
			m.bytes += len(value.Text)
		}
	}
	return rows, err
}

func TestRecovery_IdlePollDoesNotReadInputs(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	db := &blobMeter{faultyDB: a.db}
	var err error
	a.Client, err = retryproof.New(db, a.Config())
	a.must(err)
	op, err := retryproof.Define(a.Client, "pay", retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, string) (string, error) { return "", errBoom },
	})
	a.must(err)

	a.must(errOf(op.Restore(t.Context(), scope, strings.Repeat("x", 200_000), start)))
	a.wantStep("recover:pay", 0)
	a.atMost("bytes read", int64(db.bytes), 1000)
}

// wantLookupState checks the state of an operation whose call was lost, after Lookup has returned (reply, nil).
func wantLookupState[R any](t *testing.T, reply R, want retrytype.State) {
	t.Helper()
	a := newApp(t)
	op, err := retryproof.Define(a.Client, "pay", retryproof.Operation[store.DB, int, R, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (R, error) { return reply, errBoom },
		Lookup: func(context.Context, string, int) (R, error) { return reply, nil },
		Commit: func(ctx context.Context, tx store.DB, amount int, _ R) (int, error) {
			return amount, credit(ctx, tx, "ann", amount)
		},
	})
	a.must(err)
	a.wantError(errOf(op.Do(t.Context(), scope, 3000)), retrytype.Unknown, retrytype.CodeUnknown)
	_, _ = a.step("recover:pay")

	record, err := op.Get(t.Context(), op.ID(scope))
	a.must(err)
	equal(t, fmt.Sprintf("state after the reply %#v", reply), record.State, want)
}

func TestLookup_EmptyReplyIsNotEvidence(t *testing.T) {
	t.Parallel()
	type charge struct{ id string }
	wantLookupState(t, (*charge)(nil), retrytype.StateUnknown)
	wantLookupState(t, charge{}, retrytype.StateUnknown)
	wantLookupState(t, []charge{}, retrytype.StateUnknown)
	wantLookupState(t, "", retrytype.StateUnknown)
	wantLookupState(t, false, retrytype.StateUnknown)

	wantLookupState(t, &charge{"ch_1"}, retrytype.StateSucceeded)
	wantLookupState(t, struct{}{}, retrytype.StateSucceeded)
}
