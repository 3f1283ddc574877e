package scenarios

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func resolveTopUp(u *apptest.TopUp, state retrytype.State) error {
	return u.Op.Resolve(u.Context(), u.ID, retryproof.Resolution[string]{State: state, Reply: "ch_1", Actor: "olga", Reason: "checked"})
}

func wantEvidence(u *apptest.TopUp, want string) {
	u.Helper()
	trail, err := admin.New(u.Client).Evidence(u.Context(), u.ID)
	u.Must(err)

	var kinds []string
	for _, e := range trail {
		kinds = append(kinds, e.Kind)
	}
	apptest.Equal(u, "evidence", strings.Join(kinds, " "), want)
}

func addUnknown(u *apptest.TopUp, key retrytype.Key, amount int) {
	u.Helper()
	u.Call = func() error { return apptest.ErrBoom }
	u.WantUnknown(apptest.ErrOf(u.Op.Do(u.Context(), retrytype.Scope{Key: key}, amount)))
}

func TestRecovery_SurvivesPanicInCommitAndAbort(t *testing.T) {
	t.Parallel()
	for _, reply := range []error{nil, &retryproof.Failure{Code: "declined"}} {
		u := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat, func(op *apptest.TopUpOperation) {
			op.Commit = func(context.Context, store.DB, int, string) (string, error) { panic(apptest.ErrBoom) }
			op.Abort = func(context.Context, store.DB, int, *retryproof.Failure) error { panic(apptest.ErrBoom) }
		})
		u.WantUnknown(u.DoWith(reply))
		apptest.Equal(t, "recovery fails", apptest.ErrOf(u.Step("recover:top-up")) != nil, true)
		u.WantLog("recovery_test.go")

		fixed := apptest.NewTopUp(u.Replica(), apptest.NeverRepeat)
		fixed.RecoverAfter(time.Minute, 1)
		apptest.Equal(t, "result", fmt.Sprint(fixed.Do()), fmt.Sprint(reply))
		u.WantBalance("reserved", 0)
	}
}

func TestRecovery_SlowItemDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		u := apptest.NewTopUp(apptest.NewApp(t, apptest.SystemClock), apptest.NeverRepeat, func(op *apptest.TopUpOperation) {
			op.Lookup = func(ctx context.Context, _ string, amount int) (string, error) {
				if amount == 1 {
					<-ctx.Done()
				}
				return "ch_1", ctx.Err()
			}
		})
		addUnknown(u, "slow", 1)

		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { apptest.Equal(t, "Run", u.Client.Run(ctx), nil) })

		time.Sleep(5500 * time.Millisecond)
		addUnknown(u, "fast", 10)
		time.Sleep(2 * time.Second)
		u.WantBalance("ann", 10)
	})
}

func TestRecovery_BacksOffAndAlertsOnce(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t, apptest.NeverRepeat)
	for i := range 13 {
		u.RecoverAfter(time.Microsecond, 0)
		delay, limit := u.Record().NextAttemptAt.Sub(u.Clock.Now()), min(2*time.Second<<i, 15*time.Minute)
		if delay < limit/2 || delay > limit {
			t.Fatalf("attempt %d: got a delay of %v, want 50-100%% of %v", i+1, delay, limit)
		}
		u.RecoverAfter(delay-time.Microsecond, 0)
		apptest.Equal(t, "attempts", u.Record().Attempts, i+1)
		apptest.Equal(t, "alerts", strings.Count(u.Logs.String(), "level=ERROR"), (i+1)/10)
	}
	wantEvidence(u, "alert")
	apptest.Equal(t, "calls", len(u.Keys), 1)
}

// Clients do not back off, so their retries alone must not make a short outage page an operator.
func TestRecovery_FastRetriesDoNotAlertEarly(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	a.Control().SetInline("top-up")
	u := apptest.NewTopUp(a)
	for range 13 {
		u.WantUnknown(u.DoWith(apptest.ErrBoom))
	}

	u.RecoverAfter(time.Minute, 0)
	wantEvidence(u, "")
	u.RecoverAfter(time.Hour, 0)
	wantEvidence(u, "alert")
}

func TestRecovery_AlertsImmediatelyIfItCannotQuery(t *testing.T) {
	t.Parallel()
	for retryFor, want := range map[time.Duration]string{0: "alert", time.Hour: ""} {
		u := apptest.NewUnknown(t, func(op *apptest.TopUpOperation) { op.Lookup, op.Repeat = nil, repeatFor(retryFor) })
		u.Call = func() error { panic(apptest.ErrBoom) }
		u.RecoverAfter(0, 0)
		wantEvidence(u, want)
	}
}

func TestRecovery_KeepsToRate(t *testing.T) {
	t.Parallel()
	limit := func(op *apptest.TopUpOperation) { op.Recovery.Rate = 5 }
	u := apptest.NewUnknown(t, limit)
	addUnknown(u, "b", 10)
	addUnknown(u, "c", 10)
	page, err := u.Op.Unresolved(t.Context(), 2)
	u.Must(err)
	apptest.Equal(t, "page size", len(page), 2)

	for range 3 {
		u.RecoverAfter(0, 1)
	}
	apptest.Equal(t, "elapsed", u.Clock.Now().Sub(apptest.Epoch), 400*time.Millisecond)
	addUnknown(u, "d", 10)
	apptest.NewTopUp(u.Replica(), limit).RecoverAfter(199*time.Millisecond, 0)
	u.RecoverAfter(time.Millisecond, 1)
}

