package client_test

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func voidTopUp(u *apptest.TopUp) error {
	_, _, err := u.Op.Void(u.Context(), apptest.Scope)
	return err
}

func withKeyStore(keys store.DB, strong bool) func(*retryproof.Config) {
	return func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = keys, strong }
}

func TestDo_StoreCallsAndInfo(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.RecoverAfter(0, 0)
	calls := 0
	u.Database.Intercept = func(_ string, call func() error) error {
		calls++
		return call()
	}

	for i, want := range []struct {
		after, expires time.Duration
		calls          int
	}{{0, apptest.Month, 2}, {apptest.Month / 2, apptest.Month, 1}, {apptest.Month, 3 * apptest.Month, 1}} {
		u.Clock.Advance(want.after)
		u.WantStep("manifest", 0) // as Run does
		calls = 0

		var info retryproof.Info
		u.Must(apptest.ErrOf(u.Op.Do(t.Context(), apptest.Scope, 10, retryproof.WithInfo(&info))))
		apptest.Equal(t, "store calls", calls, want.calls)
		apptest.Equal(t, "replayed", info.Replayed, i > 0)
		apptest.Equal(t, "expiry", info.ExpiresAt, apptest.Epoch.Add(want.expires))
	}
}

func TestDo_NothingStartsAfterDeadline(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a)
		_, err := u.Op.Do(u.Context(), apptest.Scope, 10, core.WithArrival(apptest.Epoch.Add(-10*time.Second)))
		u.WantError(err, retrytype.Unknown, retrytype.CodeTooLate)

		u.Database.On("operation.begin", func(call func() error) error {
			defer u.Clock.Advance(10 * time.Second)
			return call()
		})
		u.WantError(u.Do(), retrytype.NotDone, retrytype.CodeTooLate)
		u.RecoverAfter(time.Minute, 0)

		u.Must(u.Do())
		u.WantSucceeded(1)
	})
}

func TestDo_CancellationStopsOnlyNewRequests(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	u := apptest.NewTopUp(apptest.NewApp(t), func(op *apptest.TopUpOperation) {
		op.Call = func(ctx context.Context, _ string, _ int) (string, error) {
			cancel()
			return "ch_1", ctx.Err()
		}
	})
	u.Must(apptest.ErrOf(u.Op.Do(ctx, apptest.Scope, 10)))
	u.WantError(apptest.ErrOf(u.Op.Do(ctx, apptest.Scope, 10)), retrytype.Unknown, retrytype.CodeUnavailable)
}

func TestDo_WaitingDuplicateReplaysOrTakesFreedKey(t *testing.T) {
	t.Parallel()
	for i, reply := range []error{nil, retryproof.NoEffect(nil)} {
		synctest.Test(t, func(t *testing.T) {
			u := apptest.NewTopUp(apptest.NewApp(t, apptest.SystemClock))
			u.Call = func() error {
				time.Sleep(2 * time.Second)
				return reply
			}
			go func() { apptest.Equal(t, "first error", errors.Is(u.Do(), reply), true) }()
			synctest.Wait()

			_, err := u.Op.Do(t.Context(), apptest.Scope, 10, retryproof.WithWait(time.Second))
			u.WantError(err, retrytype.Unknown, retrytype.CodeInProgress)
			u.Must(apptest.ErrOf(u.Op.Do(t.Context(), apptest.Scope, 10, retryproof.WithWait(5*time.Second))))
			u.WantSucceeded(i + 1)
		})
	}
}

func TestDo_AbandonedOwnerCanStillFinish(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a, apptest.NeverRepeat)
		u.Call = func() error {
			u.WantError(voidTopUp(u), retrytype.Unknown, retrytype.CodeInProgress)
			u.Clock.Advance(time.Minute)
			u.WantUnknown(voidTopUp(u))
			u.WantUnknown(u.Do())
			return nil
		}
		u.Must(u.Do())
		u.Must(voidTopUp(u))
		u.WantSucceeded(1)
		u.WantEvent("operation abandoned")
	})
}

