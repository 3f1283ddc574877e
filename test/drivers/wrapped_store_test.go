package drivers

// These tests give the library a store inside the kind of wrapper that applications write for metrics.

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

// meteredStore counts updates, also those inside transactions.
type meteredStore[Tx any] struct {
	store.Transactor[Tx]
	updates *atomic.Int64
}

func metered[Tx any](db store.Transactor[Tx]) meteredStore[Tx] {
	return meteredStore[Tx]{db, new(atomic.Int64)}
}

func (m meteredStore[Tx]) Update(ctx context.Context, op store.Op) error {
	return meteredRows{m.Transactor, m.updates}.Update(ctx, op)
}

func (m meteredStore[Tx]) Within(tx Tx) store.DB {
	return meteredRows{m.Transactor.Within(tx), m.updates}
}

type meteredRows struct {
	store.DB
	updates *atomic.Int64
}

func (m meteredRows) Update(ctx context.Context, op store.Op) error {
	m.updates.Add(1)
	return m.DB.Update(ctx, op)
}

// renewals is a service on a wrapped store. Its job starts a saga that charges with a key, and then pays out
// without one.
type renewals struct {
	*retryproof.Client[pgx.Tx]
	t      *testing.T
	db     meteredStore[pgx.Tx]
	clock  *clocktest.Clock
	payout *retryproof.Runner[pgx.Tx, int, int, int]
	renew  *retryproof.Job[pgx.Tx, int]

	payouts, sagaCharges, sagaPayouts atomic.Int64
}

func newRenewals(t *testing.T, address string) *renewals {
	t.Helper()
	db, err := postgres.Open(t.Context(), postgres.Config{URL: address, Migrate: true})
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })

	r := &renewals{t: t, db: metered(db), clock: clocktest.New(time.Now())}
	r.Client, err = retryproof.New(r.db, retryproof.Config{Service: "shop", Clock: r.clock, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)

	count := func(calls *atomic.Int64) func(context.Context, string, int) (int, error) {
		return func(context.Context, string, int) (int, error) { return int(calls.Add(1)), nil }
	}
	r.payout, err = retryproof.Define(r.Client, "payout", retryproof.Operation[pgx.Tx, int, int, int]{
		Repeat: retryproof.Never(),
		Call:   count(&r.payouts),
	})
	must(t, err)

	flow, err := saga.Define(r.Client, "renewal",
		saga.Call("charge", saga.Operation[pgx.Tx, int, int]{Repeat: retryproof.Within(23 * time.Hour), Call: count(&r.sagaCharges)}),
		saga.Call("pay", saga.Operation[pgx.Tx, int, int]{Repeat: retryproof.Never(), Call: count(&r.sagaPayouts)}))
	must(t, err)

	r.renew, err = retryproof.DefineJob(r.Client, "renew", func(ctx context.Context, amount int) error {
		return r.Transact(ctx, func(ctx context.Context, tx pgx.Tx) error {
			_, err := flow.Start(ctx, tx, retryproof.Scope{Key: "renewal-1"}, amount)
			return err
		})
	})
	must(t, err)
	return r
}

// work runs the background tasks several times, and lets the given time pass before each round.
func (r *renewals) work(between time.Duration) {
	r.t.Helper()
	for range 6 {
		r.clock.Advance(between)
		for _, task := range extend.Tasks(r.Client) {
			_, err := task.RunOnce(r.t.Context())
			must(r.t, err)
		}
	}
}

func (r *renewals) want(payouts, sagaCharges, sagaPayouts int64) {
	r.t.Helper()
	got := [3]int64{r.payouts.Load(), r.sagaCharges.Load(), r.sagaPayouts.Load()}
	if want := [3]int64{payouts, sagaCharges, sagaPayouts}; got != want {
		r.t.Errorf("got %v payouts, charges of the saga and payouts of the saga, want %v", got, want)
	}
}

func loadDump(t *testing.T, from, to string) {
	t.Helper()
	dump, err := exec.CommandContext(t.Context(), testservice.Tool(t, "pg_dump"), "--format=custom", "--schema=retryproof", from).Output()
	must(t, err)

	load := exec.CommandContext(t.Context(), testservice.Tool(t, "pg_restore"), "--no-owner", "--no-acl", "--dbname", to)
	load.Stdin = bytes.NewReader(dump)
	must(t, load.Run())
}

func TestWrappedStore_HoldsTheCallsOfADump(t *testing.T) {
	t.Parallel()
	original, copied := testservice.FreshPostgres(t), testservice.FreshPostgres(t)

	production := newRenewals(t, original)
	production.work(0)
	later := retryproof.At(production.clock.Now().Add(time.Hour))
	must(t, production.Transact(t.Context(), func(ctx context.Context, tx pgx.Tx) error {
		_, payoutErr := production.payout.Start(ctx, tx, retryproof.Scope{Key: "payout-1"}, 700, later)
		_, renewErr := production.renew.Start(ctx, tx, 700, later)
		return errors.Join(payoutErr, renewErr)
	}))
	loadDump(t, original, copied)

	staging := newRenewals(t, copied)
	staging.work(time.Second)
	for _, r := range []*renewals{production, staging} {
		r.clock.Advance(time.Hour)
		r.work(10 * time.Second)
	}
	production.want(1, 1, 1)
	staging.want(0, 1, 0) // the provider recognizes the charge by its key
	if staging.db.updates.Load() == 0 {
		t.Error("the wrapper has seen no update")
	}

	moved := admin.Command{Kind: admin.Moved, Targets: []string{"upgrade"}, Actor: "olga", Reason: "nothing was lost"}
	_, err := admin.New(staging.Client).Submit(t.Context(), moved)
	must(t, err)
	staging.work(time.Minute)
	staging.want(1, 1, 1)
}

