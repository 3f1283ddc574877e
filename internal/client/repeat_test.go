package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestDefine_RequiresValidRepeat(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	define := func(repeat retryproof.Repeat) error {
		call := func(context.Context, string, string) (string, error) { return "", nil }
		return apptest.ErrOf(retryproof.Define(a.Client, "mail", apptest.MailOperation{Call: call, Repeat: repeat}))
	}

	a.WantInvalid(define(retryproof.Repeat{}), "Within", "UpTo", "Never")
	a.WantInvalid(define(retryproof.Within(0)), "Within")
	a.WantInvalid(define(retryproof.UpTo(1)), "UpTo")
}

func TestNever_MakesNoIdleAttempts(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Send = func() error { return apptest.ErrBoom }
	m.Must(m.Start("ann"))
	for range 3 {
		m.After(time.Hour, 1, retrytype.StateUnknown)
	}

	record, err := m.Op.Get(t.Context(), m.Op.ID(apptest.Scope))
	m.Must(err)
	apptest.Equal(t, "attempts", record.Attempts, 1)
	apptest.Equal(t, "has a reason", record.Reason != "", true)
	m.WantEvent("operation stuck")
	m.WantLog("last_error=" + apptest.ErrBoom.Error())
	m.WantError(m.Op.RetryNow(t.Context(), record.ID, "olga"), retrytype.NotDone, retrytype.CodeStateChanged)
}

func TestUpTo_PausesGrowFromAMinute(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.UpTo(3) })
	m.Send = func() error { return apptest.ErrBoom }
	m.Must(m.Start("ann"))

	m.After(0, 1, retrytype.StateUnknown)
	m.After(59*time.Second, 1, retrytype.StateUnknown)
	m.After(10*time.Second, 2, retrytype.StateUnknown)
	m.After(119*time.Second, 2, retrytype.StateUnknown)
	m.After(20*time.Second, 3, retrytype.StateUnknown)
	m.After(24*time.Hour, 3, retrytype.StateUnknown)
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
		"the lookup is down":           {lookupErr: apptest.ErrBoom, after: 10 * time.Minute, want: retrytype.StateUnknown},
		"the search may lag":           {lookupErr: retryproof.ErrNotAtProvider, want: retrytype.StateUnknown},
		"still not found much later":   {lookupErr: retryproof.ErrNotAtProvider, after: 10 * time.Minute, want: retrytype.StateFailed},
		"the provider names a decline": {reference: "ch_1", lookupErr: apptest.ErrBoom, want: retrytype.StateFailed},
	}
	for name, tt := range tests {
		u := apptest.NewTopUp(apptest.NewApp(t))
		u.WantUnknown(u.DoWith(apptest.ErrBoom))

		u.LookupErr = tt.lookupErr
		reject := func() error { return &retryproof.Failure{Code: "409", Reference: tt.reference} }
		u.Call = reject
		u.Must(apptest.ErrOf(u.Step("recover:top-up")))

		u.Call = reject
		u.Clock.Advance(tt.after)
		u.Must(apptest.ErrOf(u.Step("recover:top-up")))

		record, err := u.Op.Get(t.Context(), u.ID)
		u.Must(err)
		apptest.Equal(t, name, record.State, tt.want)
	}
}

// The SDK takes no context. Its first send has succeeded, and the provider rejects its second.
func TestWithin_RejectionOfAHiddenResendWaitsForTheSearch(t *testing.T) {
	t.Parallel()
	shown := false
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) {
		op.Repeat, op.SendsOnce = retryproof.Within(time.Hour), false
		op.Lookup = func(context.Context, string, string) (string, error) {
			if !shown {
				return "", retryproof.ErrNotAtProvider
			}
			return "sent", nil
		}
	})
	m.Send = func() error { return &retryproof.Failure{Code: "409"} }
	scope := retrytype.Scope{Key: "k1"}

	_, err := m.Op.Do(t.Context(), scope, "hello")
	apptest.Equal(t, "outcome", retrytype.OutcomeOf(err), retrytype.Unknown)

	shown = true
	m.DrainFor(time.Minute)
	m.Must(apptest.ErrOf(m.Op.Do(t.Context(), scope, "hello")))
}

// The first call is old, but the provider is still working on the second when it rejects the third.
func TestWithin_RejectionWaitsForARecentRepeat(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) {
		op.Repeat = retryproof.Within(time.Hour)
		op.Lookup = func(context.Context, string, string) (string, error) { return "", retryproof.ErrNotAtProvider }
	})
	m.Send = func() error { return context.DeadlineExceeded }
	m.Must(m.Start("ann"))
	m.After(0, 1, retrytype.StateUnknown)
	m.After(10*time.Minute, 2, retrytype.StateUnknown)

	m.Send = func() error { return &retryproof.Failure{Code: "409"} }
	m.After(10*time.Second, 3, retrytype.StateUnknown)
	m.After(45*time.Second, 4, retrytype.StateUnknown)
	m.After(45*time.Second, 5, retrytype.StateFailed)
}

