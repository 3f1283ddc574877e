//go:build integration

package mysql_test

import (
	"context"
	"database/sql"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/storetest"
)

// unusual holds session settings that must not affect the store.
const unusual = "&charset=latin1&sql_mode='ANSI,NO_BACKSLASH_ESCAPES'&completion_type=1&clientFoundRows=true"

// installed migrates a new database, and returns a DSN for a user with a service's documented grants.
func installed(t *testing.T, tables ...*store.Schema) string {
	database := testservice.FreshMySQL(t)
	owner := connect(t, newDSNOn(t, database))
	newStore(t, owner, mysql.Config{Features: keysOnly, Tables: tables})
	return testservice.MySQLDSN(t, testservice.MySQLApp(t, database)) + "?parseTime=true"
}

func conformanceDatabase(t *testing.T, dsn string) storetest.Database {
	config := mysql.Config{Features: keysOnly, Tables: storetest.Tables()}
	db := storetest.FromTransactor(newStore(t, connect(t, dsn), config))
	db.Second = func(t *testing.T) storetest.Database { return conformanceDatabase(t, dsn) }
	db.Reopen = db.Second
	return db
}

func TestStore_Conformance(t *testing.T) {
	t.Parallel()
	for name, params := range map[string]string{"default": "", "unusual": unusual} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			storetest.Run(t, storetest.Traits{}, func(t *testing.T) storetest.Database {
				return conformanceDatabase(t, installed(t, storetest.Tables()...)+params)
			})
		})
	}
}

func TestTransact_Conformance(t *testing.T) {
	t.Parallel()
	txtest.Run(t, func(t *testing.T) txtest.Fixture {
		return newFixture(t, connect(t, installed(t, txtest.Events.Schema)))
	})
}

func TestRequests_Conformance(t *testing.T) {
	t.Parallel()
	txtest.RunRequests[*sql.Tx](t, func(t *testing.T) txtest.Fixture {
		s := newStore(t, connect(t, newDSN(t)), mysql.Config{
			Features: []store.Feature{store.FeatureOperations},
			Tables:   []*store.Schema{txtest.Events.Schema},
		})
		return txtest.FromSQL(s, s.Pool())
	})
}

func TestPool_TakesNoCommentOrLiteralForAStrayWrite(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, connect(t, installed(t, txtest.Events.Schema)))
	must(t, fx.Run(t, func(context.Context, txtest.Tx) error {
		for _, query := range []string{
			"SELECT count(*) FROM orders # open; newest first",
			"# open orders\nSELECT count(*) FROM orders",
			`SELECT count(*) FROM orders WHERE 'it\'s; so' <> ''`,
		} {
			must(t, fx.Each(context.Background(), query, func(int) error { return nil }))
		}
		return nil
	}))
}

func TestPool_FindsWritesByTheServersSyntax(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		params        string
		reads, writes []string
	}{
		"default": {
			reads: []string{
				`SELECT 'it\'s sold; update the list'`,
				`SELECT "a \"; delete it"`,
				`SELECT 'it\'s', 'sold; drop it'`,
				`WITH a AS (SELECT 'it\'s (delete it)') SELECT * FROM a`,
				"SELECT 1 # in cents; update the ledger",
			},
			writes: []string{
				`SELECT 'it\'s'; DELETE FROM orders`,
				`SELECT 'C:\\'; DELETE FROM orders`,
				"SELECT 1 AS `a\\`; DELETE FROM orders",
				"SELECT 1 # it's one\n; DELETE FROM orders",
			},
		},
		"no backslash escapes": {
			params: unusual,
			reads:  []string{`SELECT 'C:\', 'full; delete it'`},
			writes: []string{`SELECT 'C:\'; DELETE FROM orders`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newFixture(t, connect(t, newDSN(t)+tc.params))
			lost := context.Background()

			for _, read := range tc.reads {
				must(t, fx.Run(t, func(ctx context.Context, _ txtest.Tx) error {
					must(t, fx.Exec(lost, read))

					// A rollback fails if it would undo a write of the outer transaction.
					nested, err := fx.Begin(ctx, false)
					must(t, err, fx.Exec(ctx, read))
					return nested.Rollback(ctx)
				}))
			}

			for _, write := range tc.writes {
				err := fx.Run(t, func(context.Context, txtest.Tx) error { return fx.Exec(lost, write) })
				wantNotDone(t, err, retrytype.CodePermanent)
			}
		})
	}
}

