package scenarios

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/testing/apptest"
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
		u := apptest.NewTopUp(apptest.NewApp(t, func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = memory.New(), true }))
		u.CommitErr = apptest.ErrBoom
		u.WantUnknown(u.Do())
		u.WantUnknown(u.Do())

		u.Database.Fail()
		u.WantUnknown(u.Do())
		u.Database.Intercept, u.CommitErr = nil, nil
		u.Clock.Advance(2 * time.Minute) // the search lag

		resolution := retryproof.Resolution[string]{State: state, Reply: "ch_1", Actor: "olga", Reason: "checked"}
		resolution.Force = state == retrytype.StateSucceeded // it replaces the saved reply
		u.Must(u.Op.Resolve(t.Context(), u.ID, resolution))

		var info retryproof.Info
		_, err := u.Op.Do(t.Context(), apptest.Scope, 10, retryproof.WithInfo(&info))
		apptest.Equal(t, "code", retrytype.CodeOf(err), code)
		apptest.Equal(t, "state", info.State, state)
		apptest.Equal(t, "calls", len(u.Keys), 1)
	}
}

func TestStrongClaims_VoidOverridesUncommittedSuccess(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t, func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = memory.New(), true }))
	u.Call = func() error { // only the key store learns of the success
		u.Database.Fail()
		return nil
	}
	u.WantUnknown(u.Do())

	u.Database.Intercept = nil
	u.Clock.Advance(2 * time.Minute)
	u.Must(u.ResolveAs(retrytype.StateVoid))
	apptest.Equal(t, "code", retrytype.CodeOf(u.Do()), retrytype.CodeVoid)
}

func TestRecovery_SlowClockDoesNotRepeatCallWithoutWindow(t *testing.T) {
	t.Parallel()
	fast := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat)
	fast.WantUnknown(fast.DoWith(apptest.ErrBoom))

	// On this replica the operation appears to have been created in the future.
	behind := clocktest.New(apptest.Epoch.Add(-time.Hour))
	slow := apptest.NewTopUp(fast.Replica(func(c *retryproof.Config) { c.Clock = behind }), apptest.NeverRepeat)
	slow.Must(slow.Op.RetryNow(t.Context(), slow.ID, "olga"))
	slow.RecoverAfter(0, 0)

	slow.WantEvent("operation recovery_attempt")
	apptest.Equal(t, "calls", len(slow.Keys), 0)
}

func TestRecovery_SavedFailureStaysAFailure(t *testing.T) {
	t.Parallel()
	abortErr := apptest.ErrBoom
	u := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat, func(op *apptest.TopUpOperation) {
		op.Abort = func(context.Context, store.DB, int, *retryproof.Failure) error { return abortErr }
	})
	u.WantUnknown(u.DoWith(&retryproof.Failure{Code: "declined"}))

	abortErr = nil
	u.RecoverAfter(time.Minute, 1)
	u.WantError(u.Do(), retrytype.NotDone, retrytype.CodeFailed)
	u.WantBalance("ann", 0)
}

func TestDo_InlineRetryWaitsForRecoveryLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, func(c *retryproof.Config) { c.Clock = nil })
		a.Control().SetInline("top-up")
		u := apptest.NewTopUp(a, func(op *apptest.TopUpOperation) {
			op.Lookup = func(context.Context, string, int) (string, error) {
				time.Sleep(220 * time.Millisecond)
				return "", apptest.ErrBoom
			}
		})
		u.WantUnknown(u.DoWith(apptest.ErrBoom))

		go func() { _, _ = u.Step("recover:top-up") }()
		synctest.Wait()

		u.Must(u.Do())
		u.WantSucceeded(2)
	})
}
