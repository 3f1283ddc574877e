package retryproof_test

import (
	"context"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// creditOnce credits ann with 1 under the default scope.
func creditOnce(ctx context.Context, c *retryproof.Client[store.DB], opts ...retryproof.OnceOption) error {
	return errOf(retryproof.Once(ctx, c, scope, 1, func(ctx context.Context, tx store.DB) (int, error) {
		return 1, credit(ctx, tx, "ann", 1)
	}, opts...))
}

// staleDB finds no rows, with the given error, in the first read inside a transaction.
type staleDB struct {
	*faultyDB
	err  error
	used bool
}

func (s *staleDB) Within(tx store.DB) store.DB { return staleTx{s.faultyDB.Within(tx), s} }

type staleTx struct {
	store.DB
	owner *staleDB
}

func (s staleTx) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if s.owner.used {
		return s.DB.Read(ctx, keys...)
	}
	s.owner.used = true
	_, _ = s.DB.Read(ctx, keys...) // a later update in the transaction does see the rows
	return make([]store.Row, len(keys)), s.owner.err
}

func TestOnce_StaleOrFailedLookupNeverCommitsTwice(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	for _, readErr := range []error{nil, nil, store.Unavailable(errBoom)} {
		client, err := retryproof.New(&staleDB{faultyDB: a.db, err: readErr}, retryproof.Config{Service: "shop"})
		a.must(err)

		equal(a, "error", creditOnce(t.Context(), client), readErr)
		a.wantBalance("ann", 1)
	}
}

func TestOnce_ExpiryRacesWithOtherReplica(t *testing.T) {
	t.Parallel()
	for _, race := range []func(*app){
		func(b *app) { b.must(creditOnce(b.Context(), b.Client)) },
		func(b *app) { b.must(errOf(b.step("prune"))) },
	} {
		a := newApp(t)
		a.must(creditOnce(t.Context(), a.Client))
		a.clock.Advance(2 * month)

		a.db.on("once", func(call func() error) error {
			race(a.replica())
			return call()
		})
		a.must(creditOnce(t.Context(), a.Client))
		a.wantBalance("ann", 2)
	}
}

func TestOnce_ExpiredResultIsNeverReplayed(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.must(creditOnce(t.Context(), a.Client))
	a.clock.Advance(2 * month)

	a.db.on("once", func(func() error) error { return store.Unconfirmed(errBoom) })
	a.wantError(creditOnce(t.Context(), a.Client), retrytype.Unknown, retrytype.CodeUnknown)

	a.must(a.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		a.db.fail() // a nested call must use only the transaction
		return creditOnce(ctx, a.Client)
	}))
	a.wantBalance("ann", 2)
}

// The row may be that of a concurrent duplicate, so the caller must not send its own response.
func TestOnce_ResultThatWasReadBackIsReplay(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.db.loseAck("once", false)

	var info retryproof.Info
	a.must(creditOnce(t.Context(), a.Client, retryproof.WithInfo(&info)))
	equal(a, "replayed", info.Replayed, true)
	equal(a, "has an ID", info.ID != "", true)
	a.wantEvent("once lost_commit")
	a.wantEvent("once replay")
}

func TestOnce_CancellationEndsWaitsAndRetries(t *testing.T) {
	t.Parallel()
	for _, code := range []retrytype.Code{retrytype.CodeInProgress, retrytype.CodeConflict} {
		a := newApp(t)
		a.wantStep("manifest", 0)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		a.db.on("once", func(func() error) error { return retrytype.Reject(code, "busy", nil) })
		equal(a, "code", retrytype.CodeOf(creditOnce(ctx, a.Client, retryproof.WithWait(time.Hour))), code)
	}
}

