package postgres_test

import (
	"context"
	"fmt"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// regionCopy is a Region's database behind its fence. All callers begin in R1.
type regionCopy struct {
	region.Fenced[pgx.Tx]
	name, url string
}

func newRegionCopy(t *testing.T, here string) regionCopy {
	t.Helper()
	server, name := testservice.Postgres(t), fmt.Sprintf("region_%x", entropy.System().Uint64())
	runStatement(t, server, "CREATE DATABASE "+name+" TEMPLATE template0")
	t.Cleanup(func() { runStatement(t, server, "DROP DATABASE "+name+" WITH (FORCE)") })
	address, err := url.Parse(server)
	if err != nil {
		t.Fatal(err)
	}
	address.Path = "/" + name
	pool, err := pgxpool.New(t.Context(), address.String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	db, err := postgres.New(t.Context(), pool, postgres.Config{Schema: "fenced", LockTimeout: time.Second, Tables: append(effect.Tables(), region.Tables()...), Migrate: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	return regionCopy{region.NewFenced(db, region.Fence{Here: here, Homes: region.Homes{Regions: []string{"R1"}}}), name, address.String()}
}

// runStatement runs a statement on a connection of its own, also when the test has ended.
func runStatement(t *testing.T, address, statement string) {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	conn, err := pgx.Connect(ctx, address)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(ctx) }()
	if _, err := conn.Exec(ctx, statement); err != nil {
		t.Fatalf("%s: %v", statement, err)
	}
}

// claimFor records a caller's request, and returns who owns it then.
func claimFor(ctx context.Context, db store.DB, caller, key, owner string) (string, error) {
	scope, now := retryproof.Scope{Endpoint: "orders", Caller: caller, Key: retryproof.Key(key)}, time.Now()
	seen, err := effect.In(db).Begin(region.WithCaller(ctx, caller), effect.BeginParams{Scope: scope, GuardID: retryproof.DeriveScoped("order", scope),
		Fingerprint: retryproof.FingerprintOf(), Owner: owner, Now: now, Until: now.Add(time.Hour)})
	if err != nil {
		return "", err
	}
	return seen.Guard.Owner, nil
}

func (r regionCopy) requests(t *testing.T) (n int64) {
	t.Helper()
	if err := effect.In(r).Each(t.Context(), func(effect.Guard) { n++ }); err != nil {
		t.Error(err)
	}
	return n
}

// pastConflicts tries again for as long as the error asks for it.
func pastConflicts(ctx context.Context, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for {
		if err := try(); retryproof.CodeOf(err) != retryproof.CodeConflict || clock.System().Sleep(ctx, 5*time.Millisecond) != nil {
			return err
		}
	}
}

func wantFenced(t *testing.T, what string, got error, want retryproof.Code) {
	t.Helper()
	if retryproof.CodeOf(got) != want || retryproof.OutcomeOf(got) != retryproof.NotDone {
		t.Errorf("%s: got %v, want %q and nothing done", what, got, want)
	}
}

// The caller moves while eight of their devices send, and PostgreSQL's logical replication is all that joins the Regions.
func TestCallerMovesToAnotherRegionWithAllThatTheOldOneAccepted(t *testing.T) {
	t.Parallel()
	ctx, old, next := t.Context(), newRegionCopy(t, "R1"), newRegionCopy(t, "R2")
	runStatement(t, old.url, "CREATE PUBLICATION everything FOR ALL TABLES")
	// A subscription to its own server cannot make its slot.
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
				err := pastConflicts(ctx, func() error {
					_, err := claimFor(ctx, old, "ann", fmt.Sprintf("%d-%d", device, n), "first")
					return err
				})
				if err != nil || late {
					wantFenced(t, "the old home after Leave", err, retryproof.CodeUnavailable)
					return
				}
				if accepted.Add(1); n == 3 {
					busy()
				}
			}
		})
	}
	begun.Wait()
	err := pastConflicts(ctx, func() error { return old.Leave(ctx, "ann", "R2") })
	left.Store(true)
	atLeave := old.requests(t)
	devices.Wait()
	if got := old.requests(t); err != nil || got != atLeave || got != accepted.Load() {
		t.Fatalf("Leave: %v; got %d requests then and %d later, want the %d that were accepted", err, atLeave, got, accepted.Load())
	}

	wantFenced(t, "Enter within the lag", next.Enter(ctx, "ann"), retryproof.CodeConflict)
	_, err = claimFor(ctx, next, "ann", "0-0", "second")
	wantFenced(t, "a repeat within the lag", err, retryproof.CodeOtherRegion)

	runStatement(t, next.url, "CREATE SUBSCRIPTION "+old.name+" CONNECTION '"+old.url+"' PUBLICATION everything WITH (create_slot = false, copy_data = false)")
	t.Cleanup(func() { runStatement(t, next.url, "DROP SUBSCRIPTION "+old.name) })
	if err := pastConflicts(ctx, func() error { return next.Enter(ctx, "ann") }); err != nil {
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

func TestCallerDoesNotLeaveWhileATransactionOfTheirsMayCommit(t *testing.T) {
	t.Parallel()
	ctx, old := t.Context(), newRegionCopy(t, "R1")
	for _, key := range []string{"makes-the-callers-row", "only-reads-it"} {
		err := old.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx pgx.Tx) error {
			_, err := claimFor(ctx, old.Within(tx), "ann", key, "first")
			wantFenced(t, "Leave beside a transaction that "+key, old.Leave(ctx, "ann", "R2"), retryproof.CodeConflict)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	err := old.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx pgx.Tx) error {
		if err := old.Leave(ctx, "ann", "R2"); err != nil {
			t.Error(err)
		}
		_, err := claimFor(ctx, old.Within(tx), "ann", "late", "first")
		return err
	})
	wantFenced(t, "a transaction that Leave has overtaken", err, retryproof.CodeUnavailable)
	if got := old.requests(t); got != 2 {
		t.Errorf("got %d requests, want 2", got)
	}
}