// eachWrapper runs test on SQLite, with a table of debits, behind each kind of wrapper.
func eachWrapper(t *testing.T, test func(*testing.T, *retryproof.Client[*sql.Tx], *sql.DB)) {
	t.Parallel()
	type sqlStore = store.Transactor[*sql.Tx]
	fence := region.Fence{Here: "R1", Homes: region.Homes{Regions: []string{"R1"}}}

	for name, wrap := range map[string]func(sqlStore) sqlStore{
		"metrics":        func(db sqlStore) sqlStore { return metered(db) },
		"fence":          func(db sqlStore) sqlStore { return region.NewFenced(db, fence) },
		"around a fence": func(db sqlStore) sqlStore { return metered(region.NewFenced(db, fence)) },
		"inside a fence": func(db sqlStore) sqlStore { return region.NewFenced(metered(db), fence) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := openWithRegions(t)
			_, err := db.Pool().ExecContext(t.Context(), "CREATE TABLE debits (amount int)")
			must(t, err)

			client, err := retryproof.New(wrap(db), retryproof.Config{Service: "shop", Timeout: time.Minute})
			must(t, err)
			test(t, client, db.Pool())
		})
	}
}

func openWithRegions(t *testing.T) *sqlite.Store {
	t.Helper()
	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "shop.db"), Tables: region.Tables(), Migrate: true})
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func TestWrappedStore_UndoesAFailedPrepareInTheApplicationsTransaction(t *testing.T) {
	eachWrapper(t, func(t *testing.T, client *retryproof.Client[*sql.Tx], pool *sql.DB) {
		errFrozen := errors.New("the account is frozen")
		payout, err := retryproof.Define(client, "payout", retryproof.Operation[*sql.Tx, int, int, int]{
			Repeat: retryproof.Never(),
			Call:   func(context.Context, string, int) (int, error) { return 0, nil },
			Prepare: func(ctx context.Context, tx *sql.Tx, amount int) error {
				_, err := tx.ExecContext(ctx, "INSERT INTO debits VALUES (?)", amount)
				return errors.Join(err, errFrozen)
			},
		})
		must(t, err)

		own, err := pool.BeginTx(t.Context(), nil)
		must(t, err)
		if _, err := payout.Start(t.Context(), own, retryproof.Scope{Key: "payout-1"}, 700); !errors.Is(err, errFrozen) {
			t.Errorf("got %v, want the error of Prepare", err)
		}
		must(t, own.Commit())

		var debits int
		must(t, pool.QueryRowContext(t.Context(), "SELECT count(*) FROM debits").Scan(&debits))
		if debits != 0 {
			t.Errorf("got %d debits, want none", debits)
		}
	})
}

func TestWrappedStore_DropsAfterCommitWithItsSavepoint(t *testing.T) {
	eachWrapper(t, func(t *testing.T, client *retryproof.Client[*sql.Tx], pool *sql.DB) {
		var kept, undone bool
		must(t, client.Transact(t.Context(), func(ctx context.Context, _ *sql.Tx) error {
			must(t, client.AfterCommit(ctx, func(context.Context) { kept = true }))

			nested, err := pool.BeginTx(ctx, nil)
			must(t, err)
			must(t, client.AfterCommit(ctx, func(context.Context) { undone = true }))
			return nested.Rollback()
		}))
		if !kept || undone {
			t.Errorf("the kept function ran: %t, and the undone one: %t; want only the first", kept, undone)
		}
	})
}

// hiddenFence keeps the fence from the library, but not the driver.
type hiddenFence struct {
	store.Transactor[*sql.Tx]
	driver store.DB
}

func (h hiddenFence) Underlying() any { return h.driver }

func TestWrappedStore_CanKeepStrongClaimsBehindAFence(t *testing.T) {
	t.Parallel()
	db, keys := openWithRegions(t), openWithRegions(t)
	fenced := region.NewFenced(db, region.Fence{Here: "R1", Homes: region.Homes{Regions: []string{"R1"}}})

	start := func(db store.Transactor[*sql.Tx]) error {
		config := retryproof.Config{Service: "shop@R1", KeyStore: keys, Timeout: time.Minute, Logger: slog.New(slog.DiscardHandler)}
		config.Topology.StrongClaims = true
		client, err := retryproof.New(db, config)
		must(t, err)

		for _, task := range extend.Tasks(client) {
			if _, err := task.RunOnce(t.Context()); err != nil {
				return err
			}
		}
		return nil
	}

	must(t, start(db))
	if err := start(metered(fenced)); !errors.Is(err, retryproof.ErrUnsafeRelease) {
		t.Errorf("with a fence: got %v, want ErrUnsafeRelease", err)
	}
	must(t, start(hiddenFence{fenced, db}))
}