func TestDo_PanicInCallLeavesUnknown(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.Call = func() error { panic(apptest.ErrBoom) }
	defer func() {
		apptest.Equal[any](t, "panic", recover(), apptest.ErrBoom)
		apptest.Equal(t, "state", u.Record().State, retrytype.StateUnknown)
	}()
	_ = u.Do()
}

func TestDo_RepeatUsesStoredInputAndLargeResultExpires(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	a.Control().SetInline("echo")
	op, err := retryproof.Define(a.Client, "echo", retryproof.Operation[store.DB, order, string, string]{
		Repeat: retryproof.Within(time.Hour),
		Call: func(ctx context.Context, _ string, in order) (string, error) {
			if attempt, _ := retryproof.AttemptFromContext(ctx); !attempt.Repeat {
				return "", errors.Join(apptest.ErrBoom, &retryproof.Failure{})
			}
			return strings.Repeat(in.Note, 9000), nil
		},
	})
	a.Must(err)

	a.WantError(apptest.ErrOf(op.Do(t.Context(), apptest.Scope, order{10, "a"})), retrytype.Unknown, retrytype.CodeUnknown)
	got, err := op.Do(t.Context(), apptest.Scope, order{10, "b"})
	a.Must(err)
	apptest.Equal(t, "note", got[:1], "a")

	a.Clock.Advance(2 * apptest.Month)
	a.Must(apptest.ErrOf(a.Step("prune")))
	a.WantError(apptest.ErrOf(op.Do(t.Context(), apptest.Scope, order{10, "a"})), retrytype.Done, retrytype.CodeResultExpired)
}

func TestReport_UnstorableReplyIsAnError(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	op, err := retryproof.Define(a.Client, "any", retryproof.Operation[store.DB, int, any, any]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (any, error) { return func() {}, nil },
	})
	a.Must(err)
	a.WantError(apptest.ErrOf(op.Do(t.Context(), apptest.Scope, 1)), retrytype.Unknown, retrytype.CodeUnknown)

	_, err = op.Report(t.Context(), op.ID(apptest.Scope), retryproof.Report[any]{Source: "webhook", Reply: func() {}})
	a.WantError(err, retrytype.Unknown, retrytype.CodeUnknown)
}

func TestKeyStore_OutageBlocksOnlyStrongClaims(t *testing.T) {
	t.Parallel()
	keys := &apptest.FaultyDB{T: t, Store: memory.New()}
	keys.Fail()

	split := apptest.NewTopUp(apptest.NewApp(t, withKeyStore(keys, false)))
	split.Must(split.Do())
	split.WantSucceeded(1)

	strong := apptest.NewTopUp(apptest.NewApp(t, withKeyStore(keys, true)))
	strong.WantError(strong.Do(), retrytype.Unknown, retrytype.CodeUnavailable)
	strong.RecoverAfter(time.Minute, 0)
	apptest.Equal(t, "calls", len(strong.Keys), 0)
}

func TestStrongClaims_OneRegionCommits(t *testing.T) {
	t.Parallel()
	shared := withKeyStore(memory.New(), true)
	east, west := apptest.NewTopUp(apptest.NewApp(t, shared)), apptest.NewTopUp(apptest.NewApp(t, shared))
	east.Call = func() error {
		west.WantError(west.Do(), retrytype.Unknown, retrytype.CodeInProgress)
		west.WantError(voidTopUp(west), retrytype.Unknown, retrytype.CodeInProgress)
		west.Clock.Advance(time.Minute)
		return west.Do()
	}

	// The result has not been replicated to the east, and may never be.
	east.WantError(east.Do(), retrytype.Unknown, retrytype.CodeUnknown)
	east.WantBalance("ann", 0)
	west.WantSucceeded(1)
}

func TestVoid_IgnoresCachedResultOfDifferentRequest(t *testing.T) {
	t.Parallel()
	shared := withKeyStore(memory.New(), false)
	east, west := apptest.NewTopUp(apptest.NewApp(t, shared)), apptest.NewTopUp(apptest.NewApp(t, shared))
	east.Must(east.Do())

	west.Clock.Advance(2 * apptest.Month)
	west.Call = func() error { return &retryproof.Failure{} }
	west.WantError(apptest.ErrOf(west.Op.Do(t.Context(), apptest.Scope, 11)), retrytype.NotDone, retrytype.CodeFailed)
	east.Must(voidTopUp(east))
}

