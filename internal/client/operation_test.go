package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// eachKeyStore runs a test with claims in the main database, in a cache and in a strong key store.
func eachKeyStore(t *testing.T, test func(*apptest.App)) {
	t.Helper()
	for _, mode := range []string{"single", "split", "strong"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			test(apptest.NewApp(t, func(c *retryproof.Config) {
				if mode != "single" {
					c.KeyStore, c.Topology.StrongClaims = memory.New(), mode == "strong"
				}
			}))
		})
	}
}

func TestDo_NeverRunsAgainEvenAfterRetention(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a)
		u.Must(u.Do())
		for range 2 {
			u.WantError(apptest.ErrOf(u.Op.Do(u.Context(), apptest.Scope, 11)), retrytype.NotDone, retrytype.CodeKeyReused)
			u.WantSucceeded(1)
			u.Clock.Advance(2 * apptest.Month)
			u.Must(apptest.ErrOf(u.Step("prune")))
		}
	})
}

func TestDo_FailureIsStoredAndReplayed(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a)
		for _, err := range []error{u.DoWith(&retryproof.Failure{Code: "declined"}), u.Do()} {
			u.WantError(err, retrytype.NotDone, retrytype.CodeFailed)
			failure, ok := errors.AsType[*retryproof.Failure](err)
			apptest.Equal(u, "is the decline", ok && failure.Code == "declined", true)
		}
		apptest.Equal(u, "calls", len(u.Keys), 1)
		u.WantBalance("reserved", 0)
	})
}

func TestDo_RejectedFirstCallFreesKey(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a, apptest.NeverRepeat)
		rejected := retrytype.Reject(retrytype.CodeRateLimited, "slow down", nil)
		u.WantError(u.DoWith(retryproof.NoEffect(rejected)), retrytype.NotDone, retrytype.CodeRateLimited)
		u.WantBalance("reserved", 0)
		u.RecoverAfter(time.Minute, 0)

		u.Must(u.Do())
		u.WantSucceeded(2)
	})
}

func TestDo_RejectedRepeatStaysUnknown(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		a.Control().SetInline("top-up")
		u := apptest.NewTopUp(a)
		u.WantUnknown(u.DoWith(apptest.ErrBoom))
		u.WantUnknown(u.DoWith(retryproof.NoEffect(apptest.ErrBoom)))
		u.RecoverAfter(time.Minute, 0)

		u.Must(u.Do())
		u.WantSucceeded(3)
	})
}

func TestDo_PrepareErrorStoresNothing(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a, func(op *apptest.TopUpOperation) {
			op.Prepare = func(context.Context, store.DB, int) error { return apptest.ErrBoom }
		})
		apptest.Equal(u, "error", errors.Is(u.Do(), apptest.ErrBoom), true)
		apptest.Equal(u, "error of the retry", errors.Is(u.Do(), apptest.ErrBoom), true)
		u.WantError(apptest.ErrOf(u.Op.Get(u.Context(), u.ID)), retrytype.NotDone, retrytype.CodeNotFound)
	})
}

func TestDo_UnacknowledgedCommitTakesEffectOnce(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"operation.begin", "operation.transition"} {
		for _, outage := range []bool{false, true} {
			eachKeyStore(t, func(a *apptest.App) {
				u := apptest.NewTopUp(a)
				u.Database.LoseAck(name, outage)
				if err := u.Do(); outage {
					u.WantUnknown(err)
				} else {
					u.Must(err)
				}

				u.Database.Intercept = nil
				u.Clock.Advance(time.Minute)
				u.Must(apptest.ErrOf(u.Step("recover:top-up")))
				u.WantSucceeded(1)
			})
		}
	}
}

