package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

func failToRender(context.Context) (string, error) { return "", apptest.ErrBoom }

func TestFreely_RetriesWithinSeconds(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		var calls atomic.Int64
		web, _ := webAndWorker(a, func(context.Context) (string, error) {
			if calls.Add(1) < 3 {
				return "", apptest.ErrBoom
			}
			return "picture", nil
		})

		web.wantPicture(web.start("k"), 30*time.Second) // UpTo would pause for minutes
		web.wantEnds(1, 0)
	})
}

func TestFreely_GivesUpWithoutAnOperator(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, worker := webAndWorker(a, failToRender)
		id := web.start("k")

		apptest.Equal(a, "failure", failureCodeOf(apptest.ErrOf(web.wait(id, time.Minute))), "gave-up")
		apptest.Equal(a, "calls", worker.calls.Load(), 3)

		// Abort has returned the buyer's credits, so another call would be for free.
		command := admin.Command{Kind: admin.CallAgain, Targets: []string{string(id)}, Actor: "olga", Reason: "asked"}
		actions, err := admin.New(worker.Client).Submit(a.Context(), command)
		a.Must(err)
		apptest.Equal(a, "status of the action", actions[0].Status, admin.Failed)

		a.Pass(time.Hour)
		apptest.Equal(a, "calls", worker.calls.Load(), 3)
		web.wantEnds(0, 1)
	})
}

func TestFreely_FailureAfterAnErrorIsFinal(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		var calls atomic.Int64
		web, _ := webAndWorker(a, func(context.Context) (string, error) {
			if calls.Add(1) == 1 {
				return "", apptest.ErrBoom
			}
			return "", &retryproof.Failure{Code: "forbidden-subject"}
		})

		_, err := web.wait(web.start("k"), time.Minute)
		apptest.Equal(a, "failure", failureCodeOf(err), "forbidden-subject")
		apptest.Equal(a, "calls", calls.Load(), 2)
		web.wantEnds(0, 1)
	})
}

func TestFreely_FailingCommitNeverGivesUp(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		fixedAt := time.Now().Add(time.Hour)
		web, worker := webAndWorker(a, renderAfter(0), func(op *renderOperation) {
			commit := op.Commit
			op.Commit = func(ctx context.Context, tx store.DB, in, reply string) (string, error) {
				if time.Now().Before(fixedAt) {
					return "", apptest.ErrBoom
				}
				return commit(ctx, tx, in, reply)
			}
		})

		web.wantPicture(web.start("k"), 12*time.Hour)
		apptest.Equal(a, "calls", worker.calls.Load(), 1)
		web.wantEnds(1, 0)
	})
}

func TestFreely_ResumesSoonAfterAWorkerIsLost(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, lost := webAndWorker(a, renderUntilCanceled)
		var cutOff atomic.Bool
		lost.Database.Intercept = func(_ string, call func() error) error {
			if cutOff.Load() {
				return apptest.ErrBoom
			}
			return call()
		}
		id := web.start("k")
		a.Pass(5 * time.Second)
		cutOff.Store(true)

		newRenderer(a.Replica(apptest.SystemClock), renderAfter(0)).Background()
		web.wantPicture(id, 25*time.Second)
		web.wantEnds(1, 0)
	})
}

func TestFreely_RejectsADuplicateWithAnotherInput(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		r := newRenderer(a, renderAfter(0))
		r.start("k")

		err := a.Transact(a.Context(), func(ctx context.Context, tx store.DB) error {
			return apptest.ErrOf(r.op.Start(ctx, tx, scopeOf("k"), "dog"))
		})
		apptest.Equal(a, "code", retrytype.CodeOf(err), retrytype.CodeKeyReused)
	})
}

// A release that is stricter must not repeat what a free one has begun.
func TestFreely_StricterReleaseLeavesTheCallToAnOperator(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	free := newRenderer(a, failToRender)
	id := free.start("k")
	_, _ = free.Step("recover:render")

	strict := newRenderer(a.Redeploy(), renderAfter(0), func(op *renderOperation) { op.Repeat = retryproof.Never() })
	apptest.Idle(time.Hour, strict.App)

	record, err := strict.op.Get(a.Context(), id)
	a.Must(err)
	apptest.Equal(a, "state", record.State, retrytype.StateUnknown)
	apptest.Equal(a, "calls", free.calls.Load()+strict.calls.Load(), 1)
	free.wantEnds(0, 0)
}

