package retryproof_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// With strong claims the key store records the provider's outcome before the commit step runs.
// Until that step commits, retries must follow the main database.
func TestStrongClaims_UncommittedOutcomeFollowsMainDatabase(t *testing.T) {
	t.Parallel()
	for state, code := range map[retrytype.State]retrytype.Code{
		retrytype.StateSucceeded: "",
		retrytype.StateFailed:    retrytype.CodeFailed,
	} {
		u := newTopUp(newApp(t, func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = memory.New(), true }))
		u.commitErr = errBoom
		u.wantUnknown(u.do())
		u.wantUnknown(u.do())

		u.db.fail()
		u.wantUnknown(u.do())
		u.db.intercept, u.commitErr = nil, nil

		resolution := retryproof.Resolution[string]{State: state, Reply: "ch_1", Actor: "olga", Reason: "checked"}
		u.must(u.op.Resolve(t.Context(), u.id, resolution))

		var info retryproof.Info
		_, err := u.op.Do(t.Context(), scope, 10, retryproof.WithInfo(&info))
		equal(t, "code", retrytype.CodeOf(err), code)
		equal(t, "state", info.State, state)
		equal(t, "calls", len(u.keys), 1)
	}
}

func TestStrongClaims_VoidOverridesUncommittedSuccess(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t, func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = memory.New(), true }))
	u.call = func() error { // only the key store learns of the success
		u.db.fail()
		return nil
	}
	u.wantUnknown(u.do())

	u.db.intercept = nil
	u.clock.Advance(time.Minute)
	u.must(u.resolveAs(retrytype.StateVoid))
	equal(t, "code", retrytype.CodeOf(u.do()), retrytype.CodeVoid)
}

func TestRecovery_SlowClockDoesNotRepeatCallWithoutWindow(t *testing.T) {
	t.Parallel()
	fast := newTopUp(newApp(t), neverRepeat)
	fast.wantUnknown(fast.doWith(errBoom))

	// On this replica the operation appears to have been created in the future.
	behind := clocktest.New(start.Add(-time.Hour))
	slow := newTopUp(fast.replica(func(c *retryproof.Config) { c.Clock = behind }), neverRepeat)
	slow.must(slow.op.RetryNow(t.Context(), slow.id, "olga"))
	slow.recoverAfter(0, 0)

	slow.wantEvent("operation recovery_attempt")
	equal(t, "calls", len(slow.keys), 0)
}

func TestRecovery_SavedFailureStaysAFailure(t *testing.T) {
	t.Parallel()
	abortErr := errBoom
	u := newTopUp(newApp(t), neverRepeat, func(op *topUpOperation) {
		op.Abort = func(context.Context, store.DB, int, *retryproof.Failure) error { return abortErr }
	})
	u.wantUnknown(u.doWith(&retryproof.Failure{Code: "declined"}))

	abortErr = nil
	u.recoverAfter(time.Minute, 1)
	u.wantError(u.do(), retrytype.NotDone, retrytype.CodeFailed)
	u.wantBalance("ann", 0)
}

func TestOperationRetention_DeletesInputButKeepsKey(t *testing.T) {
	t.Parallel()
	for _, keep := range []bool{false, true} {
		u := newTopUp(newApp(t), func(op *topUpOperation) { op.KeepForever = keep })
		u.must(u.do())

		for _, wantInput := range []bool{true, keep} {
			u.clock.Advance(3 * month)
			u.must(errOf(u.step("prune")))

			record, err := u.op.Get(t.Context(), u.id)
			u.must(err)
			equal(t, "input is stored", record.Input == 10, wantInput)
		}
		equal(t, "outcome of a retry", retrytype.OutcomeOf(u.do()), retrytype.Done)
		equal(t, "calls", len(u.keys), 1)
	}
}

func TestOperationRetention_MustCoverRetention(t *testing.T) {
	t.Parallel()
	for retention, valid := range map[time.Duration]bool{month: true, month - 1: false} {
		_, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop", Retention: retryproof.RetentionConfig{Operations: retention}})
		equal(t, "accepted", err == nil, valid)
	}
}

func TestDo_InlineRetryWaitsForRecoveryLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, func(c *retryproof.Config) { c.Clock = nil })
		a.Control().SetInline("top-up")
		u := newTopUp(a, func(op *topUpOperation) {
			op.Lookup = func(context.Context, string, int) (string, error) {
				time.Sleep(220 * time.Millisecond)
				return "", errBoom
			}
		})
		u.wantUnknown(u.doWith(errBoom))

		go func() { _, _ = u.step("recover:top-up") }()
		synctest.Wait()

		u.must(u.do())
		u.wantSucceeded(2)
	})
}