func TestDo_RejectedRequestFencesItsDelayedInsert(t *testing.T) {
	t.Parallel()
	keys := &apptest.FaultyDB{Store: memory.New(), T: t}
	u := apptest.NewTopUp(apptest.NewApp(t, func(c *retryproof.Config) { c.KeyStore = keys }))

	// The request gets no claim, and its insert is delayed. Before it tries again, a request with another
	// amount claims the key.
	keys.On("claim.begin", func(func() error) error { return store.Unavailable(apptest.ErrBoom) })
	u.Database.On("operation.begin", func(func() error) error {
		claims := engine.Claims{DB: keys, Service: "shop", Name: "top-up"}
		other := engine.BeginParams{Scope: apptest.Scope, Owner: "other", Until: u.Clock.Now().Add(time.Second)}
		u.Must(apptest.ErrOf(claims.ClaimKey(t.Context(), other)))
		return store.Unconfirmed(apptest.ErrBoom)
	})
	u.WantError(u.Do(), retrytype.NotDone, retrytype.CodeKeyReused)

	// If the insert took effect now, recovery would charge for a request that was rejected.
	records := engine.Records{DB: u.Database.Store, Service: "shop", Name: "top-up"}
	delayed := engine.BeginParams{Scope: apptest.Scope, RecordID: u.ID, Owner: "delayed", Now: u.Clock.Now()}
	record, err := records.InsertRecord(t.Context(), delayed)
	u.Must(err)
	apptest.Equal(t, "state", record.State, engine.Released)
}

func TestDo_RejectedRequestIsUnknownUntilItsInsertIsFenced(t *testing.T) {
	t.Parallel()
	keys := &apptest.FaultyDB{Store: memory.New(), T: t}
	u := apptest.NewTopUp(apptest.NewApp(t, func(c *retryproof.Config) { c.KeyStore = keys }))

	// The insert is delayed, a request with another amount claims the key, and the fence cannot be written.
	keys.On("claim.begin", func(func() error) error { return store.Unavailable(apptest.ErrBoom) })
	u.Database.Intercept = func(name string, call func() error) error {
		switch name {
		case "operation.begin":
			claims := engine.Claims{DB: keys, Service: "shop", Name: "top-up"}
			other := engine.BeginParams{Scope: apptest.Scope, Owner: "other", Until: u.Clock.Now().Add(time.Second)}
			u.Must(apptest.ErrOf(claims.ClaimKey(t.Context(), other)))
			return store.Unconfirmed(apptest.ErrBoom)
		case "operation.release":
			return store.Unavailable(apptest.ErrBoom)
		}
		return call()
	}

	u.WantError(u.Do(), retrytype.Unknown, retrytype.CodeUnknown)
}

func TestDo_SlowOwnerIsTakenOverAndFenced(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a)
		u.Call = func() error {
			u.Clock.Advance(11 * time.Second) // the default timeout and clock skew
			u.WantError(u.Do(), retrytype.Unknown, retrytype.CodeInProgress)
			u.Clock.Advance(time.Microsecond)
			return u.Do()
		}
		u.Must(u.Do())
		u.WantSucceeded(2)
		u.WantEvent("operation fenced")
		u.WantConflicts(0)
	})
}

func TestDo_LateSuccessAfterFailureIsAConflict(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a, apptest.NeverRepeat)
		u.LookupErr = &retryproof.Failure{Code: "not_found"}
		u.Call = func() error {
			u.RecoverAfter(time.Minute, 1)
			return nil
		}

		u.WantError(u.Do(), retrytype.NotDone, retrytype.CodeFailed)
		u.WantBalance("ann", 0)
		u.WantConflicts(1)
		apptest.Equal(u, "logged", strings.Contains(u.Logs.String(), "level=ERROR"), true)

		dismissConflict(u)
		u.WantConflicts(0)
	})
}

func TestDo_InsideTransactionIsRejected(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	err := u.Transact(t.Context(), func(ctx context.Context, _ store.DB) error { return apptest.ErrOf(u.Op.Do(ctx, apptest.Scope, 10)) })
	u.WantError(err, retrytype.NotDone, retrytype.CodePermanent)
	apptest.Equal(t, "calls", len(u.Keys), 0)
}

func TestRecovery_RepeatsCallOnlyWithinWindow(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.WantUnknown(u.DoWith(apptest.ErrBoom))
	u.WantUnknown(u.Do())
	u.RecoverAfter(time.Hour-time.Second, 1)
	u.WantSucceeded(2)

	u = apptest.NewTopUp(apptest.NewApp(t))
	u.WantUnknown(u.DoWith(apptest.ErrBoom))
	for range 10 {
		u.RecoverAfter(time.Hour, 0)
	}
	u.WantUnknown(u.Do())
	u.WantEvent("operation stuck")

	u.LookupErr = nil
	u.RecoverAfter(time.Hour, 1)
	u.WantSucceeded(1)
}

