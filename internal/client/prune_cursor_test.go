package client_test

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// restartCounter counts the queries that read the expiry index of the operations from its start.
type restartCounter struct {
	store.DB
	restarts int
}

func (db *restartCounter) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if l.Table.Name == "operations" && l.Index == l.Table.Expiry.Index && l.After == nil {
		db.restarts++
	}
	return db.DB.List(ctx, l)
}

func TestPrune_ResumesDuringABacklogAndThenStartsOver(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	db, clock := &restartCounter{DB: memory.New()}, clocktest.New(apptest.Epoch)
	client, err := retryproof.New(store.Portable(db), retryproof.Config{Service: "shop", Clock: clock})
	must(err)
	request := func(n int) {
		scope := retryproof.Scope{Endpoint: "order", Key: retryproof.Key(strconv.Itoa(n))}
		must(apptest.ErrOf(retryproof.Once(t.Context(), client, scope, 0, func(context.Context, *store.Tx) (int, error) {
			return n, nil
		})))
	}
	tasks := extend.Tasks(client)
	prune := tasks[slices.IndexFunc(tasks, func(task extend.Task) bool { return task.Name == "prune" })]
	wantPass := func(pruned, restarts int) {
		t.Helper()
		got, err := prune.RunOnce(t.Context())
		must(err)
		apptest.Equal(t, "pruned rows", got, pruned)
		apptest.Equal(t, "queries from the start", db.restarts, restarts)
	}

	// The last request expires between two passes.
	for n := range 1600 {
		request(n)
	}
	clock.Advance(24 * time.Hour)
	request(-1)
	clock.Advance(apptest.Month - time.Hour)

	wantPass(1000, 1)
	wantPass(600, 1)
	clock.Advance(24 * time.Hour)
	wantPass(1, 1)
	wantPass(0, 2)
}
