package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var errPassword = errors.New("535 authentication failed")

// numberedJobs are the jobs of one kind, whose inputs are distinct numbers.
type numberedJobs struct {
	*apptest.App
	job *retryproof.Job[store.DB, int]
}

// defineNumbered defines the job "mail". destination may be nil.
func defineNumbered(a *apptest.App, destination func(int) string, work func(context.Context, int) error) numberedJobs {
	hooks := retryproof.JobHooks[store.DB, int]{Destination: destination}
	job, err := retryproof.DefineJobWithHooks(a.Client, "mail", work, retryproof.JobConfig{}, hooks)
	a.Must(err)
	return numberedJobs{a, job}
}

func (j numberedJobs) start(ctx context.Context, caller string, n int, opts ...retryproof.StartOption) retrytype.ID {
	scope := retrytype.Scope{Caller: caller, Key: retrytype.Key(strconv.Itoa(n))}
	j.Must(j.Transact(ctx, func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(j.job.Start(ctx, tx, n, append(opts, retryproof.OncePer(scope))...))
	}))
	return j.job.ID(scope)
}

// stepFor runs a task every five seconds.
func stepFor(a *apptest.App, task string, d time.Duration) {
	for range d / (5 * time.Second) {
		_, _ = a.Step(task) // the tests read its errors in the log
		a.Clock.Advance(5 * time.Second)
	}
}

func failingQueues(a *apptest.App, urgent ...string) string {
	status, err := admin.New(a.Client).Status(a.Context(), urgent...)
	a.Must(err)
	return strings.Join(status.FailingQueues, " ")
}

// logLines counts the lines that contain all the parts.
func logLines(a *apptest.App, parts ...string) (n int64) {
	for line := range strings.Lines(a.Logs.String()) {
		if !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(line, part) }) {
			n++
		}
	}
	return n
}

func TestFailingJob_WrongPasswordIsLoggedAndAlerts(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func() error{
		"error":     func() error { return errPassword },
		"no effect": func() error { return retryproof.NoEffect(errPassword) },
		"failure":   func() error { return &retryproof.Failure{Code: "smtp", Message: errPassword.Error()} },
		"panic":     func() error { panic(errPassword) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := apptest.NewApp(t)
			mail := defineNumbered(a, nil, func(context.Context, int) error { return fail() })
			id := mail.start(t.Context(), "shop", 0)
			a.WantStep("recover:mail", 1)
			apptest.Equal(t, "lines after the first attempt", logLines(a, string(id), errPassword.Error()), 1)

			for minute := range 6 {
				apptest.Equal(t, "failing too soon", failingQueues(a), "")
				mail.start(t.Context(), "shop", 1+minute)
				stepFor(a, "recover:mail", time.Minute)
			}
			apptest.Equal(t, "failing", failingQueues(a), "operation/mail")
			apptest.Equal(t, "failing and urgent", failingQueues(a, "charge"), "")
			apptest.Equal(t, "alerts", logLines(a, "level=ERROR", errPassword.Error()), 1)

			fail = func() error { return nil }
			mail.start(t.Context(), "shop", 100)
			stepFor(a, "recover:mail", time.Minute)
			apptest.Equal(t, "failing after the fix", failingQueues(a), "")
		})
	}
}

func TestFailingJob_FewBadOnesPageNobody(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		inputs      []int // negative ones fail
		destination func(int) string
	}{
		"one bad job":              {inputs: []int{-1}},
		"bad jobs before a lull":   {inputs: []int{-1, -2, -3, -4, 5}},
		"one receiver that's dead": {inputs: []int{-1, -2, -3, -4, -5, -6}, destination: func(int) string { return "acme" }},
	} {
		a := apptest.NewApp(t)
		mail := defineNumbered(a, test.destination, func(_ context.Context, n int) error {
			if n < 0 {
				return apptest.ErrBoom
			}
			return nil
		})
		for _, n := range test.inputs {
			mail.start(t.Context(), "acme", n)
			stepFor(a, "recover:mail", 10*time.Second)
		}
		stepFor(a, "recover:mail", 25*time.Minute)
		apptest.Equal(t, name+": failing", failingQueues(a), "")
		apptest.Equal(t, name+": alerts", logLines(a, "level=ERROR"), 0)
	}
}

