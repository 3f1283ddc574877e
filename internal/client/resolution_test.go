package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// These tests check that what is known about a call is neither lost nor invented.

func TestOperation_KeepsReplyWhenCommitFailsAfterLeaseExpired(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	u := apptest.NewTopUp(a, apptest.NeverRepeat, func(op *apptest.TopUpOperation) { op.Lookup = nil })
	u.CommitErr = apptest.ErrBoom
	u.Call = func() error { // the call and a blocked Commit together outlast the lease
		a.Clock.Advance(12 * time.Second)
		a.WantFinished("recover:top-up", 0)
		return nil
	}
	u.WantUnknown(u.Do())

	u.CommitErr = nil
	a.Clock.Advance(time.Hour)
	a.WantFinished("recover:top-up", 1)
	a.WantBalance("ann", 10)
}

func TestOperation_SavedSuccessOutweighsVoidAndReportedFailure(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.CommitErr = apptest.ErrBoom
	u.WantUnknown(u.Do())

	u.WantError(u.ResolveAs(retrytype.StateVoid), retrytype.NotDone, retrytype.CodeStateChanged)
	result, err := u.Op.Report(t.Context(), u.ID, retryproof.Report[string]{Source: "webhook", Err: &retryproof.Failure{}})
	u.Must(err)
	apptest.Equal(t, "result of the report", result, retryproof.ReportConflict)

	u.CommitErr = nil
	u.Clock.Advance(time.Hour)
	u.WantFinished("recover:top-up", 1)
	u.WantBalance("ann", 10)
}

func TestResolve_FailingSavedSuccessOpensConflict(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.CommitErr = apptest.ErrBoom
	u.WantUnknown(u.Do())

	// This operator may have checked the provider before the call arrived.
	u.WantError(u.ResolveAs(retrytype.StateFailed), retrytype.NotDone, retrytype.CodeStateChanged)

	u.Clock.Advance(2 * time.Minute)
	u.Must(u.ResolveAs(retrytype.StateFailed))
	apptest.Equal(t, "conflicts", u.Stats().Conflicts, 1)
}

func TestResolve_MistakenSuccessDoesNotReplaceProvidersReply(t *testing.T) {
	t.Parallel()
	sources := map[string]func(*apptest.TopUp){
		"call": func(u *apptest.TopUp) { u.WantUnknown(u.Do()) },
		"late lookup": func(u *apptest.TopUp) {
			u.WantUnknown(u.DoWith(apptest.ErrBoom))
			u.Clock.Advance(time.Hour)
			_, _ = u.Step("recover:top-up")
		},
		"webhook": func(u *apptest.TopUp) {
			u.WantUnknown(u.DoWith(apptest.ErrBoom))
			_, _ = u.Op.Report(u.Context(), u.ID, retryproof.Report[string]{Source: "webhook", Reply: "ch_1"})
		},
	}
	for source, reportSuccess := range sources {
		t.Run(source, func(t *testing.T) {
			t.Parallel()
			u := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat)
			u.LookupErr = nil
			u.CommitErr = apptest.ErrBoom
			reportSuccess(u)
			u.CommitErr = nil

			mistake := retryproof.Resolution[string]{State: retrytype.StateSucceeded, Reply: "ch_other", Actor: "olga", Reason: "checked"}
			u.WantError(u.Op.Resolve(t.Context(), u.ID, mistake), retrytype.NotDone, retrytype.CodeStateChanged)

			u.Clock.Advance(time.Hour)
			u.Drain()
			u.WantSucceeded(1)
		})
	}
}

