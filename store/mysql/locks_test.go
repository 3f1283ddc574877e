//go:build integration

package mysql_test

import (
	"context"
	"database/sql"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/mysql"
)

func TestLocks_DoNotHoldUpOtherWork(t *testing.T) {
	t.Parallel()
	// A schema change cannot stay uncommitted on MySQL. Inserts block the hooks in the same way.
	const lockOrders = "INSERT INTO orders VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)"

	txtest.RunLocks[*sql.Tx](t, func(t *testing.T, poolSize int) (txtest.Fixture, string) {
		handle := connect(t, newDSN(t))
		handle.SetMaxOpenConns(poolSize)
		s := newStore(t, handle, mysql.Config{})
		return txtest.FromSQL(s, s.Pool()), "retryproof_operations"
	}, lockOrders)
}

// awaitSessionsAtTable waits until n sessions of the handle's database wait for a table's lock.
func awaitSessionsAtTable(t *testing.T, handle *sql.DB, n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	const query = "SELECT count(*) FROM information_schema.processlist WHERE db = database() AND state LIKE '%metadata lock'"
	for waiting := -1; waiting != n; {
		if clock.System().Sleep(ctx, 50*time.Millisecond) != nil {
			t.Fatalf("%d sessions wait for the table, want %d", waiting, n)
		}
		must(t, handle.QueryRowContext(t.Context(), query).Scan(&waiting))
	}
}

// Only MySQL can fail this, in the group versions. MariaDB notices that the client has gone.
func TestTransact_LeavesNoSessionBehindAWaitingMigration(t *testing.T) {
	t.Parallel()
	handle := connect(t, newDSNWith(t, "CREATE, ALTER, INDEX, DROP"))
	s := newStore(t, handle, mysql.Config{Features: keysOnly})
	execute(t, handle, "CREATE TABLE carts (id int PRIMARY KEY)")

	report, err := handle.BeginTx(t.Context(), nil)
	must(t, err)
	defer func() { _ = report.Rollback() }()
	must(t, report.QueryRow("SELECT count(*) FROM carts").Scan(new(int)))

	var running sync.WaitGroup
	running.Go(func() { _, _ = handle.ExecContext(t.Context(), "ALTER TABLE carts ADD note text") })
	awaitSessionsAtTable(t, handle, 1)

	request := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		return s.Transact(ctx, store.TxOptions{}, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO carts (id) VALUES (1)")
			return err
		})
	}
	for range 3 {
		if request(500*time.Millisecond) == nil {
			t.Fatal("a request has overtaken the migration")
		}
	}
	awaitSessionsAtTable(t, handle, 1)

	// A request still gets a lock that is released before its deadline.
	running.Go(func() {
		if err := request(2 * time.Minute); err != nil {
			t.Error(err)
		}
	})
	awaitSessionsAtTable(t, handle, 2)
	must(t, report.Rollback())
	running.Wait()
}

func TestUpdate_NamesTheBinlogFormat(t *testing.T) {
	t.Parallel()
	server := testservice.StartMySQL(t)
	execute(t, connect(t, testservice.MySQLDSN(t, server.URL)), "CREATE DATABASE logged")

	dsn, _, _ := strings.Cut(testservice.MySQLDSN(t, server.URL), ")/")
	handle := connect(t, dsn+")/logged")
	s := newStore(t, handle, mysql.Config{Tables: []*store.Schema{txtest.Events.Schema}})
	handle.SetMaxOpenConns(1)
	execute(t, handle, "SET SESSION binlog_format = STATEMENT")

	if err := txtest.Publish(t.Context(), s, 1); err == nil || !strings.Contains(err.Error(), "binlog_format") {
		t.Errorf("got %v, want an error that names binlog_format", err)
	}
}
