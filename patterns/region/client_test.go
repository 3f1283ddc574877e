package region_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var order = retrytype.Scope{Endpoint: "orders", Caller: "ann", Key: "k1"}

// site is the fence and client of one Region.
type site struct {
	fence  region.Fenced[store.DB]
	client *retryproof.Client[store.DB]
}

// newSites returns two Regions that share a database, as if replication had no lag. Every caller
// starts in the first.
func newSites(t *testing.T) (r1, r2 site, now *clocktest.Clock) {
	t.Helper()
	db := memory.New()
	now = clocktest.New(time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC))

	open := func(name string) site {
		fence := region.NewFenced(db, region.Fence{Here: name, Homes: atR1})
		client, err := retryproof.New(fence, retryproof.Config{Service: "orders", Clock: now})
		wantCode(t, "New", err, "")
		return site{fence, client}
	}
	return open("R1"), open("R2"), now
}

// wantCode checks the code of err. The empty code expects success.
func wantCode(t *testing.T, step string, err error, want retrytype.Code) {
	t.Helper()
	if got := retrytype.CodeOf(err); got != want || (err == nil) != (want == "") {
		t.Fatalf("%s: got %q (%v), want %q", step, got, err, want)
	}
}

func TestFenced_OnceRunsOnlyAtHome(t *testing.T) {
	t.Parallel()
	r1, r2, _ := newSites(t)
	ctx := region.WithCaller(t.Context(), "ann")
	runs := 0
	place := func(s site) error {
		_, err := retryproof.Once(ctx, s.client, order, "tea", func(context.Context, store.DB) (int, error) {
			runs++
			return runs, nil
		})
		return err
	}

	wantCode(t, "R2 before the move", place(r2), retrytype.CodeOtherRegion)
	wantCode(t, "R1 before the move", place(r1), "")

	wantCode(t, "Leave", r1.fence.Leave(ctx, "ann", "R2"), "")
	wantCode(t, "R1 during the move", place(r1), retrytype.CodeUnavailable)
	wantCode(t, "R2 during the move", place(r2), retrytype.CodeUnavailable)

	wantCode(t, "Enter", r2.fence.Enter(ctx, "ann"), "")
	wantCode(t, "R1 after the move", place(r1), retrytype.CodeOtherRegion)
	wantCode(t, "R2 after the move", place(r2), "")
	if runs != 1 {
		t.Errorf("got %d runs, want 1", runs)
	}
}

func TestFenced_RejectsTransactionWithoutKey(t *testing.T) {
	t.Parallel()
	_, r2, _ := newSites(t)
	ctx := region.WithCaller(t.Context(), "ann")

	err := r2.client.Transact(ctx, func(context.Context, store.DB) error { return nil })
	wantCode(t, "Transact", err, retrytype.CodeOtherRegion)
}

func TestFenced_NewHomeFinishesOperationWithSameKey(t *testing.T) {
	t.Parallel()
	r1, r2, now := newSites(t)
	ctx := region.WithCaller(t.Context(), "ann")

	var keys []string
	commits := 0
	charge := retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Within(time.Hour),
		Call: func(ctx context.Context, key, _ string) (string, error) {
			keys = append(keys, key)
			if len(keys) == 1 { // the caller moves while the call is in flight
				wantCode(t, "Leave", r1.fence.Leave(ctx, "ann", "R2"), "")
			}
			return "ch_1", nil
		},
		Commit: func(_ context.Context, _ store.DB, _, reply string) (string, error) {
			commits++
			return reply, nil
		},
	}

	oldHome, err := retryproof.Define(r1.client, "charge", charge)
	wantCode(t, "Define", err, "")
	newHome, err := retryproof.Define(r2.client, "charge", charge)
	wantCode(t, "Define", err, "")

	if _, err = newHome.Do(ctx, order, "tea"); err == nil || len(keys) > 0 {
		t.Fatalf("R2 before the move: got %v and %d calls, want an error and no call", err, len(keys))
	}
	if _, err = oldHome.Do(ctx, order, "tea"); retrytype.OutcomeOf(err) != retrytype.Unknown {
		t.Fatalf("R1 during the move: got %v, want Unknown", err)
	}

	wantCode(t, "Enter", r2.fence.Enter(ctx, "ann"), "")
	_, err = newHome.Do(ctx, order, "tea")
	wantCode(t, "R2 during the lease", err, retrytype.CodeInProgress)

	now.Advance(time.Minute)
	got, err := newHome.Do(ctx, order, "tea")
	wantCode(t, "R2 after the lease", err, "")
	if got != "ch_1" || commits != 1 || len(keys) != 2 || keys[0] != keys[1] {
		t.Errorf("got %q, %d commits and keys %q, want ch_1, 1 and one key twice", got, commits, keys)
	}
}