func TestResolve_SuccessNeedsForceIfProviderContradictsItself(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat)
	u.WantUnknown(u.DoWith(apptest.ErrBoom))

	// A webhook reports a success, which Commit rejects. The search then shows a decline.
	u.CommitErr = apptest.ErrBoom
	_, _ = u.Op.Report(u.Context(), u.ID, retryproof.Report[string]{Source: "webhook", Reply: "ch_1"})
	u.CommitErr, u.LookupErr = nil, &retryproof.Failure{Code: "declined"}

	success := retryproof.Resolution[string]{State: retrytype.StateSucceeded, Reply: "ch_1", Actor: "olga", Reason: "checked"}
	u.WantError(u.Op.Resolve(t.Context(), u.ID, success), retrytype.NotDone, retrytype.CodeStateChanged)
	apptest.Equal(t, "conflicts", u.Stats().Conflicts, 1)

	success.Force = true
	u.Must(u.Op.Resolve(t.Context(), u.ID, success))
	u.WantBalance("ann", 10)
}

func TestResolve_RepeatIsComparedWithTheLatestResolution(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Abort = nil }) // so it can be called again
	m.Send = func() error { return apptest.ErrBoom }
	failAs := func(code string) error {
		return m.Op.Resolve(t.Context(), m.Op.ID(apptest.Scope), retryproof.Resolution[string]{
			State:   retrytype.StateFailed,
			Failure: &retryproof.Failure{Code: code},
			Actor:   "olga",
			Reason:  "checked",
		})
	}

	m.Must(m.Start("ann"))
	m.After(0, 1, retrytype.StateUnknown)
	m.Clock.Advance(time.Hour)
	m.Must(failAs("bounced"))

	m.Submit(admin.CallAgain, admin.Done)
	m.After(time.Minute, 2, retrytype.StateUnknown)
	m.Clock.Advance(time.Hour)
	m.Must(failAs("blocked"))

	m.Must(failAs("blocked"))
	m.WantError(failAs("bounced"), retrytype.NotDone, retrytype.CodeStateChanged)
}

func TestResolve_ForceReplacesSavedReply(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.CommitErr = apptest.ErrBoom
	u.WantUnknown(u.Do())
	u.CommitErr = nil

	corrected := retryproof.Resolution[string]{State: retrytype.StateSucceeded, Reply: "ch_2", Actor: "olga", Reason: "checked", Force: true}
	u.Must(u.Op.Resolve(t.Context(), u.ID, corrected))
	receipt, err := u.Op.Do(t.Context(), apptest.Scope, 10)
	u.Must(err)
	apptest.Equal(t, "result", receipt, "receipt ch_2")
}

func TestResolve_ForceNeedsAReleaseThatCanSearch(t *testing.T) {
	t.Parallel()
	type (
		order        struct{ Amount int }
		orderWithTip struct{ Amount, Tip int }
	)
	a := apptest.NewApp(t)
	newer, older := defineSearchable[orderWithTip](a), defineSearchable[order](a.Replica())
	_, err := newer.Do(t.Context(), apptest.Scope, orderWithTip{Amount: 30, Tip: 3})
	a.WantError(err, retrytype.Unknown, retrytype.CodeUnknown)
	a.Clock.Advance(time.Hour)

	id := newer.ID(apptest.Scope)
	mistake := retryproof.Resolution[string]{State: retrytype.StateVoid, Actor: "olga", Reason: "checked", Force: true}
	a.WantError(older.Resolve(t.Context(), id, mistake), retrytype.NotDone, retrytype.CodeStateChanged)
	a.WantError(newer.Resolve(t.Context(), id, mistake), retrytype.NotDone, retrytype.CodeStateChanged)

	record, err := newer.Get(t.Context(), id)
	a.Must(err)
	apptest.Equal(t, "state", record.State, retrytype.StateSucceeded)
}

// defineSearchable defines an operation whose call takes effect, but loses its reply.
func defineSearchable[In any](a *apptest.App) *retryproof.Runner[store.DB, In, string, string] {
	op, err := retryproof.Define(a.Client, "charge", retryproof.Operation[store.DB, In, string, string]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, In) (string, error) { return "", apptest.ErrBoom },
		Lookup: func(context.Context, string, In) (string, error) { return "ch_1", nil },
	})
	a.Must(err)
	return op
}