func TestDo_FailedAbortLeavesOutcomeUnknown(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t), func(op *apptest.TopUpOperation) {
		op.Abort = func(context.Context, store.DB, int, *retryproof.Failure) error { return apptest.ErrPermanent }
	})
	u.WantUnknown(u.DoWith(apptest.ErrDown))
}

func TestDo_FailureWithoutAbortIsStored(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t), func(op *apptest.TopUpOperation) { op.Abort = nil })
	u.WantError(u.DoWith(&retryproof.Failure{}), retrytype.NotDone, retrytype.CodeFailed)
}

func TestDo_UnstorableInputCallsNothing(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	op, err := retryproof.Define(a.Client, "send", retryproof.Operation[store.DB, any, int, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, any) (int, error) { return 0, nil },
	})
	a.Must(err)

	a.WantInvalid(apptest.ErrOf(op.Do(t.Context(), apptest.Scope, math.NaN())))
	a.WantInvalid(apptest.ErrOf(op.Do(t.Context(), apptest.Scope, account{})))
	apptest.Equal(a, "ID", op.ID(retrytype.Scope{Key: "k"}), op.ID(retrytype.Scope{Endpoint: "send", Key: "k"}))
}

func TestDo_UnreadableResultIsNotReportedAsDone(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a)
		u.WantUnknown(u.DoWith(apptest.ErrBoom))
		u.WantUnknown(u.Do())

		u.Database.Fail()
		apptest.Equal(u, "outcome", retrytype.OutcomeOf(u.Do()), retrytype.Unknown)
	})
}

func TestVoid_ReportsStateAndRecord(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a)
		_, info, _ := u.Op.Void(u.Context(), apptest.Scope)
		apptest.Equal(u, "state", info.State, retrytype.StateVoid)

		_, err := u.Op.Do(u.Context(), apptest.Scope, 10, retryproof.WithInfo(&info))
		u.WantError(err, retrytype.NotDone, retrytype.CodeVoid)
		apptest.Equal(u, "state of a late request", info.State, retrytype.StateVoid)
		u.Must(apptest.ErrOf(u.Op.Get(u.Context(), u.ID)))
	})
}

func TestDo_OvertakenClaimIsNotLeftInDoubt(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Timeout = time.Second })
	do := func() error { return apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")) }
	m.Send = func() error { return retryproof.NoEffect(nil) }
	m.WantError(do(), retrytype.NotDone, retrytype.CodeUnavailable)

	m.Send = func() error { return nil }
	m.Database.On("operation.takeover", func(write func() error) error {
		m.Must(write())
		m.After(3*time.Second, 1, retrytype.StateUnknown)
		return store.Unconfirmed(apptest.ErrBoom)
	})
	m.WantError(do(), retrytype.Unknown, retrytype.CodeUnknown)
	m.After(time.Second, 2, retrytype.StateSucceeded)
}

func TestDo_ReplyThatIsTooLargeDoesNotAdviseARetry(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		reply  string
		fault  error
		advise bool
	}{
		"for the library":  {reply: strings.Repeat("x", 16<<20)},
		"for the database": {fault: store.TooLarge("the row is too large")},
		"an outage":        {fault: store.Unavailable(apptest.ErrBoom), advise: true},
	} {
		a := apptest.NewApp(t)
		op, err := retryproof.Define(a.Client, "export", retryproof.Operation[store.DB, int, string, string]{
			Repeat: retryproof.Never(),
			Call: func(context.Context, string, int) (string, error) {
				if test.fault != nil {
					a.Database.On("operation.transition", func(func() error) error { return test.fault })
				}
				return test.reply, nil
			},
		})
		a.Must(err)

		_, err = op.Do(t.Context(), apptest.Scope, 1)
		a.WantError(err, retrytype.Unknown, retrytype.CodeUnknown)
		apptest.Equal(t, name, strings.Contains(err.Error(), "retry with the same key"), test.advise)
	}
}
