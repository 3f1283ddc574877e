package scenarios

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// slowMailer starts an operation with a timeout of one minute, whose call is send.
func slowMailer(a *apptest.App, send func(context.Context) error) *apptest.Mailer {
	m := apptest.NewMailer(a, func(op *apptest.MailOperation) {
		op.Timeout = time.Minute
		op.Call = func(ctx context.Context, _, _ string) (string, error) { return "sent", send(ctx) }
	})
	m.Must(m.Start("ann"))
	return m
}

// runAndStop runs the client for a second, and returns how long it then takes to stop.
func runAndStop(m *apptest.Mailer) time.Duration {
	stopAt := time.Now().Add(time.Second)
	ctx, cancel := context.WithDeadline(m.Context(), stopAt)
	defer cancel()

	m.Must(m.Client.Run(ctx))
	return time.Since(stopAt)
}

func storedState(m *apptest.Mailer) retrytype.State {
	record, err := m.Op.Get(m.Context(), m.Op.ID(apptest.Scope))
	m.Must(err)
	return record.State
}

func TestShutdown_WaitsForCallUpToItsLimit(t *testing.T) {
	t.Parallel()
	for _, want := range []struct {
		limit, took time.Duration
		state       retrytype.State
	}{
		{0, 49 * time.Second, retrytype.StateSucceeded},
		{3 * time.Second, 3 * time.Second, retrytype.StateUnknown},
		{20 * time.Second, 20 * time.Second, retrytype.StateUnknown},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := apptest.NewApp(t, apptest.SystemClock, func(c *retryproof.Config) { c.ShutdownTimeout = want.limit })
			m := slowMailer(a, func(ctx context.Context) error { return clock.System().Sleep(ctx, 50*time.Second) })

			apptest.Equal(t, "time to stop", runAndStop(m), want.took)
			apptest.Equal(t, "state", storedState(m), want.state)
		})
	}
}

func TestShutdown_ReturnsUnstartedClaim(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := apptest.NewMailer(apptest.NewApp(t, apptest.SystemClock))
		m.Must(m.Start("ann"))
		m.Database.Intercept = func(name string, call func() error) error {
			if name == "operation.claim" {
				time.Sleep(2 * time.Second)
			}
			return call()
		}

		apptest.Equal(t, "time to stop", runAndStop(m), time.Second)
		apptest.Equal(t, "calls", m.Calls, 0)
		apptest.Equal(t, "state", storedState(m), retrytype.StateScheduled)
	})
}

func TestShutdown_SendsNoCopyAfterLookup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		var calls atomic.Int64
		m := apptest.NewMailer(apptest.NewApp(t, apptest.SystemClock), func(op *apptest.MailOperation) {
			settlesAt := time.Now().Add(76 * time.Second) // the lease, the search lag and the clock skew
			op.Repeat = retryproof.UpTo(3)
			op.Call = func(context.Context, string, string) (string, error) {
				calls.Add(1)
				return "", apptest.ErrBoom
			}
			op.Lookup = func(context.Context, string, string) (string, error) {
				if !time.Now().Before(settlesAt) {
					stop()
					time.Sleep(time.Second)
				}
				return "", retryproof.ErrNotAtProvider
			}
		})
		m.Must(m.Start("ann"))

		m.Must(m.Client.Run(ctx))
		apptest.Equal(t, "calls", calls.Load(), 1)
	})
}

func TestShutdown_LeavesCallThatIgnoresItsContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := slowMailer(apptest.NewApp(t, apptest.SystemClock), func(context.Context) error {
			time.Sleep(time.Hour)
			return nil
		})

		m.AtMost("seconds to stop", int64(runAndStop(m).Seconds()), 300)
		m.WantLog("ignores its context")

		m.Pass(time.Hour)
		apptest.Equal(t, "state after the late reply", storedState(m), retrytype.StateSucceeded)
	})
}

func TestRunOnce_WaitsForCallAndRenewsItsLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		other := apptest.NewMailer(a.Replica(apptest.SystemClock))

		var takenOver atomic.Int64
		m := slowMailer(a, func(context.Context) error {
			time.Sleep(50 * time.Second)
			n, err := other.Step("recover:mail")
			takenOver.Add(int64(n))
			return err
		})

		m.WantStep("recover:mail", 1)
		apptest.Equal(t, "state", storedState(m), retrytype.StateSucceeded)
		apptest.Equal(t, "attempts of the other replica", takenOver.Load(), 0)
	})
}

func TestRequireCheck_RequestRunsItUnlessTheTaskDoes(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	checks, result := 0, apptest.ErrBoom
	restore.RequireCheck(a.Client, func(context.Context, bool) error {
		checks++
		return result
	})

	apptest.Equal(t, "the task's error", apptest.ErrOf(a.Step("check")), apptest.ErrBoom)
	apptest.Equal(t, "code", retrytype.CodeOf(restore.Checked(t.Context(), a.Client)), retrytype.CodeUnavailable)
	apptest.Equal(t, "checks while the task is retrying", checks, 1)

	result = nil
	a.Clock.Advance(time.Minute)
	a.Must(restore.Checked(t.Context(), a.Client))
	apptest.Equal(t, "checks without the task", checks, 2)
}

func TestRequireCheck_LongShutdownIsNoLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		boot := func(a *apptest.App, send func(context.Context, string, string) (string, error)) *apptest.Mailer {
			restore.RequireCheck(a.Client, func(context.Context, bool) error { return nil })
			return apptest.NewMailer(a, func(op *apptest.MailOperation) {
				op.Repeat, op.Timeout, op.Call = retryproof.Within(apptest.Month), 5*time.Minute, send
			})
		}

		// The only replica stops during a repeated call, which fails after three minutes.
		var calls atomic.Int64
		m := boot(apptest.NewApp(t, apptest.SystemClock), func(context.Context, string, string) (string, error) {
			if calls.Add(1) > 1 {
				apptest.Elapse(3 * time.Minute)
			}
			return "", apptest.ErrBoom
		})

		// The database is also away for a moment.
		outage := time.Now().Add(30 * time.Second)
		m.Database.Intercept = func(_ string, call func() error) error {
			if time.Since(outage).Abs() < 1200*time.Millisecond {
				return store.Unavailable(apptest.ErrBoom)
			}
			return call()
		}
		m.WantError(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.Unknown, retrytype.CodeUnknown)
		apptest.Equal(t, "minutes to stop", int(runAndStop(m).Minutes()), 2)

		// After a possible loss, the request would be held for an operator.
		next := boot(m.Replica(apptest.SystemClock), func(context.Context, string, string) (string, error) { return "sent", nil })
		next.Background()
		next.Pass(10 * time.Minute)
		apptest.Equal(t, "state", storedState(next), retrytype.StateSucceeded)
	})
}

func TestRequireCheck_WarnsOfAShutdownThatItCannotRecord(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		restore.RequireCheck(a.Client, func(context.Context, bool) error { return nil })

		outage := time.Now().Add(10 * time.Second)
		a.Database.Intercept = func(_ string, call func() error) error {
			if time.Now().After(outage) {
				return store.Unavailable(apptest.ErrBoom)
			}
			return call()
		}

		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		a.Must(a.Client.Run(ctx))
		a.WantLog("cannot record the shutdown")
	})
}