func TestDo_RejectsWorkThatRunsOnlyInTheBackground(t *testing.T) {
	t.Parallel()
	for name, configure := range map[string]func(*renderOperation){
		"Freely": func(*renderOperation) {},
		"SharedLimit": func(op *renderOperation) {
			op.Repeat = retryproof.Within(time.Hour)
			op.Recovery.SharedLimit = retryproof.SharedLimit{Name: "model", Max: 8}
		},
	} {
		a := apptest.NewApp(t)
		r := newRenderer(a, failToRender, configure)

		_, err := r.op.Do(a.Context(), scopeOf("k"), "cat")
		a.WantInvalid(err, name, "Ensure")
		apptest.Equal(a, "calls", r.calls.Load(), 0)
		a.WantError(apptest.ErrOf(r.op.Get(a.Context(), r.op.ID(scopeOf("k")))), retrytype.NotDone, retrytype.CodeNotFound)
	}
}

func TestDefine_RejectsMisuseOfFreelyAndSharedLimit(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	call := func(context.Context, string, string) (string, error) { return "", nil }
	define := func(op renderOperation) error {
		op.Call = call
		return apptest.ErrOf(retryproof.Define(a.Client, "render", op))
	}

	a.WantInvalid(define(renderOperation{Repeat: retryproof.Freely(0)}), "Freely")
	a.WantInvalid(define(renderOperation{Repeat: retryproof.Freely(2), Lookup: call}), "Freely", "Lookup")

	step := saga.Call("render", saga.Operation[store.DB, string, string]{Repeat: retryproof.Freely(2), Call: call})
	a.WantInvalid(apptest.ErrOf(saga.Define(a.Client, "album", step)), "Freely")

	for _, limit := range []retryproof.SharedLimit{
		{Name: "model"},
		{Name: "model", Max: -1},
		{Max: 8},
		{Name: "two words", Max: 8},
		{Name: strings.Repeat("x", 65), Max: 8},
	} {
		op := renderOperation{Repeat: retryproof.Freely(2), Recovery: retryproof.RecoveryConfig{SharedLimit: limit}}
		a.WantInvalid(define(op), "SharedLimit")

		work := func(context.Context, string) error { return nil }
		_, err := retryproof.DefineJob(a.Client, "report", work, retryproof.JobConfig{SharedLimit: limit})
		a.WantInvalid(err, "SharedLimit")
	}
}

func TestFreely_GivesUpWithoutAPollAfterItsLastCall(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		r := newRenderer(a, failToRender, func(op *renderOperation) { op.Repeat = retryproof.Freely(1) })
		r.Background()
		a.Pass(3 * time.Second)

		apptest.Equal(a, "failure", failureCodeOf(apptest.ErrOf(r.wait(r.start("k"), time.Millisecond))), "gave-up")
		r.wantEnds(0, 1)
	})
}

func TestFreely_RepeatsCommitWithoutAPlaceAfterALostClaim(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		var commits atomic.Int64
		configure := func(op *renderOperation) {
			op.Recovery.SharedLimit = retryproof.SharedLimit{Name: "model", Max: 1}
			op.Commit = func(_ context.Context, _ store.DB, _, reply string) (string, error) {
				if commits.Add(1) <= 2 {
					return "", apptest.ErrBoom
				}
				return reply, nil
			}
		}
		loser := newRenderer(a, renderAfter(50*time.Second), configure)
		winner := newRenderer(a.Replica(apptest.SystemClock), renderAfter(0), configure)

		id := winner.start("k")
		winner.Drain()
		a.Pass(10 * time.Second)

		// Both processes find the row due, and the winner's Commit fails again.
		loser.Database.On("operation.claim", func(claim func() error) error {
			winner.Drain()
			return claim()
		})
		loser.WantStep("recover:render", 0)
		apptest.Equal(a, "tries of Commit", commits.Load(), 2)

		loser.start("holds the place")
		loser.Background()
		loser.wantPicture(id, 20*time.Second)
	})
}

