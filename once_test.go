package retryproof_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// deposit credits ann once per scope. during runs inside the transaction and may be nil.
func (a *app) deposit(ctx context.Context, s retrytype.Scope, amount int, during func(context.Context) error, opts ...retryproof.OnceOption) (int, error) {
	return retryproof.Once(ctx, a.Client, s, amount, func(ctx context.Context, tx store.DB) (int, error) {
		err := credit(ctx, tx, "ann", amount)
		if err == nil && during != nil {
			err = during(ctx)
		}
		return amount, err
	}, opts...)
}

func (a *app) deposit10() error { return errOf(a.deposit(a.Context(), scope, 10, nil)) }

func TestOnce_DuplicateReturnsStoredResult(t *testing.T) {
	t.Parallel()
	a := newApp(t)

	for i, process := range []*app{a, a, a.replica()} {
		var info retryproof.Info
		got, err := process.deposit(t.Context(), scope, 10, nil, retryproof.WithInfo(&info))
		a.must(err)
		equal(t, "result", got, 10)
		equal(t, "replayed", info.Replayed, i > 0)
		equal(t, "state", info.State, retrytype.StateSucceeded)
		equal(t, "expiry", info.ExpiresAt, start.Add(month))
	}

	a.wantError(errOf(a.deposit(t.Context(), scope, 11, nil)), retrytype.NotDone, retrytype.CodeKeyReused)
	a.wantBalance("ann", 10)
}

func TestOnce_ScopeAndServiceSeparateKeys(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	for _, s := range []retrytype.Scope{
		scope,
		{Endpoint: "other", Caller: "ann", Key: "k1"},
		{Endpoint: "top-up", Caller: "bob", Key: "k1"},
		{Endpoint: "top-up", Key: "k1"},
		{Endpoint: "top-up", Caller: "ann", Key: "k2"},
	} {
		a.must(errOf(a.deposit(t.Context(), s, 10, nil)))
	}
	a.must(a.replica(asOtherService).deposit10())
	a.wantBalance("ann", 60)
}

func TestOnce_ErrorRollsBackAndFreesKey(t *testing.T) {
	t.Parallel()
	a := newApp(t)

	_, err := a.deposit(t.Context(), scope, 7, func(context.Context) error { return errBoom })
	equal(t, "error", err, errBoom)
	a.must(a.deposit10())
	a.wantBalance("ann", 10)
}

func TestOnce_DefaultRetentionIs30Days(t *testing.T) {
	t.Parallel()
	for _, prune := range []bool{false, true} {
		a := newApp(t)
		a.must(a.deposit10())

		a.clock.Advance(month)
		a.wantStep("prune", 0)
		a.must(a.deposit10())
		a.wantBalance("ann", 10)

		a.clock.Advance(time.Second)
		if prune {
			a.wantStep("prune", 1)
		}
		a.must(a.deposit10())
		a.must(a.deposit10())
		a.wantBalance("ann", 20)
	}
}

func TestOnce_ConcurrentDuplicateCommitsOnce(t *testing.T) {
	t.Parallel()
	a := newApp(t)

	var info retryproof.Info
	_, err := a.deposit(t.Context(), scope, 10, func(context.Context) error {
		_, err := a.deposit(t.Context(), scope, 10, nil, retryproof.WithWait(time.Second))
		a.wantError(err, retrytype.Unknown, retrytype.CodeInProgress)
		equal(t, "waited", a.clock.Now().Sub(start), time.Second)

		// This store has no advisory locks, so another process overtakes the first.
		return a.replica().deposit10()
	}, retryproof.WithInfo(&info))

	a.must(err)
	equal(t, "replayed", info.Replayed, true)
	a.wantBalance("ann", 10)
}

