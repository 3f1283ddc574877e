package retryproof_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type topUpOperation = retryproof.Operation[store.DB, int, string, string]

// topUp charges a card and credits ann. The amount is held in "reserved" meanwhile.
type topUp struct {
	*app
	op *retryproof.Runner[store.DB, int, string, string]
	id retrytype.ID

	keys      []string     // one per call
	call      func() error // decides the next call only
	lookupErr error
	commitErr error
}

func newTopUp(a *app, configure ...func(*topUpOperation)) *topUp {
	a.Helper()
	u := &topUp{app: a, lookupErr: errors.New("not found")}
	op := topUpOperation{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true,
		Call: func(_ context.Context, key string, _ int) (string, error) {
			u.keys = append(u.keys, key)
			if call := u.call; call != nil {
				u.call = nil
				return "ch_1", call()
			}
			return "ch_1", nil
		},
		Lookup:    func(context.Context, string, int) (string, error) { return "ch_1", u.lookupErr },
		Reference: func(charge string) string { return charge },
		Prepare: func(ctx context.Context, tx store.DB, amount int) error {
			return credit(ctx, tx, "reserved", amount)
		},
		Abort: func(ctx context.Context, tx store.DB, amount int, _ *retryproof.Failure) error {
			return credit(ctx, tx, "reserved", -amount)
		},
		Commit: func(ctx context.Context, tx store.DB, amount int, charge string) (string, error) {
			return "receipt " + charge, errors.Join(credit(ctx, tx, "reserved", -amount), credit(ctx, tx, "ann", amount), u.commitErr)
		},
	}
	for _, f := range configure {
		f(&op)
	}

	var err error
	u.op, err = retryproof.Define(a.Client, "top-up", op)
	a.must(err)
	u.id = u.op.ID(scope)
	return u
}

// repeatFor returns the rule with a window, which may be zero.
func repeatFor(window time.Duration) retryproof.Repeat {
	if window == 0 {
		return retryproof.Never()
	}
	return retryproof.Within(window)
}

func neverRepeat(op *topUpOperation) { op.Repeat = retryproof.Never() }

// eachKeyStore runs a test with claims in the main database, in a cache and in a strong key store.
func eachKeyStore(t *testing.T, test func(*app)) {
	t.Helper()
	for _, mode := range []string{"single", "split", "strong"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			test(newApp(t, func(c *retryproof.Config) {
				if mode != "single" {
					c.KeyStore, c.Topology.StrongClaims = memory.New(), mode == "strong"
				}
			}))
		})
	}
}

func (u *topUp) do() error { return errOf(u.op.Do(u.Context(), scope, 10)) }

func (u *topUp) doWith(err error) error {
	u.call = func() error { return err }
	return u.do()
}

func (u *topUp) wantUnknown(err error) {
	u.Helper()
	u.wantError(err, retrytype.Unknown, retrytype.CodeUnknown)
}

func (u *topUp) recoverAfter(d time.Duration, want int) {
	u.Helper()
	u.clock.Advance(d)
	u.wantFinished("recover:top-up", want)
}

// wantSucceeded checks what a retry receives, the balances, and the number of calls.
func (u *topUp) wantSucceeded(calls int) {
	u.Helper()
	var info retryproof.Info
	got, err := u.op.Do(u.Context(), scope, 10, retryproof.WithInfo(&info))
	u.must(err)

	equal(u, "result", got, "receipt ch_1")
	equal(u, "replayed", info.Replayed, true)
	equal(u, "calls", len(u.keys), calls)
	for _, key := range u.keys {
		equal(u, "provider key", key, u.db.ID().ProviderKey(u.id, retrytype.KeyCompact))
	}
	u.wantBalance("ann", 10)
	u.wantBalance("reserved", 0)
}

func (u *topUp) wantConflicts(want int) {
	u.Helper()
	conflicts, err := admin.New(u.Client).Conflicts(u.Context(), admin.Filter{})
	u.must(err)
	equal(u, "conflicts", len(conflicts.Items), want)
}

