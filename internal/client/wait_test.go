package client_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestWait_ReturnsTheResultOfAnotherProcess(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, worker := webAndWorker(a, renderAfter(20*time.Second))
		id := web.start("k")

		web.wantPicture(id, 24*time.Second) // one poll for the work, and one for the result
		web.wantPicture(id, time.Millisecond)
		apptest.Equal(a, "calls", worker.calls.Load(), 1)
		web.wantEnds(1, 0)
	})
}

func TestWait_ShortPollIntervalShortensThePoll(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		const interval = 50 * time.Millisecond
		var ended time.Time
		render := func(context.Context) (string, error) {
			apptest.Elapse(31*time.Second + 7*time.Millisecond)
			ended = time.Now()
			return "picture", nil
		}
		newRenderer(a, render).Background()
		web := newRenderer(a.Replica(apptest.SystemClock, func(c *retryproof.Config) { c.PollInterval = interval }), render)

		web.wantPicture(web.start("k"), time.Minute)
		a.AtMost("delay in ms", time.Since(ended).Milliseconds(), interval.Milliseconds())
	})
}

func TestWait_WorkOutlivesItsContext(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, _ := webAndWorker(a, renderAfter(20*time.Second))
		id := web.start("k")

		a.WantError(apptest.ErrOf(web.wait(id, 5*time.Second)), retrytype.Unknown, retrytype.CodeInProgress)
		web.wantPicture(id, time.Minute)
	})
}

func TestWait_UnknownIDIsNotFoundImmediately(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		r := newRenderer(a, renderAfter(0))
		job := defineReport(a, func(context.Context, string) error { return nil }, retryproof.JobConfig{})
		began := time.Now()

		for _, id := range []retrytype.ID{r.op.ID(scopeOf("never started")), "", "no ID", "nul\x00\xff"} {
			apptest.Equal(a, "operation not found", errors.Is(apptest.ErrOf(r.wait(id, time.Hour)), retryproof.ErrNotFound), true)
			apptest.Equal(a, "job not found", errors.Is(job.Wait(a.Context(), id), retryproof.ErrNotFound), true)
		}
		apptest.Equal(a, "delay", time.Since(began), 0)
	})
}

func TestWait_DoesNotFindOtherWork(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		r := newRenderer(a, renderAfter(0))
		job := defineReport(a, func(context.Context, string) error { return nil }, retryproof.JobConfig{})

		a.WantError(job.Wait(a.Context(), r.start("k")), retrytype.NotDone, retrytype.CodeNotFound)
		a.WantError(apptest.ErrOf(r.wait(startReport(a, job, "x"), time.Hour)), retrytype.NotDone, retrytype.CodeNotFound)
	})
}

func TestWait_IsRejectedInsideATransaction(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		r := newRenderer(a, renderAfter(0))
		id := r.start("k")

		err := a.Transact(a.Context(), func(ctx context.Context, _ store.DB) error {
			return apptest.ErrOf(r.op.Wait(ctx, id))
		})
		a.WantError(err, retrytype.NotDone, retrytype.CodePermanent)
	})
}

func TestWait_FindsWorkByTheRequestThatStartedIt(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		r := newRenderer(a, renderAfter(time.Second+7*time.Millisecond))
		r.Background()

		request := retrytype.Scope{Endpoint: "order", Caller: "ann", Key: "k"}
		_, err := retryproof.Once(a.Context(), a.Client, request, "cat", func(ctx context.Context, tx store.DB) (int, error) {
			_, err := r.op.Start(ctx, tx, request, "cat")
			return 0, err
		})
		a.Must(err)

		r.wantPicture(r.op.ID(request), time.Second+8*time.Millisecond) // too soon for a poll
	})
}