func TestResolve_AcceptsPendingOperationAfterCrash(t *testing.T) {
	t.Parallel()
	for _, state := range []retrytype.State{retrytype.StateSucceeded, retrytype.StateVoid} {
		u := apptest.NewTopUp(apptest.NewApp(t))
		u.Must(apptest.ErrOf(restore.Request(t.Context(), u.Op, apptest.Scope, 10, apptest.Epoch)))
		u.WantError(u.ResolveAs(state), retrytype.NotDone, retrytype.CodeStateChanged)

		u.Clock.Advance(time.Hour)
		u.Must(u.ResolveAs(state))
	}
}

func TestOperation_CommitThatEndsTransactionIsRepeatedOnlyByOperator(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	runs := 0
	u.Database.Intercept = func(name string, call func() error) error {
		err := call()
		if errors.Is(err, apptest.ErrBoom) { // as a driver reports a COMMIT on the raw connection
			runs++
			return store.Ended(nil)
		}
		return err
	}
	u.CommitErr = apptest.ErrBoom
	u.WantUnknown(u.Do())

	u.Clock.Advance(time.Hour)
	_, _ = u.Step("recover:top-up")
	_, _ = u.Op.Report(t.Context(), u.ID, retryproof.Report[string]{Source: "webhook", Reply: "ch_1"})
	apptest.Equal(t, "runs of Commit", runs, 1)
	apptest.Equal(t, "conflicts", u.Stats().Conflicts, 1)
	u.WantEvent("operation conflict")

	u.CommitErr = nil
	u.Must(u.Op.RetryNow(t.Context(), u.ID, "olga"))
	u.Clock.Advance(time.Minute)
	u.WantFinished("recover:top-up", 1)
	u.WantBalance("ann", 10)
}

// blobMeter counts the bytes that lists would return from a driver that applies List.MaxBlob.
type blobMeter struct {
	*apptest.FaultyDB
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
	a := apptest.NewApp(t)
	db := &blobMeter{FaultyDB: a.Database}
	var err error
	a.Client, err = retryproof.New(db, a.Config())
	a.Must(err)
	op, err := retryproof.Define(a.Client, "pay", retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, string) (string, error) { return "", apptest.ErrBoom },
	})
	a.Must(err)

	a.Must(apptest.ErrOf(restore.Request(t.Context(), op, apptest.Scope, strings.Repeat("x", 200_000), apptest.Epoch)))
	a.WantStep("recover:pay", 0)
	a.AtMost("bytes read", int64(db.bytes), 1000)
}

// wantLookupState checks the state of an operation whose call was lost, after Lookup has returned (reply, nil).
func wantLookupState[R any](t *testing.T, reply R, want retrytype.State) {
	t.Helper()
	a := apptest.NewApp(t)
	op, err := retryproof.Define(a.Client, "pay", retryproof.Operation[store.DB, int, R, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (R, error) { return reply, apptest.ErrBoom },
		Lookup: func(context.Context, string, int) (R, error) { return reply, nil },
		Commit: func(ctx context.Context, tx store.DB, amount int, _ R) (int, error) {
			return amount, apptest.Credit(ctx, tx, "ann", amount)
		},
	})
	a.Must(err)
	a.WantError(apptest.ErrOf(op.Do(t.Context(), apptest.Scope, 3000)), retrytype.Unknown, retrytype.CodeUnknown)
	_, _ = a.Step("recover:pay")

	record, err := op.Get(t.Context(), op.ID(apptest.Scope))
	a.Must(err)
	apptest.Equal(t, fmt.Sprintf("state after the reply %#v", reply), record.State, want)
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

func TestReport_WithoutEventIDIsNeverDuplicate(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.WantUnknown(u.DoWith(apptest.ErrBoom))

	for _, err := range []error{apptest.ErrBoom, nil} {
		u.Must(apptest.ErrOf(u.Op.Report(t.Context(), u.ID, retryproof.Report[string]{Source: "poll", Reply: "ch_1", Err: err})))
	}
	u.WantSucceeded(1)
}
