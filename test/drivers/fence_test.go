package drivers

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

type claimRow struct{ key, owner string }

var claims = store.NewTable("test_claims", func(r *claimRow, c *store.Columns) {
	store.Text(c, "key", &r.key)
	c.Key()
	store.Text(c, "owner", &r.owner)
})

func claim(ctx context.Context, db store.DB, key, owner string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	return store.UpdateResult(ctx, db, time.Now(), func(tx *store.Tx) (string, error) {
		if existing := claims.GetFresh(tx, store.S(key)); existing != nil {
			return existing.owner, nil
		}
		claims.Put(tx, &claimRow{key, owner})
		return owner, nil
	})
}

// regionCopy is one Region's fenced database. Every caller's initial home is R1.
type regionCopy struct {
	region.Fenced[pgx.Tx]
	name, url string
}

func newRegionCopy(t *testing.T, here string) regionCopy {
	t.Helper()
	owner := testservice.FreshPostgres(t)
	db := openPostgres(t, postgres.Config{
		URL:         owner,
		Schema:      "fenced",
		Tables:      append(region.Tables(), claims.Schema),
		LockTimeout: time.Second,
	})

	fence := region.Fence{Here: here, Homes: region.Homes{Regions: []string{"R1"}}}
	return regionCopy{region.NewFenced(db, fence), uniqueName(), testservice.PostgresAdmin(t, owner)}
}

// claimFor claims a key on behalf of caller and returns its owner.
func claimFor(ctx context.Context, db store.DB, caller, key, owner string) (string, error) {
	return claim(region.WithCaller(ctx, caller), db, key, owner)
}

func (r regionCopy) requests(t *testing.T) int64 {
	t.Helper()
	rows, err := claims.Rows(t.Context(), r, store.List{Limit: 10_000})
	must(t, err)
	return int64(len(rows))
}

// retryConflicts calls try until it does not report a conflict.
func retryConflicts(ctx context.Context, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for {
		err := try()
		if retrytype.CodeOf(err) != retrytype.CodeConflict || clock.System().Sleep(ctx, 5*time.Millisecond) != nil {
			return err
		}
	}
}

// A caller moves while eight devices send requests. Only logical replication connects the Regions.
func TestFence_MoveKeepsAcceptedRequests(t *testing.T) {
	t.Parallel()
	ctx, old, next := t.Context(), newRegionCopy(t, "R1"), newRegionCopy(t, "R2")
	runStatement(t, old.url, "CREATE PUBLICATION everything FOR ALL TABLES")
	// A subscription to the same server cannot create its own slot.
	runStatement(t, old.url, "SELECT pg_create_logical_replication_slot('"+old.name+"', 'pgoutput')")

	var accepted atomic.Int64
	var left atomic.Bool
	var devices, begun sync.WaitGroup
	for device := range 8 {
		begun.Add(1)
		devices.Go(func() {
			busy := sync.OnceFunc(begun.Done)
			defer busy()
			for n := 0; ; n++ {
				late := left.Load()
				err := retryConflicts(ctx, func() error {
					_, err := claimFor(ctx, old, "ann", fmt.Sprintf("%d-%d", device, n), "first")
					return err
				})
				if err != nil || late {
					wantNotDone(t, err, retrytype.CodeUnavailable)
					return
				}
				if accepted.Add(1); n == 3 {
					busy()
				}
			}
		})
	}
	begun.Wait()
	err := retryConflicts(ctx, func() error { return old.Leave(ctx, "ann", "R2") })
	left.Store(true)
	atLeave := old.requests(t)
	devices.Wait()
	if got := old.requests(t); err != nil || got != atLeave || got != accepted.Load() {
		t.Fatalf("Leave: %v; got %d requests then and %d later, want the %d that were accepted", err, atLeave, got, accepted.Load())
	}

	// R2 has not replicated anything yet.
	wantNotDone(t, next.Enter(ctx, "ann"), retrytype.CodeConflict)
	_, err = claimFor(ctx, next, "ann", "0-0", "second")
	wantNotDone(t, err, retrytype.CodeOtherRegion)

	runStatement(t, next.url, "CREATE SUBSCRIPTION "+old.name+" CONNECTION '"+old.url+
		"' PUBLICATION everything WITH (create_slot = false, copy_data = false)")
	t.Cleanup(func() { runStatement(t, next.url, "DROP SUBSCRIPTION "+old.name) })
	if err := retryConflicts(ctx, func() error { return next.Enter(ctx, "ann") }); err != nil {
		t.Fatal(err)
	}
	if got := next.requests(t); got != atLeave {
		t.Errorf("the new home at Enter: got %d requests, want %d", got, atLeave)
	}
	for key, want := range map[string]string{"0-0": "first", "new": "second"} {
		if got, err := claimFor(ctx, next, "ann", key, "second"); got != want || err != nil {
			t.Errorf("the owner of key %s in the new home: got %q, %v, want %q", key, got, err, want)
		}
	}
}

func TestFence_OpenTransactionBlocksLeave(t *testing.T) {
	t.Parallel()
	ctx, old := t.Context(), newRegionCopy(t, "R1")
	for _, key := range []string{"makes-the-callers-row", "only-reads-it"} {
		err := old.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx pgx.Tx) error {
			_, err := claimFor(ctx, old.Within(tx), "ann", key, "first")
			wantNotDone(t, old.Leave(ctx, "ann", "R2"), retrytype.CodeConflict)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	// A transaction that has not checked the fence yet does not block Leave, and then fails.
	err := old.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx pgx.Tx) error {
		if err := old.Leave(ctx, "ann", "R2"); err != nil {
			t.Error(err)
		}
		_, err := claimFor(ctx, old.Within(tx), "ann", "late", "first")
		return err
	})
	wantNotDone(t, err, retrytype.CodeUnavailable)
	if got := old.requests(t); got != 2 {
		t.Errorf("got %d requests, want 2", got)
	}
}