func TestDo_NeverRunsAgainEvenAfterRetention(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		u.must(u.do())
		for range 2 {
			u.wantError(errOf(u.op.Do(u.Context(), scope, 11)), retrytype.NotDone, retrytype.CodeKeyReused)
			u.wantSucceeded(1)
			u.clock.Advance(2 * month)
			u.must(errOf(u.step("prune")))
		}
	})
}

func TestDo_FailureIsStoredAndReplayed(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		for _, err := range []error{u.doWith(&retryproof.Failure{Code: "declined"}), u.do()} {
			u.wantError(err, retrytype.NotDone, retrytype.CodeFailed)
			failure, ok := errors.AsType[*retryproof.Failure](err)
			equal(u, "is the decline", ok && failure.Code == "declined", true)
		}
		equal(u, "calls", len(u.keys), 1)
		u.wantBalance("reserved", 0)
	})
}

func TestDo_RejectedFirstCallFreesKey(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a, neverRepeat)
		rejected := retrytype.Reject(retrytype.CodeRateLimited, "slow down", nil)
		u.wantError(u.doWith(retryproof.NoEffect(rejected)), retrytype.NotDone, retrytype.CodeRateLimited)
		u.wantBalance("reserved", 0)
		u.recoverAfter(time.Minute, 0)

		u.must(u.do())
		u.wantSucceeded(2)
	})
}

func TestDo_RejectedRepeatStaysUnknown(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		a.Control().SetInline("top-up")
		u := newTopUp(a)
		u.wantUnknown(u.doWith(errBoom))
		u.wantUnknown(u.doWith(retryproof.NoEffect(errBoom)))
		u.recoverAfter(time.Minute, 0)

		u.must(u.do())
		u.wantSucceeded(3)
	})
}

func TestDo_PrepareErrorStoresNothing(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a, func(op *topUpOperation) {
			op.Prepare = func(context.Context, store.DB, int) error { return errBoom }
		})
		equal(u, "error", errors.Is(u.do(), errBoom), true)
		equal(u, "error of the retry", errors.Is(u.do(), errBoom), true)
		u.wantError(errOf(u.op.Get(u.Context(), u.id)), retrytype.NotDone, retrytype.CodeNotFound)
	})
}

func TestDo_UnacknowledgedCommitTakesEffectOnce(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"operation.begin", "operation.transition"} {
		for _, outage := range []bool{false, true} {
			eachKeyStore(t, func(a *app) {
				u := newTopUp(a)
				u.db.loseAck(name, outage)
				if err := u.do(); outage {
					u.wantUnknown(err)
				} else {
					u.must(err)
				}

				u.db.intercept = nil
				u.clock.Advance(time.Minute)
				u.must(errOf(u.step("recover:top-up")))
				u.wantSucceeded(1)
			})
		}
	}
}

func TestDo_SlowOwnerIsTakenOverAndFenced(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		u.call = func() error {
			u.clock.Advance(11 * time.Second) // the default timeout and clock skew
			u.wantError(u.do(), retrytype.Unknown, retrytype.CodeInProgress)
			u.clock.Advance(time.Microsecond)
			return u.do()
		}
		u.must(u.do())
		u.wantSucceeded(2)
		u.wantEvent("operation fenced")
		u.wantConflicts(0)
	})
}

func TestDo_LateSuccessAfterFailureIsAConflict(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a, neverRepeat)
		u.lookupErr = &retryproof.Failure{Code: "not_found"}
		u.call = func() error {
			u.recoverAfter(time.Minute, 1)
			return nil
		}

		u.wantError(u.do(), retrytype.NotDone, retrytype.CodeFailed)
		u.wantBalance("ann", 0)
		u.wantConflicts(1)
		equal(u, "logged", strings.Contains(u.log.String(), "level=ERROR"), true)

		u.dismissConflict()
		u.wantConflicts(0)
	})
}

func TestDo_InsideTransactionIsRejected(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	err := u.Transact(t.Context(), func(ctx context.Context, _ store.DB) error { return errOf(u.op.Do(ctx, scope, 10)) })
	u.wantError(err, retrytype.NotDone, retrytype.CodePermanent)
	equal(t, "calls", len(u.keys), 0)
}