func TestFailingJob_SingleOneShowsInAnotherProcess(t *testing.T) {
	t.Parallel()
	for _, result := range []error{errPassword, retryproof.NoEffect(errPassword)} {
		a := apptest.NewApp(t)
		other := admin.New(a.Replica().Client)
		retryingSince := func(urgent ...string) time.Time {
			status, err := other.Status(t.Context(), urgent...)
			apptest.Equal(t, "error of Status", err, nil)
			return status.OldestRetryingAt
		}
		var duringAttempt time.Time
		mail := defineNumbered(a, nil, func(context.Context, int) error {
			duringAttempt = retryingSince()
			return result
		})

		due := a.Clock.Now().Add(time.Minute)
		mail.start(t.Context(), "shop", 1, retryproof.At(due))
		apptest.Equal(t, "absent at first", retryingSince().IsZero(), true)
		for range 16 {
			_, err := a.Step("manifest") // marks the job as running, as Client.Run does
			a.Must(err)
			stepFor(a, "recover:mail", time.Minute)
		}
		apptest.Equal(t, "shown between attempts", retryingSince().Equal(due), true)
		apptest.Equal(t, "shown during an attempt", duringAttempt.Equal(due), true)
		apptest.Equal(t, "absent unless urgent", retryingSince("charge").IsZero(), true)

		result = nil
		a.Clock.Advance(time.Hour)
		a.Drain()
		apptest.Equal(t, "absent after the fix", retryingSince().IsZero(), true)
	}
}

func TestFailingJob_LastLineHasTheError(t *testing.T) {
	t.Parallel()
	for _, opts := range [][]retryproof.StartOption{nil, {retryproof.GiveUpAt(apptest.Epoch.Add(time.Hour))}} {
		h := startHook(t, errPassword, opts...)
		h.runToEnd(retrytype.StateFailed)
		apptest.Equal(t, "lines", logLines(h.App, "needs_review", errPassword.Error()), 1)
	}
}

func TestFailingJob_ManyDoNotFloodTheLog(t *testing.T) {
	t.Parallel()
	const jobs = 1000
	a := apptest.NewApp(t)
	var runs atomic.Int64
	mail := defineNumbered(a, nil, func(_ context.Context, n int) error {
		if runs.Add(1)%2 == 0 {
			return &retryproof.Failure{Code: strconv.Itoa(n)}
		}
		return fmt.Errorf("recipient %d", n)
	})
	for n := range jobs {
		mail.start(t.Context(), strconv.Itoa(n), n)
		a.WantStep("recover:mail", 1)
	}
	a.AtMost("lines", logLines(a), 10)
}

func TestFailingOperation_IsLoggedAndAlerts(t *testing.T) {
	t.Parallel()
	for name, configure := range map[string]func(*apptest.MailOperation){
		"call": func(op *apptest.MailOperation) {
			op.Call = func(context.Context, string, string) (string, error) { return "", retryproof.NoEffect(errPassword) }
		},
		"commit": func(op *apptest.MailOperation) {
			op.Call = func(context.Context, string, string) (string, error) { return "sent", nil }
			op.Commit = func(context.Context, store.DB, string, string) (string, error) { return "", errPassword }
		},
	} {
		a := apptest.NewApp(t)
		startOperations(a, 3, configure)
		stepFor(a, "recover:call", 5*time.Second)
		a.WantLog(errPassword.Error())
		stepFor(a, "recover:call", 15*time.Minute)
		apptest.Equal(t, name, failingQueues(a), "operation/call")
	}
}

// startOperations starts n operations named "call", which are never repeated.
func startOperations(a *apptest.App, n int, configure func(*apptest.MailOperation)) {
	op := apptest.MailOperation{Repeat: retryproof.Never(), SendsOnce: true}
	configure(&op)
	runner, err := retryproof.Define(a.Client, "call", op)
	a.Must(err)
	for i := range n {
		scope := retrytype.Scope{Caller: strconv.Itoa(i), Key: "k"}
		a.Must(a.Transact(a.Context(), func(ctx context.Context, tx store.DB) error {
			return apptest.ErrOf(runner.Start(ctx, tx, scope, "ann"))
		}))
	}
}

func TestFailingSubscriber_AlertsWithoutFloodingTheLog(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	var fixed atomic.Bool
	a.Must(a.Subscribe("mail", func(context.Context, store.DB, retryproof.Message) error {
		if !fixed.Load() {
			panic(errPassword)
		}
		return nil
	}))
	a.Drain()
	for n := range 20 {
		a.Must(a.PublishInTx(nil, retryproof.Event{Type: "paid", Group: strconv.Itoa(n), Body: []byte("{}")}))
	}
	stepFor(a, "relay", time.Minute)
	stepFor(a, "consume:mail", 7*time.Minute)
	apptest.Equal(t, "failing", failingQueues(a), "subscription/mail")
	a.AtMost("lines", logLines(a), 25)

	fixed.Store(true)
	stepFor(a, "consume:mail", 2*time.Minute)
	apptest.Equal(t, "failing after the fix", failingQueues(a), "")
}

