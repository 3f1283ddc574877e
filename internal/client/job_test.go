package client_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// hookJob is one started job, whose function returns err.
type hookJob struct {
	*apptest.App
	job      *retryproof.Job[store.DB, string]
	err      error
	runs     int
	failures []string

	mu sync.Mutex // the jobs of one step run concurrently
}

func startHook(t *testing.T, result error, opts ...retryproof.StartOption) *hookJob {
	t.Helper()
	h := &hookJob{App: apptest.NewApp(t), err: result}
	work := func(context.Context, string) error {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.runs++
		return h.err
	}
	onFailure := func(_ context.Context, _ store.DB, _ string, failure *retryproof.Failure) error {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.failures = append(h.failures, failure.Code)
		return nil
	}

	var err error
	hooks := retryproof.JobHooks[store.DB, string]{OnFailure: onFailure}
	h.job, err = retryproof.DefineJobWithHooks(h.Client, "hook", work, retryproof.JobConfig{}, hooks)
	h.Must(err)
	h.Must(h.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := h.job.Start(ctx, tx, "ann", append(opts, retryproof.OncePer(apptest.Scope))...)
		return err
	}))
	h.WantStep("recover:hook", 1)
	return h
}

// runToEnd takes each attempt when it is due, and returns how long that has taken.
func (h *hookJob) runToEnd(want retrytype.State) time.Duration {
	h.Helper()
	began := h.Clock.Now()
	for range 1000 {
		record, err := h.job.Get(h.Context(), h.job.ID(apptest.Scope))
		h.Must(err)
		if record.State.Final() {
			apptest.Equal(h, "state", record.State, want)
			return h.Clock.Now().Sub(began)
		}
		h.Clock.Advance(max(time.Second, record.NextAttemptAt.Sub(h.Clock.Now())))
		h.Must(apptest.ErrOf(h.Step("recover:hook")))
	}
	h.Fatal("the job does not end")
	return 0
}

func TestJob_GivesUpWithoutPaging(t *testing.T) {
	t.Parallel()
	h := startHook(t, apptest.ErrBoom)
	console := admin.New(h.Client)
	status, err := console.Status(t.Context())
	h.Must(err)
	apptest.Equal(t, "unknown outcomes", status.Unknown, 0)

	took := h.runToEnd(retrytype.StateFailed)
	apptest.Equal(t, "days", took.Round(24*time.Hour), 72*time.Hour)
	apptest.Equal(t, "runs", h.runs, 20)
	apptest.Equal(t, "failures", fmt.Sprint(h.failures), "[gave-up]")
	apptest.Equal(t, "an error was logged", strings.Contains(h.Logs.String(), "level=ERROR"), false)

	request, err := console.Request(t.Context(), h.job.ID(apptest.Scope))
	h.Must(err)
	apptest.Equal(t, "list", request.Stage, "failed")
	apptest.Equal(t, "may have taken effect", request.MayDuplicate, true)

	h.err = nil
	again := admin.Command{Kind: admin.CallAgain, Targets: []string{string(request.ID)}, Actor: "olga", Reason: "it is back"}
	h.Must(apptest.ErrOf(console.Submit(t.Context(), again)))
	h.runToEnd(retrytype.StateSucceeded)
}

func TestJob_AlwaysEndsAndExpires(t *testing.T) {
	t.Parallel()
	throttled := retryproof.Throttled(time.Hour)
	tests := []struct {
		first, later error
		code         string
	}{
		{apptest.ErrBoom, &retryproof.Failure{Code: "gone"}, "gone"},
		{apptest.ErrBoom, throttled, "gave-up"},
		{throttled, throttled, "expired"},
		{&retryproof.WaitError{}, &retryproof.MismatchError{}, "gave-up"},
	}
	for _, test := range tests {
		h := startHook(t, test.first)
		h.err = test.later
		h.runToEnd(retrytype.StateFailed)
		apptest.Equal(t, "failures", strings.Join(h.failures, " "), test.code)

		h.Clock.Advance(365 * 24 * time.Hour)
		h.Drain()
		status, err := admin.New(h.Client).Status(t.Context())
		h.Must(err)
		apptest.Equal(t, "listed a year later", status.Failed, 0)
	}
}

func TestJob_StopsAtGiveUpAt(t *testing.T) {
	t.Parallel()
	deadline := apptest.NewApp(t).Clock.Now().Add(10 * time.Minute)
	h := startHook(t, apptest.ErrBoom, retryproof.GiveUpAt(deadline))
	apptest.Equal(t, "time", h.runToEnd(retrytype.StateFailed).Round(time.Minute), 10*time.Minute)
	apptest.Equal(t, "failures", fmt.Sprint(h.failures), "[expired]")
}

func TestJob_CancelStopsRetries(t *testing.T) {
	t.Parallel()
	h := startHook(t, apptest.ErrBoom)
	h.Must(h.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return h.job.Cancel(ctx, tx, h.job.ID(apptest.Scope))
	}))
	h.runToEnd(retrytype.StateCanceled)
	apptest.Equal(t, "runs and failures", [2]int{h.runs, len(h.failures)}, [2]int{1, 0})
}

func TestJob_FailoverUsesNoAttempt(t *testing.T) {
	t.Parallel()
	h := &hookJob{App: apptest.NewApp(t)}
	h.Database.Timeline.Store(1)

	var err error
	work := func(context.Context, string) error { return nil }
	h.job, err = retryproof.DefineJob(h.Client, "hook", work, retryproof.JobConfig{MaxAttempts: 1})
	h.Must(err)
	h.WantStep("recover:hook", 0)
	h.Must(h.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := h.job.Start(ctx, tx, "ann", retryproof.OncePer(apptest.Scope))
		return err
	}))

	h.Clock.Advance(time.Second)
	h.SwitchOver()
	h.runToEnd(retrytype.StateSucceeded)
}
