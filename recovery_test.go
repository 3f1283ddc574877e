package retryproof_test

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
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func (u *topUp) record() retryproof.Record[int] {
	u.Helper()
	record, err := u.op.Get(u.Context(), u.id)
	u.must(err)
	return record
}

func (u *topUp) resolve(state retrytype.State) error {
	return u.op.Resolve(u.Context(), u.id, retryproof.Resolution[string]{State: state, Reply: "ch_1", Actor: "olga", Reason: "checked"})
}

func (u *topUp) wantEvidence(want string) {
	u.Helper()
	trail, err := admin.New(u.Client).Evidence(u.Context(), u.id)
	u.must(err)

	var kinds []string
	for _, e := range trail {
		kinds = append(kinds, e.Kind)
	}
	equal(u, "evidence", strings.Join(kinds, " "), want)
}

// newUnknown returns a top-up whose first call has had an unknown outcome.
func newUnknown(t *testing.T, configure ...func(*topUpOperation)) *topUp {
	t.Helper()
	u := newTopUp(newApp(t), configure...)
	u.wantUnknown(u.doWith(errBoom))
	return u
}

func (u *topUp) addUnknown(key retrytype.Key, amount int) {
	u.Helper()
	u.call = func() error { return errBoom }
	u.wantUnknown(errOf(u.op.Do(u.Context(), retrytype.Scope{Key: key}, amount)))
}

func TestRecovery_SurvivesPanicInCommitAndAbort(t *testing.T) {
	t.Parallel()
	for _, reply := range []error{nil, &retryproof.Failure{Code: "declined"}} {
		u := newTopUp(newApp(t), neverRepeat, func(op *topUpOperation) {
			op.Commit = func(context.Context, store.DB, int, string) (string, error) { panic(errBoom) }
			op.Abort = func(context.Context, store.DB, int, *retryproof.Failure) error { panic(errBoom) }
		})
		u.wantUnknown(u.doWith(reply))
		equal(t, "recovery fails", errOf(u.step("recover:top-up")) != nil, true)
		u.wantLog("recovery_test.go")

		fixed := newTopUp(u.replica(), neverRepeat)
		fixed.recoverAfter(time.Minute, 1)
		equal(t, "result", fmt.Sprint(fixed.do()), fmt.Sprint(reply))
		u.wantBalance("reserved", 0)
	}
}

func TestRecovery_SlowItemDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		u := newTopUp(newApp(t, systemClock), neverRepeat, func(op *topUpOperation) {
			op.Lookup = func(ctx context.Context, _ string, amount int) (string, error) {
				if amount == 1 {
					<-ctx.Done()
				}
				return "ch_1", ctx.Err()
			}
		})
		u.addUnknown("slow", 1)

		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { equal(t, "Run", u.Client.Run(ctx), nil) })

		time.Sleep(5500 * time.Millisecond)
		u.addUnknown("fast", 10)
		time.Sleep(2 * time.Second)
		u.wantBalance("ann", 10)
	})
}

func TestRecovery_BacksOffAndAlertsOnce(t *testing.T) {
	t.Parallel()
	u := newUnknown(t, neverRepeat)
	for i := range 13 {
		u.recoverAfter(time.Microsecond, 0)
		delay, limit := u.record().NextAttemptAt.Sub(u.clock.Now()), min(2*time.Second<<i, 15*time.Minute)
		if delay < limit/2 || delay > limit {
			t.Fatalf("attempt %d: got a delay of %v, want 50-100%% of %v", i+1, delay, limit)
		}
		u.recoverAfter(delay-time.Microsecond, 0)
		equal(t, "attempts", u.record().Attempts, i+1)
		equal(t, "alerts", strings.Count(u.log.String(), "level=ERROR"), (i+1)/10)
	}
	u.wantEvidence("alert")
	equal(t, "calls", len(u.keys), 1)
}

// Clients do not back off, so their retries alone must not make a short outage page an operator.
func TestRecovery_FastRetriesDoNotAlertEarly(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.Control().SetInline("top-up")
	u := newTopUp(a)
	for range 13 {
		u.wantUnknown(u.doWith(errBoom))
	}

	u.recoverAfter(time.Minute, 0)
	u.wantEvidence("")
	u.recoverAfter(time.Hour, 0)
	u.wantEvidence("alert")
}

func TestRecovery_AlertsImmediatelyIfItCannotQuery(t *testing.T) {
	t.Parallel()
	for retryFor, want := range map[time.Duration]string{0: "alert", time.Hour: ""} {
		u := newUnknown(t, func(op *topUpOperation) { op.Lookup, op.Repeat = nil, repeatFor(retryFor) })
		u.call = func() error { panic(errBoom) }
		u.recoverAfter(0, 0)
		u.wantEvidence(want)
	}
}

