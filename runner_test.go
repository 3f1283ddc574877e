package retryproof_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func (u *topUp) void() error {
	_, _, err := u.op.Void(u.Context(), scope)
	return err
}

func withKeyStore(keys store.DB, strong bool) func(*retryproof.Config) {
	return func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = keys, strong }
}

func TestDo_StoreCallsAndInfo(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.recoverAfter(0, 0)
	calls := 0
	u.db.intercept = func(_ string, call func() error) error {
		calls++
		return call()
	}

	for i, want := range []struct {
		after, expires time.Duration
		calls          int
	}{{0, month, 2}, {month / 2, month, 1}, {month, 3 * month, 1}} {
		u.clock.Advance(want.after)
		u.wantStep("manifest", 0) // as Run does
		calls = 0

		var info retryproof.Info
		u.must(errOf(u.op.Do(t.Context(), scope, 10, retryproof.WithInfo(&info))))
		equal(t, "store calls", calls, want.calls)
		equal(t, "replayed", info.Replayed, i > 0)
		equal(t, "expiry", info.ExpiresAt, start.Add(want.expires))
	}
}

func TestDo_NothingStartsAfterDeadline(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		_, err := u.op.Do(u.Context(), scope, 10, retryproof.WithArrival(start.Add(-10*time.Second)))
		u.wantError(err, retrytype.Unknown, retrytype.CodeTooLate)

		u.db.on("operation.begin", func(call func() error) error {
			defer u.clock.Advance(10 * time.Second)
			return call()
		})
		u.wantError(u.do(), retrytype.NotDone, retrytype.CodeTooLate)
		u.recoverAfter(time.Minute, 0)

		u.must(u.do())
		u.wantSucceeded(1)
	})
}

func TestDo_CancellationStopsOnlyNewRequests(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	u := newTopUp(newApp(t), func(op *topUpOperation) {
		op.Call = func(ctx context.Context, _ string, _ int) (string, error) {
			cancel()
			return "ch_1", ctx.Err()
		}
	})
	u.must(errOf(u.op.Do(ctx, scope, 10)))
	u.wantError(errOf(u.op.Do(ctx, scope, 10)), retrytype.Unknown, retrytype.CodeUnavailable)
}

func TestDo_WaitingDuplicateReplaysOrTakesFreedKey(t *testing.T) {
	t.Parallel()
	for i, reply := range []error{nil, retryproof.NoEffect(nil)} {
		synctest.Test(t, func(t *testing.T) {
			u := newTopUp(newApp(t, systemClock))
			u.call = func() error {
				time.Sleep(2 * time.Second)
				return reply
			}
			go func() { equal(t, "first error", errors.Is(u.do(), reply), true) }()
			synctest.Wait()

			_, err := u.op.Do(t.Context(), scope, 10, retryproof.WithWait(time.Second))
			u.wantError(err, retrytype.Unknown, retrytype.CodeInProgress)
			u.must(errOf(u.op.Do(t.Context(), scope, 10, retryproof.WithWait(5*time.Second))))
			u.wantSucceeded(i + 1)
		})
	}
}

func TestDo_AbandonedOwnerCanStillFinish(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a, neverRepeat)
		u.call = func() error {
			u.wantError(u.void(), retrytype.Unknown, retrytype.CodeInProgress)
			u.clock.Advance(time.Minute)
			u.wantUnknown(u.void())
			u.wantUnknown(u.do())
			return nil
		}
		u.must(u.do())
		u.must(u.void())
		u.wantSucceeded(1)
		u.wantEvent("operation abandoned")
	})
}

func TestDo_PanicInCallLeavesUnknown(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.call = func() error { panic(errBoom) }
	defer func() {
		equal[any](t, "panic", recover(), errBoom)
		equal(t, "state", u.record().State, retrytype.StateUnknown)
	}()
	_ = u.do()
}

func TestDo_RepeatUsesStoredInputAndLargeResultExpires(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.Control().SetInline("echo")
	op, err := retryproof.Define(a.Client, "echo", retryproof.Operation[store.DB, order, string, string]{
		Repeat: retryproof.Within(time.Hour),
		Call: func(ctx context.Context, _ string, in order) (string, error) {
			if attempt, _ := retryproof.AttemptFromContext(ctx); !attempt.Repeat {
				return "", errors.Join(errBoom, &retryproof.Failure{})
			}
			return strings.Repeat(in.Note, 9000), nil
		},
	})
	a.must(err)

	a.wantError(errOf(op.Do(t.Context(), scope, order{10, "a"})), retrytype.Unknown, retrytype.CodeUnknown)
	got, err := op.Do(t.Context(), scope, order{10, "b"})
	a.must(err)
	equal(t, "note", got[:1], "a")

	a.clock.Advance(2 * month)
	a.must(errOf(a.step("prune")))
	a.wantError(errOf(op.Do(t.Context(), scope, order{10, "a"})), retrytype.Done, retrytype.CodeResultExpired)
}

func TestReport_UnstorableReplyIsAnError(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	op, err := retryproof.Define(a.Client, "any", retryproof.Operation[store.DB, int, any, any]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (any, error) { return func() {}, nil },
	})
	a.must(err)
	a.wantError(errOf(op.Do(t.Context(), scope, 1)), retrytype.Unknown, retrytype.CodeUnknown)

	_, err = op.Report(t.Context(), op.ID(scope), retryproof.Report[any]{Source: "webhook", Reply: func() {}})
	a.wantError(err, retrytype.Unknown, retrytype.CodeUnknown)
}

func TestKeyStore_OutageBlocksOnlyStrongClaims(t *testing.T) {
	t.Parallel()
	keys := &faultyDB{Store: memory.New()}
	keys.fail()

	split := newTopUp(newApp(t, withKeyStore(keys, false)))
	split.must(split.do())
	split.wantSucceeded(1)

	strong := newTopUp(newApp(t, withKeyStore(keys, true)))
	strong.wantError(strong.do(), retrytype.Unknown, retrytype.CodeUnavailable)
	strong.recoverAfter(time.Minute, 0)
	equal(t, "calls", len(strong.keys), 0)
}

func TestStrongClaims_OneRegionCommits(t *testing.T) {
	t.Parallel()
	shared := withKeyStore(memory.New(), true)
	east, west := newTopUp(newApp(t, shared)), newTopUp(newApp(t, shared))
	east.call = func() error {
		west.wantError(west.do(), retrytype.Unknown, retrytype.CodeInProgress)
		west.wantError(west.void(), retrytype.Unknown, retrytype.CodeInProgress)
		west.clock.Advance(time.Minute)
		return west.do()
	}

	// The result has not been replicated to the east, and may never be.
	east.wantError(east.do(), retrytype.Unknown, retrytype.CodeUnknown)
	east.wantBalance("ann", 0)
	west.wantSucceeded(1)
}

func TestVoid_IgnoresCachedResultOfDifferentRequest(t *testing.T) {
	t.Parallel()
	shared := withKeyStore(memory.New(), false)
	east, west := newTopUp(newApp(t, shared)), newTopUp(newApp(t, shared))
	east.must(east.do())

	west.clock.Advance(2 * month)
	west.call = func() error { return &retryproof.Failure{} }
	west.wantError(errOf(west.op.Do(t.Context(), scope, 11)), retrytype.NotDone, retrytype.CodeFailed)
	east.must(east.void())
}