func TestFenced_LeaveDuringOnceRollsBack(t *testing.T) {
	t.Parallel()
	r1, _, _ := newSites(t)
	leave := func(context.Context, store.DB) (int, error) {
		wantCode(t, "Leave", r1.fence.Leave(t.Context(), "ann", "R2"), "")
		return 1, nil
	}

	_, err := retryproof.Once(region.WithCaller(t.Context(), "ann"), r1.client, order, "tea", leave)
	wantCode(t, "Once", err, retrytype.CodeUnavailable)
}

// Regions with different Homes would both accept a new caller within the replication lag.
func TestFenced_RejectsHomesThatDifferFromAnotherRegions(t *testing.T) {
	t.Parallel()
	db := memory.New()
	place := func(here string, homes region.Homes) error {
		fence := region.NewFenced(db, region.Fence{Here: here, Homes: homes})
		client, err := retryproof.New(fence, retryproof.Config{Service: "orders@" + here})
		wantCode(t, "New", err, "")

		scope := retrytype.Scope{Endpoint: "orders", Caller: "at-" + here, Key: "k1"}
		_, err = retryproof.Once(t.Context(), client, scope, "tea", func(context.Context, store.DB) (int, error) { return 1, nil })
		return err
	}

	table := map[string]string{"at-R1": "R1", "at-R2": "R2"}
	wantCode(t, "R1", place("R1", region.Homes{Regions: []string{"R1", "R2"}, Table: table}), "")
	wantCode(t, "other Regions", place("R2", region.Homes{Regions: []string{"R2"}, Table: table}), retrytype.CodeUnavailable)
	wantCode(t, "a later change", place("R1", region.Homes{Regions: []string{"R1"}}), retrytype.CodeUnavailable)
	wantCode(t, "another order", place("R2", region.Homes{Regions: []string{"R2", "R1"}, Table: table}), "")
}

func TestStartMany_AdmitsEachCaller(t *testing.T) {
	t.Parallel()
	fence := region.NewFenced(memory.New(), region.Fence{Here: "R1", Homes: atR1})
	client, err := retryproof.New(fence, retryproof.Config{Service: "orders@R1"})
	wantCode(t, "New", err, "")
	job, err := retryproof.DefineJob(client, "mail", func(context.Context, int) error { return nil })
	wantCode(t, "DefineJob", err, "")

	start := func(key retrytype.Key) error {
		items := make([]retryproof.StartItem[int], 300)
		for i := range items {
			items[i].Scope = retrytype.Scope{Caller: fmt.Sprint(i), Key: key}
		}
		return client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := job.StartMany(ctx, tx, items)
			return err
		})
	}
	wantCode(t, "StartMany", start("may"), "")

	wantCode(t, "Leave", fence.Leave(t.Context(), "250", "R2"), "")
	err = start("june")
	if item, ok := errors.AsType[*retryproof.ItemError](err); !ok || item.Index != 250 {
		t.Errorf("got %v, want an error about item 250", err)
	}
}

// A row that another Region writes would replicate over the home's record, and the call would be made again.
func TestFenced_UnacknowledgedRequestWritesNothingAwayFromHome(t *testing.T) {
	t.Parallel()
	db := &apptest.FaultyDB{Store: memory.New(), T: t}
	fence := region.NewFenced(db, region.Fence{Here: "R2", Homes: atR1})
	client, err := retryproof.New(fence, retryproof.Config{Service: "orders@R2"})
	wantCode(t, "New", err, "")
	charge, err := retryproof.Define(client, "charge", retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, string) (string, error) { return "ch_1", nil },
	})
	wantCode(t, "Define", err, "")

	db.On("operation.begin", func(func() error) error { return store.Unconfirmed(apptest.ErrBoom) })
	_, err = charge.Do(t.Context(), order, "tea")
	wantCode(t, "Do", err, retrytype.CodeUnknown)

	rows, err := db.Read(t.Context(), engine.RecordsTable().At(store.S(charge.ID(order))))
	wantCode(t, "Read", err, "")
	if rows[0] != nil {
		t.Error("R2 has written the record of a caller whose home is R1")
	}
}
