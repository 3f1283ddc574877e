package retryproof_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestDefine_RequiresValidRepeat(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	define := func(repeat retryproof.Repeat) error {
		call := func(context.Context, string, string) (string, error) { return "", nil }
		return errOf(retryproof.Define(a.Client, "mail", mailOperation{Call: call, Repeat: repeat}))
	}

	a.wantInvalid(define(retryproof.Repeat{}), "Within", "UpTo", "Never")
	a.wantInvalid(define(retryproof.Within(0)), "Within")
	a.wantInvalid(define(retryproof.UpTo(1)), "UpTo")
}

func TestNever_MakesNoIdleAttempts(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.send = func() error { return errBoom }
	m.must(m.start("ann"))
	for range 3 {
		m.after(time.Hour, 1, retrytype.StateUnknown)
	}

	record, err := m.op.Get(t.Context(), m.op.ID(scope))
	m.must(err)
	equal(t, "attempts", record.Attempts, 1)
	equal(t, "has a reason", record.Reason != "", true)
	m.wantEvent("operation stuck")
	m.wantLog("last_error=" + errBoom.Error())
	m.wantError(m.op.RetryNow(t.Context(), record.ID, "olga"), retrytype.NotDone, retrytype.CodeStateChanged)
}

func TestUpTo_OutageSparesLastCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const emails = 200
		var mu sync.Mutex
		sent, upAt := map[string]int{}, time.Now().Add(5*time.Minute)

		a := newApp(t, func(c *retryproof.Config) { c.Clock = clock.System() })
		m := newMailer(a, func(op *mailOperation) {
			op.Repeat = retryproof.UpTo(2)
			op.Call = func(_ context.Context, _, to string) (string, error) {
				if time.Now().Before(upAt) {
					return "", errBoom
				}
				mu.Lock()
				defer mu.Unlock()
				sent[to]++
				return "sent", nil
			}
		})
		go func() { _ = m.Client.Run(t.Context()) }()

		for i := range emails {
			_, _ = m.op.Do(t.Context(), retrytype.Scope{Key: retrytype.Key(fmt.Sprint(i))}, fmt.Sprint(i))
		}
		time.Sleep(15 * time.Minute)

		mu.Lock()
		defer mu.Unlock()
		if unsent := emails - len(sent); unsent > 3 {
			t.Errorf("%d emails are unsent, want at most the 3 probes", unsent)
		}
	})
}

func TestWithin_FailureOfRepeatNeedsEvidence(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		reference string
		lookupErr error
		after     time.Duration
		want      retrytype.State
	}{
		"the lookup finds the charge":  {reference: "ch_1", want: retrytype.StateSucceeded},
		"the lookup is down":           {lookupErr: errBoom, after: 10 * time.Minute, want: retrytype.StateUnknown},
		"the search may lag":           {lookupErr: retryproof.ErrNotFound, want: retrytype.StateUnknown},
		"still not found much later":   {lookupErr: retryproof.ErrNotFound, after: 10 * time.Minute, want: retrytype.StateFailed},
		"the provider names a decline": {reference: "ch_1", lookupErr: errBoom, want: retrytype.StateFailed},
	}
	for name, tt := range tests {
		u := newTopUp(newApp(t))
		u.wantUnknown(u.doWith(errBoom))

		u.lookupErr = tt.lookupErr
		u.call = func() error { return &retryproof.Failure{Code: "409", Reference: tt.reference} }
		u.clock.Advance(tt.after)
		u.must(errOf(u.step("recover:top-up")))

		record, err := u.op.Get(t.Context(), u.id)
		u.must(err)
		equal(t, name, record.State, tt.want)
	}
}

// The first call is old, but the provider is still working on the second when it rejects the third.
func TestWithin_RejectionWaitsForARecentRepeat(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) {
		op.Repeat = retryproof.Within(time.Hour)
		op.Lookup = func(context.Context, string, string) (string, error) { return "", retryproof.ErrNotFound }
	})
	m.send = func() error { return context.DeadlineExceeded }
	m.must(m.start("ann"))
	m.after(0, 1, retrytype.StateUnknown)
	m.after(10*time.Minute, 2, retrytype.StateUnknown)

	m.send = func() error { return &retryproof.Failure{Code: "409"} }
	m.after(10*time.Second, 3, retrytype.StateUnknown)
	m.after(45*time.Second, 4, retrytype.StateUnknown)
	m.after(45*time.Second, 5, retrytype.StateFailed)
}

