package retryproof_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
)

// slowMailer starts an operation with a timeout of one minute, whose call is send.
func slowMailer(a *app, send func(context.Context) error) *mailer {
	m := newMailer(a, func(op *mailOperation) {
		op.Timeout = time.Minute
		op.Call = func(ctx context.Context, _, _ string) (string, error) { return "sent", send(ctx) }
	})
	m.must(m.start("ann"))
	return m
}

// runAndStop runs the client for a second, and returns how long it then takes to stop.
func (m *mailer) runAndStop() time.Duration {
	stopAt := time.Now().Add(time.Second)
	ctx, cancel := context.WithDeadline(m.Context(), stopAt)
	defer cancel()

	m.must(m.Client.Run(ctx))
	return time.Since(stopAt)
}

func (m *mailer) storedState() retrytype.State {
	record, err := m.op.Get(m.Context(), m.op.ID(scope))
	m.must(err)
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
			a := newApp(t, systemClock, func(c *retryproof.Config) { c.ShutdownTimeout = want.limit })
			m := slowMailer(a, func(ctx context.Context) error { return clock.System().Sleep(ctx, 50*time.Second) })

			equal(t, "time to stop", m.runAndStop(), want.took)
			equal(t, "state", m.storedState(), want.state)
		})
	}
}

func TestShutdown_ReturnsUnstartedClaim(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMailer(newApp(t, systemClock))
		m.must(m.start("ann"))
		m.db.intercept = func(name string, call func() error) error {
			if name == "operation.claim" {
				time.Sleep(2 * time.Second)
			}
			return call()
		}

		equal(t, "time to stop", m.runAndStop(), time.Second)
		equal(t, "calls", m.calls, 0)
		equal(t, "state", m.storedState(), retrytype.StateScheduled)
	})
}

func TestShutdown_SendsNoCopyAfterLookup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		var calls atomic.Int64
		m := newMailer(newApp(t, systemClock), func(op *mailOperation) {
			op.Repeat = retryproof.UpTo(3)
			op.Call = func(context.Context, string, string) (string, error) {
				calls.Add(1)
				return "", errBoom
			}
			op.Lookup = func(context.Context, string, string) (string, error) {
				stop()
				time.Sleep(time.Second)
				return "", retryproof.ErrNotFound
			}
		})
		m.must(m.start("ann"))

		m.must(m.Client.Run(ctx))
		equal(t, "calls", calls.Load(), 1)
	})
}

func TestShutdown_LeavesCallThatIgnoresItsContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := slowMailer(newApp(t, systemClock), func(context.Context) error {
			time.Sleep(time.Hour)
			return nil
		})

		m.atMost("seconds to stop", int64(m.runAndStop().Seconds()), 300)
		m.wantLog("ignores its context")

		m.pass(time.Hour)
		equal(t, "state after the late reply", m.storedState(), retrytype.StateSucceeded)
	})
}

func TestRunOnce_WaitsForCallAndRenewsItsLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, systemClock)
		other := newMailer(a.replica(systemClock))

		var takenOver atomic.Int64
		m := slowMailer(a, func(context.Context) error {
			time.Sleep(50 * time.Second)
			n, err := other.step("recover:mail")
			takenOver.Add(int64(n))
			return err
		})

		m.wantStep("recover:mail", 1)
		equal(t, "state", m.storedState(), retrytype.StateSucceeded)
		equal(t, "attempts of the other replica", takenOver.Load(), 0)
	})
}

func TestRequireCheck_RequestRunsItUnlessTheTaskDoes(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	checks, result := 0, errBoom
	a.RequireCheck(func(context.Context, bool) error {
		checks++
		return result
	})

	equal(t, "the task's error", errOf(a.step("check")), errBoom)
	equal(t, "code", retrytype.CodeOf(a.Checked(t.Context())), retrytype.CodeUnavailable)
	equal(t, "checks while the task is retrying", checks, 1)

	result = nil
	a.clock.Advance(time.Minute)
	a.must(a.Checked(t.Context()))
	equal(t, "checks without the task", checks, 2)
}
