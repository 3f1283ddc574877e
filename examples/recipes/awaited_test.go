package recipes_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/examples/recipes"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
)

func failureCode(err error) string {
	if failure, ok := errors.AsType[*retryproof.Failure](err); ok {
		return failure.Code
	}
	return fmt.Sprint(err)
}

func scopeOf(caller, key string) retryproof.Scope {
	return retryproof.Scope{Caller: caller, Key: retryproof.Key(key)}
}

func TestAgent_RunsUntilItFinishesOrIsStopped(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, _ database, env *testEnv) {
		agent := &recipes.Agent{Client: env.Client}
		agent.Model = func(_ context.Context, transcript []string) (recipes.Reply, error) {
			goal := transcript[0]
			if goal == "stop during a call" && len(transcript) == 2 { // the reply then beats GiveUp
				equal(t, "Stop", agent.Stop(t.Context(), recipes.Run{Account: "ann", ID: "r3"}), nil)
			}
			return recipes.Reply{Text: "thinking", Final: goal == "finish" && len(transcript) == 3}, nil
		}
		check(t, agent.Define())

		for i, goal := range []string{"finish", "loop", "stop first", "stop during a call"} {
			run := recipes.Run{Account: "ann", ID: fmt.Sprint("r", i)}
			for range 2 {
				transact(t, env.Client, func(ctx context.Context, tx *sql.Tx) error { return agent.Start(ctx, tx, run, goal) })
			}
		}
		check(t, agent.Stop(t.Context(), recipes.Run{Account: "ann", ID: "r2"}))
		env.Drain()

		for i, want := range []string{"3 true <nil>", "20 false <nil>", "0 false stopped", "2 false <nil>"} {
			run := recipes.Run{Account: "ann", ID: fmt.Sprint("r", i)}
			check(t, agent.Stop(t.Context(), run)) // too late, so it changes nothing
			last, err := agent.Wait(t.Context(), run)
			equal(t, run.ID, fmt.Sprintln(last.Number, last.Finished, failureCode(err)), want+"\n")
		}
		equal(t, "steps", len(retrytest.Started[recipes.Step](env, "agent-step")), 3+20+1+2)
	})
}

func TestAgent_SurvivesFaults(t *testing.T) {
	t.Parallel()
	db := newSQLite(t)
	var model provider
	underFaults(t, db, retrytest.Case[*sql.Tx]{
		Start: func(p *process) (http.Handler, error) {
			agent := &recipes.Agent{Client: p.Client}
			agent.Model = func(ctx context.Context, transcript []string) (recipes.Reply, error) {
				return recipes.Reply{Text: "thinking", Final: len(transcript) == 2}, model.call(ctx, p)
			}
			return endpoint(p, func(ctx context.Context, tx *sql.Tx, key string) error {
				return agent.Start(ctx, tx, recipes.Run{Account: "ann", ID: key}, "plan a trip")
			}), agent.Define()
		},
		Request: post,
		Count: func() retrytest.Counts {
			return retrytest.Counts{
				"called steps": model.count(),
				"stored steps": query[int64](t, db, `SELECT coalesce(sum(step), 0) FROM agent_runs`),
			}
		},
		Want: retrytest.Counts{"called steps": 2, "stored steps": 2},
	})
}

func TestTurns_RunsTwoRequestsOfEachCustomer(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, db database, env *testEnv) {
		var called sync.Map
		var available atomic.Bool
		turns := &recipes.Turns{Client: env.Client, Now: env.Now}
		turns.Model = func(_ context.Context, prompt string) (string, error) {
			if called.Store(prompt, true); !available.Load() {
				return "", errors.New("busy") // the request keeps its turn until it has ended
			}
			return "answer", nil
		}
		check(t, turns.Define())
		wantCalled := func(want string) {
			t.Helper()
			var got []string
			for prompt := range called.Range {
				got = append(got, prompt.(string))
			}
			slices.Sort(got)
			equal(t, "called", fmt.Sprint(got), want)
		}

		for _, key := range []string{"a1", "a2", "a3", "a4", "a5", "a6", "a1", "b1"} {
			transact(t, env.Client, func(ctx context.Context, tx *sql.Tx) error {
				return turns.Start(ctx, tx, scopeOf(key[:1], key), key)
			})
		}
		env.Drain()
		wantCalled("[a1 a2 b1]")

		// A request that is stopped in the line passes no turn on, and a running one does.
		for _, key := range []string{"a3", "a1"} {
			transact(t, env.Client, func(ctx context.Context, tx *sql.Tx) error {
				return turns.Request.GiveUp(ctx, tx, scopeOf("a", key))
			})
		}
		env.Drain()
		wantCalled("[a1 a2 a4 b1]")

		check(t, turns.Request.RetryNow(t.Context(), turns.Request.ID(scopeOf("a", "a6")), "olga"))
		env.Drain()
		wantCalled("[a1 a2 a4 a6 b1]")

		available.Store(true)
		env.Advance(time.Minute)
		wantCalled("[a1 a2 a4 a5 a6 b1]")
		equal(t, "turns left", query[int](t, db, `SELECT count(*) FROM turns`), 0)
	})
}