func TestFailingSchedule_CrashIsLoggedBeforeTheNextRun(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	var crash func()
	var linesAtRun []int64
	a.Must(a.Every("report", retryproof.Interval(time.Hour), func(context.Context, store.DB, time.Time) error {
		linesAtRun = append(linesAtRun, logLines(a, "level=WARN", "schedule=report"))
		return nil
	}))
	a.WantStep("schedule:report", 0)

	// A process that dies leaves the database as it was after the claim.
	a.Database.On("schedule.claim", func(claim func() error) error {
		err := claim()
		crash = a.Snapshot()
		return err
	})
	a.Clock.Advance(time.Hour)
	a.WantStep("schedule:report", 1)
	crash()

	stepFor(a, "schedule:report", 2*time.Minute)
	apptest.Equal(t, "lines at each run", fmt.Sprint(linesAtRun), "[0 1]")
}

func TestPanic_DelaysNoHealthyJob(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func() error{
		"errors": func() error { return apptest.ErrBoom },
		"panics": func() error { panic("bug") },
	} {
		a := apptest.NewApp(t)
		var done atomic.Int64
		mail := defineNumbered(a, nil, func(_ context.Context, n int) error {
			if n%20 < 10 {
				return fail()
			}
			done.Add(1)
			return nil
		})
		for n := range 180 {
			mail.start(t.Context(), strconv.Itoa(n), n)
			stepFor(a, "recover:mail", 5*time.Second)
			healthy := n/20*10 + max(0, n%20-9)
			if done.Load() != int64(healthy) {
				t.Fatalf("beside %s, %d of %d healthy jobs ran without a delay", name, done.Load(), healthy)
			}
		}
	}
}

func TestPanic_StrandsNoMoreCallsThanAnError(t *testing.T) {
	t.Parallel()
	unknownAfter := func(fail func() error) int64 {
		a := apptest.NewApp(t)
		startOperations(a, 100, func(op *apptest.MailOperation) {
			op.Call = func(context.Context, string, string) (string, error) { return "", fail() }
			op.Recovery.Concurrency = 1 // so that both runs take the same steps
		})
		stepFor(a, "recover:call", 30*time.Minute)
		status, err := admin.New(a.Client).Status(t.Context())
		a.Must(err)
		return status.Unknown
	}

	afterErrors := unknownAfter(func() error { return apptest.ErrBoom })
	afterPanics := unknownAfter(func() error { panic("bug") })
	t.Logf("unknown calls: %d after errors, %d after panics", afterErrors, afterPanics)
	if afterPanics == 0 || afterPanics > min(afterErrors, 25) {
		t.Error("want some after panics, but no more than after errors, and at most 25")
	}
}

func TestSnooze_DelaysNoOtherJob(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const jobs = 100
		a := apptest.NewApp(t, apptest.SystemClock)
		var done atomic.Int64
		var mail numberedJobs
		mail = defineNumbered(a, nil, func(ctx context.Context, n int) error {
			if n < jobs && n%10 == 0 {
				mail.start(ctx, "shop", jobs+n, retryproof.At(time.Now().Add(time.Minute)))
				return nil
			}
			done.Add(1)
			return nil
		})
		for n := range jobs {
			mail.start(t.Context(), "shop", n)
		}

		a.Background()
		a.Pass(2 * time.Second)
		apptest.Equal(t, "done immediately", done.Load(), 90)
		a.Pass(time.Minute)
		apptest.Equal(t, "done after the snooze", done.Load(), jobs)
		apptest.Equal(t, "warnings", logLines(a, "level=WARN"), 0)
	})
}

func TestFailingJob_IsNeverShownAsUnknownOrVoid(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	var attempt retryproof.Attempt
	mail := defineNumbered(a, nil, func(ctx context.Context, _ int) error {
		attempt, _ = retryproof.AttemptFromContext(ctx)
		return apptest.ErrBoom
	})
	id := mail.start(t.Context(), "ann", 1)
	console := admin.New(a.Client)
	wantState := func(want retrytype.State) {
		t.Helper()
		job, err := mail.job.Get(t.Context(), id)
		a.Must(err)
		record, err := extend.Record(t.Context(), a.Client, id)
		a.Must(err)
		request, err := console.Request(t.Context(), id)
		a.Must(err)
		apptest.Equal(t, "states", [3]retrytype.State{job.State, record.State, request.State}, [3]retrytype.State{want, want, want})
	}

	stepFor(a, "recover:mail", time.Minute)
	wantState("RETRYING")
	apptest.Equal(t, "state of a retry", attempt.State, "RETRYING")
	a.WantEvent("operation retrying")
	apptest.Equal(t, "observed as unknown", strings.Contains(fmt.Sprint(a.Events), "unknown"), false)
	unknown, err := console.Unknown(t.Context(), admin.Filter{})
	a.Must(err)
	apptest.Equal(t, "listed as unknown", len(unknown.Items), 0)

	cancel := admin.Command{Kind: admin.Cancel, Targets: []string{string(id)}, Actor: "olga", Reason: "not needed"}
	a.Must(apptest.ErrOf(console.Submit(t.Context(), cancel)))
	wantState("CANCELED")

	a.Clock.Advance(100 * 24 * time.Hour) // only the tombstone remains
	a.Drain()
	wantState("CANCELED")
}