func TestOnce_UnacknowledgedCommit(t *testing.T) {
	t.Parallel()
	for _, outage := range []bool{false, true} {
		a := newApp(t)
		a.db.loseAck("once", outage)

		if err := a.deposit10(); outage {
			a.wantError(err, retrytype.Unknown, retrytype.CodeUnknown)
		} else {
			a.must(err)
		}
		a.must(a.replica().deposit10())
		a.wantBalance("ann", 10)
	}
}

func TestOnce_MissingRowDoesNotResolveUnknown(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.db.on("once", func(func() error) error { return store.Unconfirmed(errBoom) })
	a.wantError(a.deposit10(), retrytype.Unknown, retrytype.CodeUnknown)
}

func TestOnce_FunctionThatEndsTransactionNeverRunsAgain(t *testing.T) {
	t.Parallel()
	a := newApp(t)

	_, err := a.deposit(t.Context(), scope, 10, func(context.Context) error { return store.ErrEnded })
	equal(t, "outcome", retrytype.OutcomeOf(err), retrytype.Unknown)
	equal(t, "log", a.log.String(), "")

	a.clock.Advance(2 * month)
	a.wantError(a.deposit10(), retrytype.Unknown, retrytype.CodeUnknown)
}

func TestOnce_ConflictRetriesAreBounded(t *testing.T) {
	t.Parallel()
	a := newApp(t)

	runs := 0
	_, err := a.deposit(t.Context(), scope, 10, func(context.Context) error {
		runs++
		return store.Conflict(errBoom)
	}, retryproof.WithIsolation(retryproof.Serializable))

	a.wantError(err, retrytype.NotDone, retrytype.CodeConflict)
	equal(t, "runs", runs, 16)
	equal(t, "isolation", a.db.lastTx.Load().Isolation, retryproof.Serializable)
}

func TestOnce_NestedCallSharesTheOuterTransaction(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	twice := func(result error) error {
		return a.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
			return errors.Join(errOf(a.deposit(ctx, scope, 10, nil)), errOf(a.deposit(ctx, scope, 10, nil)), result)
		})
	}

	equal(t, "rolled back", errors.Is(twice(errBoom), errBoom), true)
	a.wantBalance("ann", 0)
	a.must(twice(nil))
	a.wantBalance("ann", 10)
}

func TestOnce_IgnoredNestedErrorRollsBack(t *testing.T) {
	t.Parallel()
	a := newApp(t)

	var stale context.Context
	err := a.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		stale = context.WithoutCancel(ctx)
		_, err := a.deposit(ctx, scope, 10, nil, retryproof.WithIsolation(retryproof.RepeatableRead))
		a.wantError(err, retrytype.NotDone, retrytype.CodeInvalid)

		_, _ = a.deposit(ctx, scope, 10, func(context.Context) error { return errBoom })
		return nil
	})

	equal(t, "cause", errors.Is(err, errBoom), true)
	a.wantError(errOf(a.deposit(stale, scope, 10, nil)), retrytype.NotDone, retrytype.CodeInvalid)
	a.wantBalance("ann", 0)
}

func TestOnce_RejectsValuesThatWouldLoseFields(t *testing.T) {
	t.Parallel()
	a := newApp(t)

	_, err := retryproof.Once(t.Context(), a.Client, scope, account{}, func(context.Context, store.DB) (int, error) { return 0, nil })
	a.wantError(err, retrytype.NotDone, retrytype.CodeInvalid)

	_, err = retryproof.Once(t.Context(), a.Client, scope, 1, func(context.Context, store.DB) ([]*account, error) { return nil, nil })
	a.wantError(err, retrytype.NotDone, retrytype.CodeInvalid)
}