func TestJobWait_ReportsEachEnd(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		job := defineReport(a, func(_ context.Context, in string) error {
			switch in {
			case "rejected":
				return &retryproof.Failure{Code: "no-data"}
			case "broken":
				return apptest.ErrBoom
			}
			return nil
		}, retryproof.JobConfig{MaxAttempts: 2})
		a.Background()

		a.Must(job.Wait(a.Context(), startReport(a, job, "fine")))
		apptest.Equal(a, "failure", failureCodeOf(job.Wait(a.Context(), startReport(a, job, "rejected"))), "no-data")
		apptest.Equal(a, "failure", failureCodeOf(job.Wait(a.Context(), startReport(a, job, "broken"))), "gave-up")
	})
}

func TestJobWait_CancelEndsItImmediately(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		job := defineReport(a, func(context.Context, string) error { return nil }, retryproof.JobConfig{})
		id := startReport(a, job, "x")

		const cancelAfter = 10*time.Second + 7*time.Millisecond // between two polls
		began := time.Now()
		time.AfterFunc(cancelAfter, func() { cancelReport(a, job, id) })

		a.WantError(job.Wait(a.Context(), id), retrytype.NotDone, retrytype.CodeVoid)
		apptest.Equal(a, "wait", time.Since(began), cancelAfter)
	})
}

func TestEnsure_HintNamesWhatTheWorkWaitsFor(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		r := newRenderer(a, failToRender, func(op *renderOperation) { op.Repeat = retryproof.Never() })
		hintAfter := func(key string) string {
			ctx, cancel := context.WithTimeout(a.Context(), 10*time.Second)
			defer cancel()

			_, err := r.op.Ensure(ctx, scopeOf(key), "cat")
			apptest.Equal(a, "code", retrytype.CodeOf(err), retrytype.CodeInProgress)
			inProgress, _ := errors.AsType[*retrytype.Error](err)
			return inProgress.Hint
		}
		apptest.Equal(a, "names Run without a worker", strings.Contains(hintAfter("first"), "Client.Run"), true)

		// The outcome becomes unknown during the first of these waits, and before the second.
		r.Background()
		for range 2 {
			hint := hintAfter("second")
			apptest.Equal(a, "names Run", strings.Contains(hint, "Client.Run"), false)
			apptest.Equal(a, "names an operator", strings.Contains(hint, "operator"), true)
		}
	})
}

// inputReads counts the large values that reads outside of updates return. Like the SQL drivers, its lists
// leave out what they may.
type inputReads struct {
	*apptest.FaultyDB
	count *atomic.Int64
}

func (db inputReads) note(rows []store.Row) {
	for _, row := range rows {
		if slices.ContainsFunc(row, func(v store.Value) bool { return len(v.Text) > 50_000 }) {
			db.count.Add(1)
		}
	}
}

func (db inputReads) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	rows, err := db.FaultyDB.Read(ctx, keys...)
	db.note(rows)
	return rows, err
}

func (db inputReads) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := db.FaultyDB.List(ctx, l)
	if l.Omit != "input" && l.MaxBlob == 0 {
		db.note(rows)
	}
	return rows, err
}

func TestEnsure_PollsAndStopsWithoutALargeInput(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		var reads atomic.Int64
		process := func() *renderer {
			app := a.Replica(apptest.SystemClock)
			var err error
			app.Client, err = retryproof.New(inputReads{app.Database, &reads}, app.Config())
			a.Must(err)
			return newRenderer(app, renderUntilCanceled)
		}
		web, worker := process(), process()
		worker.Background()

		ended := make(chan error)
		go func() {
			ended <- apptest.ErrOf(web.op.Ensure(a.Context(), scopeOf("k"), strings.Repeat("cat ", 25_000)))
		}()
		a.Pass(10 * time.Second)
		apptest.Equal(a, "reads of the input", reads.Load(), 0)

		web.giveUp("k")
		stoppedAt := time.Now()
		apptest.Equal(a, "failure", failureCodeOf(<-ended), "stopped")
		a.AtMost("seconds until the end", int64(time.Since(stoppedAt).Seconds()), 4)
	})
}