func TestTransact_UnknownConflictIsNotRetried(t *testing.T) {
	t.Parallel()
	a := newApp(t, func(c *retryproof.Config) { c.Clock = nil })
	a.db.on("transact", func(func() error) error { return &retrytype.Error{Code: retrytype.CodeConflict} })
	a.wantError(a.Transact(t.Context(), doNothing), retrytype.Unknown, retrytype.CodeConflict)
}

func doNothing(context.Context, store.DB) error { return nil }

func TestTransact_JoinsOnlyItsOwnOpenTransactions(t *testing.T) {
	t.Parallel()
	a := newApp(t)

	var late func() error
	a.must(a.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		late = func() error { return a.Transact(context.WithoutCancel(ctx), doNothing) }
		return nil
	}))
	a.wantInvalid(late())

	a.wantInvalid(a.db.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, _ store.DB) error {
		return a.Transact(ctx, doNothing)
	}))
}

func TestTransact_TimeoutAppliesOnlyWithoutDeadline(t *testing.T) {
	t.Parallel()
	a := newApp(t, func(c *retryproof.Config) { c.Clock = nil })
	long, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
	defer cancel()

	for _, parent := range []context.Context{t.Context(), long} {
		a.must(a.Transact(parent, func(ctx context.Context, _ store.DB) error {
			deadline, ok := ctx.Deadline()
			equal(a, "has a deadline", ok, true)
			equal(a, "keeps the caller's deadline", time.Until(deadline) > time.Hour, parent == long)
			return nil
		}))
	}
}

func TestClient_WritesFailInTransactionAndOutage(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))

	writes := func(ctx context.Context) []error {
		_, _, void := u.op.Void(ctx, scope)
		return []error{
			void,
			errOf(u.op.Report(ctx, u.id, retryproof.Report[string]{Source: "webhook", Reply: "ch_1"})),
			errOf(u.Control().RecordConflict(ctx, u.id, "ann", "paid twice")),
			u.op.Resolve(ctx, u.id, retryproof.Resolution[string]{State: retrytype.StateVoid, Actor: "ann", Reason: "checked"}),
			u.op.RetryNow(ctx, u.id, "ann"),
		}
	}

	u.must(u.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		for _, err := range writes(ctx) {
			u.wantError(err, retrytype.NotDone, retrytype.CodePermanent)
		}
		return nil
	}))

	u.db.fail()
	for i, err := range append(writes(t.Context()), u.Control().Discard(t.Context(), "billing", "m1")) {
		if code := retrytype.CodeOf(err); code != retrytype.CodeUnavailable && code != retrytype.CodeUnknown {
			t.Errorf("write %d during an outage: got %v", i, err)
		}
	}
}

func TestAudit_RejectsIncompleteEntries(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	for _, actor := range []string{"", "\xff", strings.Repeat("a", 201)} {
		dismiss := admin.Command{Kind: admin.Dismiss, Targets: []string{"op_1"}, Actor: actor, Reason: "refunded"}
		a.wantInvalid(errOf(admin.New(a.Client).Submit(t.Context(), dismiss)))
	}
	for _, args := range [][3]string{{"", "ann", "twice"}, {"op_1", "", "twice"}, {"op_1", "ann", ""}} {
		a.wantInvalid(errOf(a.Control().RecordConflict(t.Context(), retrytype.ID(args[0]), args[1], args[2])))
	}
}

func TestReport_WithoutEventIDIsNeverDuplicate(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))

	for _, err := range []error{errBoom, nil} {
		u.must(errOf(u.op.Report(t.Context(), u.id, retryproof.Report[string]{Source: "poll", Reply: "ch_1", Err: err})))
	}
	u.wantSucceeded(1)
}

func TestDo_FailedAbortLeavesOutcomeUnknown(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t), func(op *topUpOperation) {
		op.Abort = func(context.Context, store.DB, int, *retryproof.Failure) error { return errPermanent }
	})
	u.wantUnknown(u.doWith(errDown))
}