func TestClient_RunsOperationsAndSubscriptions(t *testing.T) {
	t.Parallel()
	s := newStore(t, connect(t, newDSN(t)), mysql.Config{})
	fx := txtest.FromSQL(s, s.Pool())
	fx.ImmediateConstraints = true
	txtest.RunClient[*sql.Tx](t, fx, "credits")
}

func TestUpdate_NonStrictModeDoesNotTruncateKeys(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, connect(t, newDSN(t)+unusual))

	_, err := store.Identify(t.Context(), fx.DB, strings.Repeat("k", 2049), "value")
	wantNotDone(t, err, retrytype.CodeInvalid)
}

func wantRejected(t *testing.T, dsn, name string) {
	t.Helper()
	_, err := mysql.New(t.Context(), connect(t, dsn), mysql.Config{Features: keysOnly})
	if err == nil || !strings.Contains(err.Error(), name) {
		t.Errorf("got %v, want an error that names %s", err, name)
	}
}

func TestNew_RejectsUnsafeTables(t *testing.T) {
	t.Parallel()
	dsn := newDSN(t)
	handle := connect(t, dsn)
	wantRejected(t, dsn, "does not exist")

	execute(t, handle, "ALTER TABLE orders ENGINE = MyISAM")
	newStore(t, handle, mysql.Config{Features: keysOnly, AllowUnsafe: []string{"orders"}})
	wantRejected(t, dsn, "orders")

	execute(t, handle, "ALTER TABLE retryproof_operations MODIFY id varchar(255)")
	wantRejected(t, dsn, "operations.id")
}

func TestNew_RejectsSelectLimit(t *testing.T) {
	t.Parallel()
	dsn := newDSN(t)
	newStore(t, connect(t, dsn), mysql.Config{})

	for _, limit := range []string{"1000", "1", "0"} {
		wantRejected(t, dsn+"&sql_select_limit="+limit, "sql_select_limit")
	}
}

// A request needs two of the wrapper's connections, so a limit would deadlock requests under load.
func TestPool_RejectsConnectionLimit(t *testing.T) {
	t.Parallel()
	s := newStore(t, connect(t, newDSN(t)), mysql.Config{Features: keysOnly})
	s.Pool().SetMaxOpenConns(1)

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()

	fx := txtest.FromSQL(s, s.Pool())
	err := fx.Transact(ctx, store.TxOptions{}, func(ctx context.Context, _ txtest.Tx) error {
		return fx.Exec(ctx, txtest.Insert(1))
	})
	wantNotDone(t, err, retrytype.CodePermanent)
}

func TestStore_RejectsUnsafeServer(t *testing.T) {
	t.Parallel()
	dsn := newDSNOn(t, testservice.FreshMySQLAsSuperuser(t))
	admin, handle := connect(t, dsn), connect(t, dsn)
	fx := newFixture(t, handle)

	for _, c := range []struct{ name, unsafe, safe string }{
		{"innodb_flush_log_at_trx_commit", "2", "1"},
		{"sync_binlog", "0", "1"},
		{"binlog_format", "STATEMENT", "ROW"},
		{"autocommit", "0", "1"},
		{"unique_checks", "0", "1"},
		{"read_only", "1", "0"},
	} {
		execute(t, admin, "SET GLOBAL "+c.name+" = "+c.unsafe)
		wantRejected(t, dsn, c.name)
		execute(t, admin, "SET GLOBAL "+c.name+" = "+c.safe)
	}

	execute(t, admin, "SET GLOBAL TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
	wantRejected(t, dsn, "_isolation")
	execute(t, admin, "SET GLOBAL TRANSACTION ISOLATION LEVEL REPEATABLE READ")

	// The server is demoted while the store is open. The test's account could still write.
	execute(t, admin, "SET GLOBAL read_only = 1")
	_, readErr := txtest.Events.Find(t.Context(), fx.DB, store.N(1))
	_, listErr := txtest.Events.Rows(t.Context(), fx.DB, store.List{Limit: 1})
	for _, err := range []error{readErr, listErr, txtest.Publish(t.Context(), fx.DB, 1), fx.Run(t, nil)} {
		wantNotDone(t, err, retrytype.CodeReadOnly)
	}
	if n := handle.Stats().OpenConnections; n != 0 {
		t.Errorf("%d connections to the demoted server remain", n)
	}

	execute(t, admin, "SET GLOBAL read_only = 0")
	must(t, txtest.Publish(t.Context(), fx.DB, 2))
	fx.Want(t, "[]", "[2]")
}
