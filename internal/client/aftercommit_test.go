package client_test

import (
	"context"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestAfterCommit_NeedsAConfirmedCommit(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		firstResult error
		loseAck     bool
		want        [2]int // pushes after the request, and after its retry
	}{
		"commit and replay": {want: [2]int{1, 1}},
		"rollback":          {firstResult: apptest.ErrBoom, want: [2]int{0, 1}},
		"conflict":          {firstResult: store.Conflict(nil), want: [2]int{1, 1}},
		"unconfirmed":       {loseAck: true},
	}
	for name, test := range tests {
		a := apptest.NewApp(t)
		if test.loseAck {
			a.Database.LoseAck("once", false)
		}

		pushes, result := 0, test.firstResult
		for _, want := range test.want {
			_, _ = deposit(t.Context(), a, apptest.Scope, 10, func(ctx context.Context) error {
				defer func() { result = nil }()
				a.Must(a.AfterCommit(ctx, func(context.Context) { pushes++ }))
				return result
			})
			apptest.Equal(t, name, pushes, want)
		}
		a.WantBalance("ann", 10)
	}
}

func TestAfterCommit_FollowsTheOutermostCommitAndSurvivesAPanic(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	request, hangUp := context.WithCancel(t.Context())
	defer hangUp()

	var steps []string
	first := func(context.Context) {
		steps = append(steps, "first")
		hangUp()
		panic(apptest.ErrBoom)
	}
	second := func(ctx context.Context) {
		steps = append(steps, "second")
		a.WantBalance("ann", 10)
		a.Must(ctx.Err())
		a.Must(retryproof.CheckExternalCall(ctx))
	}
	a.Must(a.Transact(request, func(ctx context.Context, _ store.DB) error {
		_, err := deposit(ctx, a, apptest.Scope, 10, func(ctx context.Context) error { return a.AfterCommit(ctx, first) })
		a.Must(err)
		steps = append(steps, "outer")
		return a.AfterCommit(ctx, second)
	}))

	apptest.Equal(t, "steps", strings.Join(steps, " "), "outer first second")
	apptest.Equal(t, "logged errors", logLines(a, "level=ERROR"), 1)
}

func TestAfterCommit_RejectsOtherTransactions(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	register := func(ctx context.Context, _ store.DB) error {
		return a.AfterCommit(ctx, func(context.Context) { t.Error("the function has run") })
	}
	a.WantInvalid(register(t.Context(), nil))
	a.WantInvalid(a.Database.Transact(t.Context(), store.TxOptions{}, register))

	var late func() error
	a.Must(a.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		a.WantInvalid(a.AfterCommit(ctx, nil))
		a.WantInvalid(a.Database.Transact(ctx, store.TxOptions{}, register))
		late = func() error { return register(ctx, nil) }
		return nil
	}))
	a.WantInvalid(late())
}

func TestAfterCommit_RunsOnceIfTheStoreRerunsTheFunction(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	client, err := retryproof.New(store.Portable(memory.New()), retryproof.Config{Service: "shop"})
	a.Must(err)

	runs, pushes := 0, 0
	a.Must(client.Transact(t.Context(), func(ctx context.Context, tx *store.Tx) error {
		runs++
		err := client.AfterCommit(ctx, func(context.Context) { pushes++ })
		if runs == 1 {
			tx.Row(apptest.Accounts.At(store.S("ann"))) // fetching a row restarts the function
		}
		return err
	}))
	apptest.Equal(t, "runs and pushes", [2]int{runs, pushes}, [2]int{2, 1})
}

func TestAfterCommit_PanicDoesNotRepeatAJobsHook(t *testing.T) {
	t.Parallel()
	h := &hookJob{App: apptest.NewApp(t)}
	var hooks retryproof.JobHooks[store.DB, string]
	hooks.OnFailure = func(ctx context.Context, _ store.DB, _ string, _ *retryproof.Failure) error {
		return h.AfterCommit(ctx, func(context.Context) {
			h.runs++
			panic(apptest.ErrBoom)
		})
	}
	bounce := func(context.Context, string) error { return &retryproof.Failure{} }
	h.job, h.err = retryproof.DefineJobWithHooks(h.Client, "hook", bounce, retryproof.JobConfig{}, hooks)
	h.Must(h.err)

	h.startOne(t.Context(), "ann", retryproof.OncePer(apptest.Scope))
	h.runToEnd(retrytype.StateFailed)
	apptest.Equal(t, "runs", h.runs, 1)
}