// keyErrors are errors about another request's key, with the code that the outer request gets.
var keyErrors = map[*retrytype.Error]retrytype.Code{
	{Code: retrytype.CodeInProgress}:                             retrytype.CodeUnavailable,
	{Code: retrytype.CodeUnknown}:                                retrytype.CodeUnavailable,
	{Code: retrytype.CodeUnavailable, Outcome: retrytype.Done}:   retrytype.CodeUnavailable,
	{Code: retrytype.CodeResultExpired, Outcome: retrytype.Done}: retrytype.CodePermanent,
	{Code: retrytype.CodeVoid, Outcome: retrytype.NotDone}:       retrytype.CodePermanent,
	{Code: retrytype.CodeKeyReused, Outcome: retrytype.NotDone}:  retrytype.CodePermanent,
}

func TestOnce_FunctionErrorIsNotMistakenForKeyState(t *testing.T) {
	t.Parallel()
	for inner, want := range keyErrors {
		a := newApp(t)
		_, err := a.deposit(t.Context(), scope, 10, func(context.Context) error { return inner }, retryproof.WithWait(time.Second))
		a.wantError(err, retrytype.NotDone, want)
		equal(t, "has the cause", errors.Is(err, inner), true)
		equal(t, "observations", len(a.events), 0)

		a.must(a.deposit10())
		a.wantBalance("ann", 10)
	}
}

func TestPrepare_ErrorIsNotMistakenForKeyState(t *testing.T) {
	t.Parallel()
	for inner, want := range keyErrors {
		a := newApp(t)
		op, err := retryproof.Define(a.Client, "op", retryproof.Operation[store.DB, int, int, int]{
			Repeat:  retryproof.Never(),
			Prepare: func(context.Context, store.DB, int) error { return inner },
			Call:    func(context.Context, string, int) (int, error) { return 1, nil },
		})
		a.must(err)
		a.wantError(errOf(op.Do(t.Context(), scope, 1)), retrytype.NotDone, want)
	}
}

func TestTransact_RollbackIsNeverDone(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	err := a.Transact(t.Context(), func(context.Context, store.DB) error {
		return &retrytype.Error{Code: retrytype.CodeResultExpired, Outcome: retrytype.Done}
	})
	a.wantError(err, retrytype.NotDone, retrytype.CodePermanent)
}

func TestOnce_LockedKeyIsBusyOrReplayed(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	locked := func(func() error) error { return retrytype.Reject(retrytype.CodeInProgress, "locked", nil) }
	a.db.on("once", locked)
	a.wantError(a.deposit10(), retrytype.Unknown, retrytype.CodeInProgress)

	a.db.on("once", locked)
	a.must(errOf(a.deposit(t.Context(), scope, 10, nil, retryproof.WithWait(time.Second))))
	a.db.on("once", locked)
	a.must(a.deposit10())
	a.wantBalance("ann", 10)
}

// order is fingerprinted by its amount only.
type order struct {
	Amount int64
	Note   string
}

func (o *order) Fingerprint() retrytype.Fingerprint {
	if o.Amount == 0 {
		return ""
	}
	return retrytype.FingerprintOf(retrytype.Int("amount", o.Amount))
}

func onceReturning[In, Out any](a *app, in In, out Out) error {
	return errOf(retryproof.Once(a.Context(), a.Client, scope, in, func(context.Context, store.DB) (Out, error) {
		return out, nil
	}))
}

func TestOnce_CustomFingerprint(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.wantInvalid(onceReturning(a, order{}, 1), "Fingerprint")
	a.must(onceReturning(a, order{10, "first"}, 1))
	a.must(onceReturning(a, &order{10, "retry"}, 1))
	a.wantError(onceReturning(a, order{11, "first"}, 1), retrytype.NotDone, retrytype.CodeKeyReused)
}

func TestOnce_ResultEncodingErrors(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.wantInvalid(onceReturning[int, any](a, 1, func() {}), "result")
	a.wantError(onceReturning(a, 1, make([]byte, 16<<20+1)), retrytype.NotDone, retrytype.CodeTooLarge)
	a.must(onceReturning(a, 1, make([]byte, 16<<20)))
	a.wantError(onceReturning(a, 1, 0), retrytype.Done, retrytype.CodeUnavailable)
}