func TestDo_KeepsReplyUntilDatabaseTakesIt(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t), neverRepeat, func(op *topUpOperation) { op.Lookup = nil })
	u.db.on("operation.transition", func(func() error) error { return store.Unavailable(errBoom) })
	u.wantUnknown(u.do())

	u.recoverAfter(time.Hour, 0)
	u.wantStep("results:top-up", 1)
	u.wantSucceeded(1)
}

func TestVersion_AddedHooksLeaveOlderRequestsAlone(t *testing.T) {
	t.Parallel()
	old := newTopUp(newApp(t), func(op *topUpOperation) { op.Prepare, op.Abort = nil, nil })
	old.wantUnknown(old.doWith(errBoom))

	undeclared := newTopUp(old.replica())
	undeclared.recoverAfter(time.Minute, 0)
	undeclared.wantEvent("operation stuck")
	equal(t, "resolved", undeclared.resolveAs(retrytype.StateFailed) == nil, false)
	equal(t, "calls", len(undeclared.keys), 0)
	old.wantBalance("reserved", 0)

	declared := newTopUp(old.replica(), func(op *topUpOperation) { op.Version, op.OtherVersions = 1, []int{0} })
	declared.recoverAfter(5*time.Minute, 1)
}

func TestUpTo_FailureOfCopyIsFinalOnlyIfConclusive(t *testing.T) {
	t.Parallel()
	for conclusive, want := range map[bool]retrytype.State{false: retrytype.StateUnknown, true: retrytype.StateFailed} {
		m := newMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.UpTo(2) })
		m.send = func() error { return errBoom }
		m.must(m.start("ann"))
		m.after(time.Hour, 1, retrytype.StateUnknown)

		m.send = func() error { return &retryproof.Failure{Code: "bounced", Conclusive: conclusive} }
		m.after(time.Hour, 2, want)
	}
}

func TestCallAgain_WaitsWhileTheLookupFails(t *testing.T) {
	t.Parallel()
	for _, searchReturns := range []bool{true, false} {
		lookupErr := errBoom
		m := newMailer(newApp(t), func(op *mailOperation) {
			op.Repeat = retryproof.Never()
			op.Lookup = func(context.Context, string, string) (string, error) { return "", lookupErr }
		})
		m.send = func() error { return errBoom }
		m.must(m.start("ann"))
		m.after(0, 1, retrytype.StateUnknown)

		m.send = func() error { return nil }
		m.submit(admin.CallAgain, admin.Done)
		m.after(time.Hour, 1, retrytype.StateUnknown)

		if searchReturns {
			lookupErr = retryproof.ErrNotFound
			m.after(time.Hour, 2, retrytype.StateSucceeded)
			continue
		}
		failed := retryproof.Resolution[string]{State: retrytype.StateFailed, Actor: "olga", Reason: "not sent"}
		m.must(m.op.Resolve(t.Context(), m.op.ID(scope), failed))
		m.after(time.Hour, 1, retrytype.StateFailed)
	}
}

func TestWithin_WaitsWhileAnotherClockIsPastTheWindow(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantUnknown(u.doWith(errBoom))

	u.call = func() error { return nil }

	ahead := clocktest.New(start.Add(month))
	other := newTopUp(u.replica(func(c *retryproof.Config) { c.Clock = ahead }))
	for range 10 {
		ahead.Advance(time.Minute)
		other.wantStep("manifest", 0)
		u.wantStep("manifest", 0)
		u.recoverAfter(time.Minute, 0)
		u.wantUnknown(u.do())
	}
	equal(t, "calls", len(u.keys), 1)
	u.wantLog("ahead_by=")

	// The other replica has stopped, so its clock no longer counts.
	u.recoverAfter(20*time.Minute, 1)
	equal(t, "calls", len(u.keys), 2)
}