func TestRecovery_KeepsToRate(t *testing.T) {
	t.Parallel()
	limit := func(op *topUpOperation) { op.Recovery.Rate = 5 }
	u := newUnknown(t, limit)
	u.addUnknown("b", 10)
	u.addUnknown("c", 10)
	page, err := u.op.Unresolved(t.Context(), 2)
	u.must(err)
	equal(t, "page size", len(page), 2)

	for range 3 {
		u.recoverAfter(0, 1)
	}
	equal(t, "elapsed", u.clock.Now().Sub(start), 400*time.Millisecond)
	u.addUnknown("d", 10)
	newTopUp(u.replica(), limit).recoverAfter(199*time.Millisecond, 0)
	u.recoverAfter(time.Millisecond, 1)
}

func TestRecovery_HungCallLeavesTimeForLookup(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	u := newTopUp(a, func(op *topUpOperation) {
		op.Call = func(ctx context.Context, _ string, _ int) (string, error) { return "", a.clock.Sleep(ctx, time.Hour) }
	})
	u.wantUnknown(u.do())
	equal(t, "first call", a.clock.Now().Sub(start), 10*time.Second)

	u.lookupErr = nil
	u.recoverAfter(0, 1)
	equal(t, "both calls", a.clock.Now().Sub(start), 25*time.Second)
}

func TestRecovery_OutdatedListRespectsBackoff(t *testing.T) {
	t.Parallel()
	u := newUnknown(t, neverRepeat)
	u.db.on("operation.claim", func(call func() error) error {
		newTopUp(u.replica(), neverRepeat).recoverAfter(0, 0)
		return call()
	})
	u.recoverAfter(0, 0)
	equal(t, "attempts", u.record().Attempts, 1)
}

func TestRecovery_LeaseExcludesOthersUntilItExpires(t *testing.T) {
	t.Parallel()
	u := newUnknown(t, func(op *topUpOperation) { op.Recovery.Timeout = 15 * time.Second }) // too short for renewals
	u.db.loseAck("operation.claim", false)
	u.call = func() error {
		u.wantError(u.resolve(retrytype.StateFailed), retrytype.NotDone, retrytype.CodeInProgress)
		u.wantError(u.op.RetryNow(t.Context(), u.id, "olga"), retrytype.NotDone, retrytype.CodeInProgress)
		u.recoverAfter(15*time.Second, 0)
		u.recoverAfter(2*time.Second, 1)
		return nil
	}
	u.recoverAfter(0, 0)
	u.wantSucceeded(3)
	u.wantEvidence("resolution")
}

func TestRecovery_PausedPastLeaseDoesNotCall(t *testing.T) {
	t.Parallel()
	u := newUnknown(t)
	u.db.on("operation.claim", func(call func() error) error {
		u.must(call())
		u.clock.Advance(time.Minute)
		return u.resolve(retrytype.StateVoid)
	})
	u.recoverAfter(0, 0)
	equal(t, "calls", len(u.keys), 1)
}

func TestRecovery_MismatchIsOneConflict(t *testing.T) {
	t.Parallel()
	u := newUnknown(t, neverRepeat)
	u.lookupErr = &retryproof.MismatchError{Reference: "ch_9"}
	u.recoverAfter(time.Hour, 0)
	u.recoverAfter(time.Hour, 0)
	u.wantEvidence("conflict")
	u.wantUnknown(u.do())
}

func TestResolve_SuccessDuringRecoveryRecordsContradiction(t *testing.T) {
	t.Parallel()
	u := newUnknown(t)
	u.call = func() error {
		u.db.loseAck("operation.transition", false)
		u.must(u.resolve(retrytype.StateSucceeded))
		return &retryproof.Failure{Reference: "ch_1"}
	}
	u.recoverAfter(0, 0)
	u.wantSucceeded(2)
	u.wantConflicts(1)
}

func TestResolve_RejectsBadInput(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	bad := retryproof.Resolution[string]{State: retrytype.StateUnknown, Failure: &retryproof.Failure{}, Actor: "a\x1b"}
	u.wantInvalid(u.op.Resolve(t.Context(), u.id, bad), "State", "Failure", "actor", "reason")
	u.wantError(u.resolve(retrytype.StateVoid), retrytype.NotDone, retrytype.CodeNotFound)

	u.call = func() error {
		u.wantError(u.resolve(retrytype.StateFailed), retrytype.NotDone, retrytype.CodeStateChanged)
		return nil
	}
	u.must(u.do())
}

func TestRetryNow_SkipsBackoffAndIsAudited(t *testing.T) {
	t.Parallel()
	u, ctx := newUnknown(t, neverRepeat), t.Context()
	u.recoverAfter(0, 0)
	u.lookupErr = nil
	u.must(u.op.RetryNow(ctx, u.id, strings.Repeat("a", 200)))

	u.recoverAfter(200*time.Millisecond, 1)
	u.wantEvidence("action resolution")
	equal(t, "input", u.record().Input, 10)
	u.wantError(u.op.RetryNow(ctx, u.id, "olga"), retrytype.NotDone, retrytype.CodeStateChanged)
}