func TestRecovery_HungCallLeavesTimeForLookup(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	u := apptest.NewTopUp(a, func(op *apptest.TopUpOperation) {
		op.Call = func(ctx context.Context, _ string, _ int) (string, error) { return "", a.Clock.Sleep(ctx, time.Hour) }
	})
	u.WantUnknown(u.Do())
	apptest.Equal(t, "first call", a.Clock.Now().Sub(apptest.Epoch), 10*time.Second)

	u.LookupErr = nil
	u.RecoverAfter(0, 1)
	apptest.Equal(t, "both calls", a.Clock.Now().Sub(apptest.Epoch), 25*time.Second)
}

func TestRecovery_OutdatedListRespectsBackoff(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t, apptest.NeverRepeat)
	u.Database.On("operation.claim", func(call func() error) error {
		apptest.NewTopUp(u.Replica(), apptest.NeverRepeat).RecoverAfter(0, 0)
		return call()
	})
	u.RecoverAfter(0, 0)
	apptest.Equal(t, "attempts", u.Record().Attempts, 1)
}

func TestRecovery_LeaseExcludesOthersUntilItExpires(t *testing.T) {
	t.Parallel()
	noRenewals := func(op *apptest.TopUpOperation) { op.Recovery.Timeout = 15 * time.Second }
	u := apptest.NewUnknown(t, noRenewals)
	other := apptest.NewTopUp(u.Replica(), noRenewals)
	u.Database.LoseAck("operation.claim", false)
	u.Call = func() error {
		u.WantError(resolveTopUp(u, retrytype.StateFailed), retrytype.NotDone, retrytype.CodeStateChanged)
		u.WantError(u.Op.RetryNow(t.Context(), u.ID, "olga"), retrytype.NotDone, retrytype.CodeInProgress)
		other.RecoverAfter(15*time.Second, 0)
		other.RecoverAfter(2*time.Second, 1)
		return nil
	}
	u.RecoverAfter(0, 0)
	u.WantSucceeded(2)
	apptest.Equal(t, "keys of the other replica's calls", strings.Join(other.Keys, " "), u.Keys[0])
	wantEvidence(u, "resolution")
}

func TestRecovery_PausedPastLeaseDoesNotCall(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t)
	u.Database.On("operation.claim", func(call func() error) error {
		u.Must(call())
		u.Clock.Advance(2 * time.Minute)
		return u.ResolveAs(retrytype.StateVoid)
	})
	u.RecoverAfter(0, 0)
	apptest.Equal(t, "calls", len(u.Keys), 1)
}

func TestRecovery_MismatchIsOneConflict(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t, apptest.NeverRepeat)
	u.LookupErr = &retryproof.MismatchError{Reference: "ch_9"}
	u.RecoverAfter(time.Hour, 0)
	u.RecoverAfter(time.Hour, 0)
	wantEvidence(u, "conflict")
	u.WantUnknown(u.Do())
}

func TestResolve_SuccessDuringRecoveryRecordsContradiction(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t)
	u.Call = func() error {
		u.Database.LoseAck("operation.transition", false)
		u.Must(u.ResolveAs(retrytype.StateSucceeded))
		return &retryproof.Failure{Reference: "ch_1"}
	}
	u.RecoverAfter(0, 0)
	u.WantSucceeded(2)
	u.WantConflicts(1)
}

func TestResolve_RejectsBadInput(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	bad := retryproof.Resolution[string]{State: retrytype.StateUnknown, Failure: &retryproof.Failure{}, Actor: "a\x1b"}
	u.WantInvalid(u.Op.Resolve(t.Context(), u.ID, bad), "State", "Failure", "actor", "reason")
	u.WantError(resolveTopUp(u, retrytype.StateVoid), retrytype.NotDone, retrytype.CodeNotFound)

	u.Call = func() error {
		u.WantError(resolveTopUp(u, retrytype.StateFailed), retrytype.NotDone, retrytype.CodeStateChanged)
		return nil
	}
	u.Must(u.Do())
}

func TestRetryNow_SkipsBackoffAndIsAudited(t *testing.T) {
	t.Parallel()
	u, ctx := apptest.NewUnknown(t, apptest.NeverRepeat), t.Context()
	u.RecoverAfter(0, 0)
	u.LookupErr = nil
	u.Must(u.Op.RetryNow(ctx, u.ID, strings.Repeat("a", 200)))

	u.RecoverAfter(200*time.Millisecond, 1)
	wantEvidence(u, "action resolution")
	apptest.Equal(t, "input", u.Record().Input, 10)
	u.WantError(u.Op.RetryNow(ctx, u.ID, "olga"), retrytype.NotDone, retrytype.CodeStateChanged)
}