func TestRecovery_RetriesFailedCommitWithoutProvider(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a, apptest.NeverRepeat)
		u.CommitErr = retrytype.Reject(retrytype.CodeInvalid, "constraint violated", nil)
		apptest.Equal(u, "outcome", retrytype.OutcomeOf(u.Do()), retrytype.Unknown)
		u.WantBalance("ann", 0)

		u.CommitErr = nil
		u.RecoverAfter(time.Minute, 1)
		u.WantSucceeded(1)
	})
}

func TestRecovery_IgnoresOtherServices(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.WantUnknown(u.DoWith(apptest.ErrBoom))

	other := apptest.NewTopUp(u.Replica(func(c *retryproof.Config) { c.Service, c.Unrelated = "billing", []string{"service shop"} }))
	other.RecoverAfter(time.Minute, 0)
	u.WantError(apptest.ErrOf(other.Op.Get(t.Context(), u.ID)), retrytype.NotDone, retrytype.CodeNotFound)
	u.Must(other.Do())
}

func TestReport_AppliesOnceAndRecordsConflicts(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.WantUnknown(u.DoWith(apptest.ErrBoom))

	for _, test := range []struct {
		event, charge string
		err           error
		want          retryproof.ReportResult
	}{
		{"e1", "ch_1", apptest.ErrBoom, retryproof.ReportIgnored},
		{"e2", "ch_9", &retryproof.MismatchError{Detail: "another amount"}, retryproof.ReportConflict},
		{"e3", "ch_1", nil, retryproof.ReportApplied},
		{"e3", "ch_1", nil, retryproof.ReportDuplicate},
		{"e4", "ch_1", nil, retryproof.ReportIgnored},
		{"e5", "ch_2", nil, retryproof.ReportConflict},
		{"e6", "ch_1", &retryproof.Failure{}, retryproof.ReportConflict},
	} {
		report := retryproof.Report[string]{Source: "webhook", EventID: test.event, Reply: test.charge, Err: test.err}
		got, err := u.Op.Report(t.Context(), u.ID, report)
		u.Must(err)
		apptest.Equal(t, test.event, got, test.want)
	}
	u.WantSucceeded(1)
	u.WantConflicts(1)
}

func TestReport_RunsCheckReplyUnlessChecked(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t, func(op *apptest.TopUpOperation) {
		op.CheckReply = func(int, string) error { return apptest.ErrBoom }
	})

	for _, rejected := range []retryproof.Report[string]{
		{Source: "webhook", Reply: "ch_1"},
		{Source: "webhook", Reply: "", Checked: true},
	} {
		_, err := u.Op.Report(t.Context(), u.ID, rejected)
		u.WantError(err, retrytype.NotDone, retrytype.CodeInvalid)
	}

	_, err := u.Op.Report(t.Context(), u.ID, retryproof.Report[string]{Source: "webhook", Reply: "ch_1", Checked: true})
	u.Must(err)
	u.WantSucceeded(1)
}

func TestResolve_FinishesUnknownOutcome(t *testing.T) {
	t.Parallel()
	for state, code := range map[retrytype.State]retrytype.Code{
		retrytype.StateSucceeded: "",
		retrytype.StateFailed:    retrytype.CodeFailed,
		retrytype.StateVoid:      retrytype.CodeVoid,
	} {
		u := apptest.NewTopUp(apptest.NewApp(t))
		u.WantUnknown(u.DoWith(apptest.ErrBoom))

		u.Clock.Advance(2 * time.Minute)
		resolution := retryproof.Resolution[string]{State: state, Reply: "ch_1", Actor: "olga", Reason: "checked", Force: true}
		u.Must(u.Op.Resolve(t.Context(), u.ID, resolution))
		u.Must(u.Op.Resolve(t.Context(), u.ID, resolution))
		apptest.Equal(t, "code of a retry", retrytype.CodeOf(u.Do()), code)
		u.WantBalance("reserved", 0)

		resolution.Actor = "otto"
		u.WantError(u.Op.Resolve(t.Context(), u.ID, resolution), retrytype.NotDone, retrytype.CodeStateChanged)
	}
}

func TestVoid_BlocksLateRequest(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *apptest.App) {
		u := apptest.NewTopUp(a)
		u.Database.LoseAck("operation.begin", true)
		_, _, err := u.Op.Void(u.Context(), apptest.Scope)
		u.WantUnknown(err)

		u.Database.Intercept = nil
		u.WantError(u.Do(), retrytype.NotDone, retrytype.CodeVoid)
		apptest.Equal(u, "calls", len(u.Keys), 0)
	})
}