func TestTurns_AdmitsTwoOfConcurrentStarts(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, db database, env *testEnv) {
		turns := &recipes.Turns{Client: env.Client, Now: env.Now}
		turns.Model = func(context.Context, string) (string, error) { return "answer", nil }
		check(t, turns.Define())

		var starts sync.WaitGroup
		for n := range 8 {
			starts.Go(func() {
				transact(t, env.Client, func(ctx context.Context, tx *sql.Tx) error {
					return turns.Start(ctx, tx, scopeOf("ann", fmt.Sprint("k", n)), "why?")
				})
			})
		}
		starts.Wait()
		equal(t, "running", query[int](t, db, `SELECT count(*) FROM turns WHERE running`), 2)

		env.Advance(time.Minute)
		equal(t, "turns left", query[int](t, db, `SELECT count(*) FROM turns`), 0)
	})
}

// Another request holds one of the two turns, so the second of these depends on the end of the first.
func TestTurns_SurviveFaults(t *testing.T) {
	t.Parallel()
	db := newSQLite(t)
	execute(t, db, `INSERT INTO turns VALUES ('ann', 'slow', 0, true)`)
	var model provider
	underFaults(t, db, retrytest.Case[*sql.Tx]{
		Start: func(p *process) (http.Handler, error) {
			turns := &recipes.Turns{Client: p.Client, Now: p.Now}
			turns.Model = func(ctx context.Context, _ string) (string, error) { return "answer", model.call(ctx, p) }
			return endpoint(p, func(ctx context.Context, tx *sql.Tx, key string) error {
				for _, part := range []string{"a", "b"} {
					if err := turns.Start(ctx, tx, scopeOf("ann", key+part), "why?"); err != nil {
						return err
					}
				}
				return nil
			}), turns.Define()
		},
		Request: post,
		Count: func() retrytest.Counts {
			return retrytest.Counts{"requests": model.count(), "turns left": query[int64](t, db, `SELECT count(*) FROM turns`)}
		},
		Want: retrytest.Counts{"requests": 2, "turns left": 0},
	})
}

func TestApprovals_CallOnlyWhatWasApproved(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, db database, env *testEnv) {
		var ran []string
		approvals := &recipes.Approvals{Client: env.Client, DB: db.Pool(), Repeat: retryproof.Never(), Now: env.Now}
		approvals.Tool = func(_ context.Context, _, command string) (string, error) {
			ran = append(ran, command)
			return "done", nil
		}
		check(t, approvals.Define())
		id := func(key string) retryproof.ID { return approvals.Request.ID(scopeOf("ann", key)) }
		approve := func(key string) error {
			return env.Client.Transact(t.Context(), func(ctx context.Context, tx *sql.Tx) error {
				return approvals.Approve(ctx, tx, scopeOf("ann", key), "bob")
			})
		}

		endings := map[string]string{"approved": "<nil>", "denied": "stopped", "forced": "not-approved", "ignored": "not-approved"}
		for key := range endings {
			transact(t, env.Client, func(ctx context.Context, tx *sql.Tx) error {
				return approvals.Ask(ctx, tx, scopeOf("ann", key), key)
			})
		}
		transact(t, env.Client, func(ctx context.Context, tx *sql.Tx) error {
			return approvals.Request.GiveUp(ctx, tx, scopeOf("ann", "denied"))
		})
		check(t, approvals.Request.RetryNow(t.Context(), id("forced"), "olga"))
		env.Drain()
		forced, err := approvals.Request.Get(t.Context(), id("forced"))
		check(t, err)
		equal(t, "state after a forced retry", forced.State, retrytype.StateFailed)

		env.Advance(47 * time.Hour)
		check(t, approve("approved"))
		env.Advance(2 * time.Hour)

		for key, want := range endings {
			_, err := approvals.Request.Wait(t.Context(), id(key))
			equal(t, key, failureCode(err), want)

			err = approve(key)
			_, ended := errors.AsType[*retryproof.EndedError](err)
			equal(t, "a late approval of "+key, retrytype.CodeOf(err), retrytype.CodeStateChanged)
			equal(t, "the approver learns the end of "+key, ended, true)
		}
		equal(t, "commands", fmt.Sprint(ran), "[approved]")
	})
}

func TestApprovals_SurviveFaults(t *testing.T) {
	t.Parallel()
	db := newSQLite(t)
	var tool provider
	underFaults(t, db, retrytest.Case[*sql.Tx]{
		Start: func(p *process) (http.Handler, error) {
			approvals := &recipes.Approvals{Client: p.Client, DB: db.Pool(), Repeat: retryproof.Within(time.Hour), Now: p.Now}
			approvals.Tool = func(ctx context.Context, _, _ string) (string, error) { return "done", tool.call(ctx, p) }
			return endpoint(p, func(ctx context.Context, tx *sql.Tx, key string) error {
				if err := approvals.Ask(ctx, tx, scopeOf("ann", key), "deploy"); err != nil {
					return err
				}
				return approvals.Approve(ctx, tx, scopeOf("ann", key), "bob")
			}), approvals.Define()
		},
		Request: post,
		Count:   func() retrytest.Counts { return retrytest.Counts{"commands": tool.count()} },
	})
}