func TestRecovery_RepeatsCallOnlyWithinWindow(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))
	u.wantUnknown(u.do())
	u.recoverAfter(time.Hour-time.Second, 1)
	u.wantSucceeded(2)

	u = newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))
	for range 10 {
		u.recoverAfter(time.Hour, 0)
	}
	u.wantUnknown(u.do())
	u.wantEvent("operation stuck")

	u.lookupErr = nil
	u.recoverAfter(time.Hour, 1)
	u.wantSucceeded(1)
}

func TestRecovery_RetriesFailedCommitWithoutProvider(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a, neverRepeat)
		u.commitErr = retrytype.Reject(retrytype.CodeInvalid, "constraint violated", nil)
		equal(u, "outcome", retrytype.OutcomeOf(u.do()), retrytype.Unknown)
		u.wantBalance("ann", 0)

		u.commitErr = nil
		u.recoverAfter(time.Minute, 1)
		u.wantSucceeded(1)
	})
}

func TestRecovery_IgnoresOtherServices(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))

	other := newTopUp(u.replica(func(c *retryproof.Config) { c.Service, c.Unrelated = "billing", []string{"service shop"} }))
	other.recoverAfter(time.Minute, 0)
	u.wantError(errOf(other.op.Get(t.Context(), u.id)), retrytype.NotDone, retrytype.CodeNotFound)
	u.must(other.do())
}

func TestReport_AppliesOnceAndRecordsConflicts(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))

	for _, test := range []struct {
		event, charge string
		err           error
		want          retryproof.ReportResult
	}{
		{"e1", "ch_1", errBoom, retryproof.ReportIgnored},
		{"e2", "ch_9", &retryproof.MismatchError{Detail: "another amount"}, retryproof.ReportConflict},
		{"e3", "ch_1", nil, retryproof.ReportApplied},
		{"e3", "ch_1", nil, retryproof.ReportDuplicate},
		{"e4", "ch_1", nil, retryproof.ReportIgnored},
		{"e5", "ch_2", nil, retryproof.ReportConflict},
		{"e6", "ch_1", &retryproof.Failure{}, retryproof.ReportConflict},
	} {
		report := retryproof.Report[string]{Source: "webhook", EventID: test.event, Reply: test.charge, Err: test.err}
		got, err := u.op.Report(t.Context(), u.id, report)
		u.must(err)
		equal(t, test.event, got, test.want)
	}
	u.wantSucceeded(1)
	u.wantConflicts(1)
}

func TestResolve_FinishesUnknownOutcome(t *testing.T) {
	t.Parallel()
	for state, code := range map[retrytype.State]retrytype.Code{
		retrytype.StateSucceeded: "",
		retrytype.StateFailed:    retrytype.CodeFailed,
		retrytype.StateVoid:      retrytype.CodeVoid,
	} {
		u := newTopUp(newApp(t))
		u.wantUnknown(u.doWith(errBoom))

		resolution := retryproof.Resolution[string]{State: state, Reply: "ch_1", Actor: "olga", Reason: "checked"}
		u.must(u.op.Resolve(t.Context(), u.id, resolution))
		u.must(u.op.Resolve(t.Context(), u.id, resolution))
		equal(t, "code of a retry", retrytype.CodeOf(u.do()), code)
		u.wantBalance("reserved", 0)

		resolution.Actor = "otto"
		u.wantError(u.op.Resolve(t.Context(), u.id, resolution), retrytype.NotDone, retrytype.CodeStateChanged)
	}
}

func TestVoid_BlocksLateRequest(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		u.db.loseAck("operation.begin", true)
		_, _, err := u.op.Void(u.Context(), scope)
		u.wantUnknown(err)

		u.db.intercept = nil
		u.wantError(u.do(), retrytype.NotDone, retrytype.CodeVoid)
		equal(u, "calls", len(u.keys), 0)
	})
}