func TestDo_KeepsReplyUntilDatabaseTakesIt(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat, func(op *apptest.TopUpOperation) { op.Lookup = nil })
	u.Database.On("operation.transition", func(func() error) error { return store.Unavailable(apptest.ErrBoom) })
	u.WantUnknown(u.Do())

	u.RecoverAfter(time.Hour, 0)
	u.WantStep("results:top-up", 1)
	u.WantSucceeded(1)
}

func TestVersion_AddedHooksLeaveOlderRequestsAlone(t *testing.T) {
	t.Parallel()
	old := apptest.NewTopUp(apptest.NewApp(t), func(op *apptest.TopUpOperation) { op.Prepare, op.Abort = nil, nil })
	old.WantUnknown(old.DoWith(apptest.ErrBoom))

	undeclared := apptest.NewTopUp(old.Replica())
	for range 20 {
		undeclared.RecoverAfter(time.Minute, 0)
	}
	undeclared.WantEvent("operation stuck")
	apptest.Equal(t, "resolved", undeclared.ResolveAs(retrytype.StateFailed) == nil, false)
	apptest.Equal(t, "calls", len(undeclared.Keys), 0)
	old.WantBalance("reserved", 0)

	declared := apptest.NewTopUp(old.Replica(), func(op *apptest.TopUpOperation) { op.Version, op.OtherVersions = 1, []int{0} })
	declared.RecoverAfter(5*time.Minute, 1)
}

func TestUpTo_FailureOfCopyIsFinalOnlyIfConclusive(t *testing.T) {
	t.Parallel()
	for conclusive, want := range map[bool]retrytype.State{false: retrytype.StateUnknown, true: retrytype.StateFailed} {
		m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.UpTo(2) })
		m.Send = func() error { return apptest.ErrBoom }
		m.Must(m.Start("ann"))
		m.After(time.Hour, 1, retrytype.StateUnknown)

		m.Send = func() error { return &retryproof.Failure{Code: "bounced", Conclusive: conclusive} }
		m.After(time.Hour, 2, want)
	}
}

func TestCallAgain_WaitsWhileTheLookupFails(t *testing.T) {
	t.Parallel()
	for _, searchReturns := range []bool{true, false} {
		lookupErr := apptest.ErrBoom
		m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) {
			op.Repeat = retryproof.Never()
			op.Lookup = func(context.Context, string, string) (string, error) { return "", lookupErr }
		})
		m.Send = func() error { return apptest.ErrBoom }
		m.Must(m.Start("ann"))
		m.After(0, 1, retrytype.StateUnknown)

		m.Send = func() error { return nil }
		m.Clock.Advance(2 * time.Minute)
		m.Submit(admin.CallAgain, admin.Done)
		m.After(time.Hour, 1, retrytype.StateUnknown)

		if searchReturns {
			lookupErr = retryproof.ErrNotAtProvider
			m.After(time.Hour, 1, retrytype.StateUnknown)
			m.After(time.Hour, 2, retrytype.StateSucceeded)
			continue
		}
		failed := retryproof.Resolution[string]{State: retrytype.StateFailed, Actor: "olga", Reason: "not sent", Force: true}
		m.Must(m.Op.Resolve(t.Context(), m.Op.ID(apptest.Scope), failed))
		m.After(time.Hour, 1, retrytype.StateFailed)
	}
}

func TestWithin_WaitsWhileAnotherClockIsPastTheWindow(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.WantUnknown(u.DoWith(apptest.ErrBoom))

	u.Call = func() error { return nil }

	ahead := clocktest.New(apptest.Epoch.Add(apptest.Month))
	other := apptest.NewTopUp(u.Replica(func(c *retryproof.Config) { c.Clock = ahead }))
	for range 10 {
		ahead.Advance(time.Minute)
		other.WantStep("manifest", 0)
		u.WantStep("manifest", 0)
		u.RecoverAfter(time.Minute, 0)
		u.WantUnknown(u.Do())
	}
	apptest.Equal(t, "calls", len(u.Keys), 1)
	u.WantLog("ahead_by=")

	// The other replica has stopped, so its clock no longer counts.
	u.RecoverAfter(20*time.Minute, 1)
	apptest.Equal(t, "calls", len(u.Keys), 2)
}