func TestGaveUp_ShowsTheLastErrorOnlyToOperators(t *testing.T) {
	t.Parallel()
	const private = "model-7.internal is out of memory"

	// check expects that the work id has given up, and that the application has received failures.
	check := func(a *apptest.App, id retrytype.ID, failures ...error) {
		a.Helper()
		for _, err := range failures {
			apptest.Equal(a, "failure", failureCodeOf(err), "gave-up")
			encoded, _ := json.Marshal(err)
			apptest.Equal(a, "the failure has the error", strings.Contains(err.Error()+string(encoded), private), false)
		}

		request, err := admin.New(a.Client).Request(a.Context(), id)
		a.Must(err)
		apptest.Equal(a, "the console has the error", strings.Contains(request.LastError, private), true)
	}

	for _, failing := range []string{"Call", "Abort"} {
		inVirtualTime(t, func(a *apptest.App) {
			aborts := make(chan error, 2)
			r := newRenderer(a, failToRender, func(op *renderOperation) {
				op.Repeat = retryproof.Freely(1)
				if failing == "Call" {
					op.Call = func(context.Context, string, string) (string, error) { return "", errors.New(private) }
				}
				op.Abort = func(_ context.Context, _ store.DB, _ string, failure *retryproof.Failure) error {
					aborts <- failure
					if failing == "Abort" && len(aborts) == 1 {
						return errors.New(private)
					}
					return nil
				}
			})
			r.Background()
			id := r.start("k")

			_, waitErr := r.wait(id, time.Hour)
			record, err := r.op.Get(a.Context(), id)
			a.Must(err)
			check(a, id, waitErr, record.Failure)
			for len(aborts) > 0 {
				check(a, id, <-aborts)
			}
		})
	}

	inVirtualTime(t, func(a *apptest.App) {
		work := func(context.Context, string) error { return errors.New(private) }
		job := defineReport(a, work, retryproof.JobConfig{MaxAttempts: 1})
		a.Background()
		id := startReport(a, job, "x")
		check(a, id, job.Wait(a.Context(), id))
	})
}

func TestFreely_GivesUpWithoutWaitingForItsRate(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		r := newRenderer(a, failToRender, func(op *renderOperation) {
			op.Repeat = retryproof.Freely(1)
			op.Recovery.Rate = 1.0 / 60
		})
		r.Background()

		apptest.Equal(a, "failure", failureCodeOf(apptest.ErrOf(r.wait(r.start("k"), 3*time.Second))), "gave-up")
		r.wantEnds(0, 1)
	})
}

// waitTwoDays returns a call whose provider needs two days from now.
func waitTwoDays(a *apptest.App) renderFunc {
	until := a.Clock.Now().Add(48 * time.Hour)
	return func(context.Context) (string, error) {
		if a.Clock.Now().Before(until) {
			return "", &retryproof.WaitError{For: "an approval", Until: until}
		}
		return "picture", nil
	}
}

// passHours runs the due work after each hour.
func passHours(a *apptest.App, hours int) {
	for range hours {
		a.Clock.Advance(time.Hour)
		a.Drain()
	}
}

func TestFreely_NextCallWaitsForUntil(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		allowed, calls     int
		committed, aborted int
	}{
		"with a call left":    {allowed: 3, calls: 2, committed: 1},
		"after the last call": {allowed: 1, calls: 1, aborted: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := apptest.NewApp(t)
			r := newRenderer(a, waitTwoDays(a), func(op *renderOperation) { op.Repeat = retryproof.Freely(test.allowed) })
			r.start("k")
			a.Drain()

			passHours(a, 47)
			apptest.Equal(a, "calls", r.calls.Load(), 1)
			r.wantEnds(0, 0)

			passHours(a, 1)
			apptest.Equal(a, "calls", int(r.calls.Load()), test.calls)
			r.wantEnds(test.committed, test.aborted)
		})
	}
}

func TestFreely_WaitEndsEarly(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		end                       func(*renderer, retrytype.ID)
		calls, committed, aborted int
	}{
		"by a report": {calls: 1, committed: 1, end: func(r *renderer, id retrytype.ID) {
			r.Must(apptest.ErrOf(r.op.Report(r.Context(), id, retryproof.Report[string]{Source: "webhook", Reply: "picture"})))
		}},
		"by GiveUp": {calls: 1, aborted: 1, end: func(r *renderer, _ retrytype.ID) { r.giveUp("k") }},
		"by an earlier Until": {calls: 2, end: func(r *renderer, id retrytype.ID) {
			wait := &retryproof.WaitError{For: "an approval", Until: r.Clock.Now().Add(time.Minute)}
			r.Must(apptest.ErrOf(r.op.Report(r.Context(), id, retryproof.Report[string]{Source: "webhook", Err: wait})))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := apptest.NewApp(t)
			r := newRenderer(a, waitTwoDays(a))
			id := r.start("k")
			a.Drain()
			passHours(a, 24)

			test.end(r, id)
			passHours(a, 1)
			apptest.Equal(a, "calls", int(r.calls.Load()), test.calls)
			r.wantEnds(test.committed, test.aborted)
		})
	}
}

func TestFreely_ReportExtendsTheWait(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	r := newRenderer(a, waitTwoDays(a))
	id := r.start("k")
	a.Drain()

	wait := &retryproof.WaitError{For: "an approval", Until: a.Clock.Now().Add(72 * time.Hour)}
	a.Must(apptest.ErrOf(r.op.Report(a.Context(), id, retryproof.Report[string]{Source: "webhook", Err: wait})))
	passHours(a, 71)
	apptest.Equal(a, "calls", r.calls.Load(), 1)

	passHours(a, 1)
	r.wantEnds(1, 0)
}
