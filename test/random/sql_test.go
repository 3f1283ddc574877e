package random

import (
	"context"
	"database/sql"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

// A run in real time takes a minute or two, most of which it waits for leases and backoff.

func TestContract_HoldsOnPostgres(t *testing.T) {
	t.Parallel()
	testservice.Postgres(t)

	runInRealTime(t, func(t *testing.T) poolOpener {
		url := testservice.FreshPostgres(t)
		return func(size int, migrate bool) (database, func() error) {
			config := postgres.Config{URL: url, Tables: shopTables, Migrate: migrate, MaxConns: size, Logger: discard}
			db := must(postgres.Open(background, config))
			if migrate { // The replicas, which connect later, get only a service's rights.
				url = testservice.PostgresApp(t, url, "retryproof")
			}
			return driver[pgx.Tx]{db}, db.Close
		}
	})
}

func TestContract_HoldsOnMySQL(t *testing.T) {
	t.Parallel()
	testservice.FreshMySQL(t)

	runInRealTime(t, func(t *testing.T) poolOpener {
		owner := testservice.FreshMySQL(t)
		app := testservice.MySQLApp(t, owner)
		return func(size int, migrate bool) (database, func() error) {
			url := app
			if migrate {
				url = owner
			}
			pool := must(sql.Open("mysql", testservice.MySQLDSN(t, url)))
			pool.SetMaxOpenConns(size)
			db := must(mysql.New(background, pool, mysql.Config{Tables: shopTables, Migrate: migrate}))
			return driver[*sql.Tx]{db}, pool.Close
		}
	})
}

func TestContract_HoldsOnSQLite(t *testing.T) {
	t.Parallel()
	if *seedsFlag == 0 && os.Getenv(testservice.EnvPostgres) == "" {
		t.Skip("it runs in real time, so only together with the other databases; or set -seeds")
	}

	runInRealTime(t, func(t *testing.T) poolOpener {
		path := filepath.Join(t.TempDir(), "shop.db")
		return func(size int, migrate bool) (database, func() error) {
			config := sqlite.Config{Path: path, Tables: shopTables, Migrate: migrate, Readers: size}
			db := must(sqlite.Open(background, config))
			return driver[*sql.Tx]{db}, db.Close
		}
	}, clockSkew) // SQLite's processes share a host, whose clock orders their events
}

func runInRealTime(t *testing.T, create func(*testing.T) poolOpener, without ...feature) {
	runSeeds(t, 4, 8, func(t *testing.T, seed uint64) *world {
		p := newPlan(seed, true)
		p.remove(without...)
		w := newWorldOf(p, seed, create(t))
		w.run()
		return w
	})
}

// driver hides a real driver's type of transaction.
type driver[Tx any] struct{ store.Transactor[Tx] }

func (d driver[Tx]) Transact(ctx context.Context, opts store.TxOptions, f txFunc) error {
	return d.Transactor.Transact(ctx, opts, func(ctx context.Context, tx Tx) error {
		return f(ctx, d.Transactor.Within(tx))
	})
}

func (driver[Tx]) Within(tx store.DB) store.DB { return tx }