func TestDo_FailureWithoutAbortIsStored(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t), func(op *topUpOperation) { op.Abort = nil })
	u.wantError(u.doWith(&retryproof.Failure{}), retrytype.NotDone, retrytype.CodeFailed)
}

func TestDo_UnstorableInputCallsNothing(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	op, err := retryproof.Define(a.Client, "send", retryproof.Operation[store.DB, any, int, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, any) (int, error) { return 0, nil },
	})
	a.must(err)

	a.wantInvalid(errOf(op.Do(t.Context(), scope, math.NaN())))
	a.wantInvalid(errOf(op.Do(t.Context(), scope, account{})))
	equal(a, "ID", op.ID(retrytype.Scope{Key: "k"}), op.ID(retrytype.Scope{Endpoint: "send", Key: "k"}))
}

// A release has changed the input's type. No function may run with the zero value instead.
func TestRecovery_UndecodableInputRunsNothing(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))

	b, runs := u.replica(), 0
	call := func(context.Context, string, bool) (int, error) {
		runs++
		return 0, nil
	}
	op, err := retryproof.Define(b.Client, "top-up", retryproof.Operation[store.DB, bool, int, int]{
		Repeat: retryproof.Within(time.Hour),
		Call:   call,
		Lookup: call,
		Commit: func(ctx context.Context, _ store.DB, in bool, _ int) (int, error) { return call(ctx, "", in) },
	})
	b.must(err)

	b.clock.Advance(time.Minute)
	_, _ = b.step("recover:top-up")
	u.wantUnknown(errOf(op.Report(t.Context(), u.id, retryproof.Report[int]{Source: "webhook", Reply: 1})))
	equal(b, "runs", runs, 0)
}

// recoverReply fails the first commit step, and checks the reply with which recovery repeats it.
func recoverReply[Reply comparable](t *testing.T, want Reply, lookupErr error) {
	t.Helper()
	a := newApp(t)

	var got []Reply
	a.Control().SetInline("charge")
	op, err := retryproof.Define(a.Client, "charge", retryproof.Operation[store.DB, int, Reply, int]{
		Repeat: retryproof.Within(time.Hour),
		Call:   func(context.Context, string, int) (Reply, error) { return want, nil },
		Lookup: func(context.Context, string, int) (Reply, error) { return want, lookupErr },
		Commit: func(_ context.Context, _ store.DB, _ int, reply Reply) (int, error) {
			if got = append(got, reply); len(got) == 1 {
				return 0, errBoom
			}
			return 0, nil
		},
	})
	a.must(err)

	_, _ = op.Do(t.Context(), scope, 1)
	a.clock.Advance(time.Minute)
	a.wantFinished("recover:charge", 1)
	if len(got) != 2 || got[1] != want {
		t.Errorf("Commit received %v, want %v twice", got, want)
	}
}

func TestRecovery_UsesSavedReplyOnlyIfComplete(t *testing.T) {
	t.Parallel()
	recoverReply(t, "ch_1", errBoom)
	recoverReply(t, account{"ann", 1}, nil)
	recoverReply[any](t, account{"ann", 1}, nil)
	recoverReply(t, math.Inf(1), nil)
}

func TestDo_UnreadableResultIsNotReportedAsDone(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		u.wantUnknown(u.doWith(errBoom))
		u.wantUnknown(u.do())

		u.db.fail()
		equal(u, "outcome", retrytype.OutcomeOf(u.do()), retrytype.Unknown)
	})
}

func TestVoid_ReportsStateAndRecord(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		_, info, _ := u.op.Void(u.Context(), scope)
		equal(u, "state", info.State, retrytype.StateVoid)

		_, err := u.op.Do(u.Context(), scope, 10, retryproof.WithInfo(&info))
		u.wantError(err, retrytype.NotDone, retrytype.CodeVoid)
		equal(u, "state of a late request", info.State, retrytype.StateVoid)
		u.must(errOf(u.op.Get(u.Context(), u.id)))
	})
}
