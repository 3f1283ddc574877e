//go:build integration

package postgres_test

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/postgres"
)

var (
	must        = txtest.Must
	wantNotDone = txtest.WantNotDone
)

type claimRow struct{ key, owner string }

var claims = store.NewTable("test_claims", func(r *claimRow, c *store.Columns) {
	store.Text(c, "key", &r.key)
	c.Key()
	store.Text(c, "owner", &r.owner)
})

var testTables = []*store.Schema{claims.Schema, txtest.Events.Schema}

// claim assigns key to owner unless it is taken, and returns the key's owner.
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

func mustClaim(t *testing.T, db store.DB, key, owner string) {
	t.Helper()
	if got, err := claim(t.Context(), db, key, owner); got != owner || err != nil {
		t.Fatalf("claim %s: got owner %q, %v, want %q", key, got, err, owner)
	}
}

// runStatement runs a statement on a new connection. It also works in t.Cleanup.
func runStatement(t testing.TB, address, statement string) {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	conn, err := pgx.Connect(ctx, address)
	must(t, err)
	defer func() { _ = conn.Close(ctx) }()

	if _, err := conn.Exec(ctx, statement); err != nil {
		t.Fatalf("%s: %v", statement, err)
	}
}

func uniqueName() string { return fmt.Sprintf("test_%x", rand.Uint64()) }

// newSchema returns an unused schema name and drops that schema after the test.
func newSchema(t testing.TB) string {
	name, address := uniqueName(), testservice.Postgres(t)
	t.Cleanup(func() { runStatement(t, address, "DROP SCHEMA IF EXISTS "+name+" CASCADE") })
	return name
}

// withParams adds name-value pairs to the query of a URL.
func withParams(t testing.TB, address string, pairs ...string) string {
	u, err := url.Parse(address)
	must(t, err)

	query := u.Query()
	for i := 0; i < len(pairs); i += 2 {
		query.Set(pairs[i], pairs[i+1])
	}
	u.RawQuery = query.Encode()
	return u.String()
}

// open opens and migrates a store that includes testTables, as the owner.
func open(t testing.TB, config postgres.Config) *postgres.Store {
	t.Helper()
	config.Tables, config.Migrate = append(config.Tables, testTables...), true
	config.URL = asOwner(t, config.URL)

	s, err := postgres.Open(t.Context(), config)
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// install migrates a schema as its owner, and gives the application's role the documented grants.
func install(t testing.TB, config postgres.Config) {
	t.Helper()
	config.URL, config.Migrate = testservice.Postgres(t), true
	s, err := postgres.Open(t.Context(), config)
	must(t, err)
	must(t, s.Close())
	testservice.PostgresApp(t, config.URL, config.Schema)
}

func asApp(t testing.TB, address string) string {
	return testservice.AsRole(t, address, testservice.AppRole)
}

func asOwner(t testing.TB, address string) string {
	return testservice.AsRole(t, address, testservice.OwnerRole)
}

// newRole creates a role without rights that the owner may switch to.
func newRole(t testing.TB) string {
	role, admin := uniqueName(), testservice.PostgresAdmin(t, testservice.Postgres(t))
	runStatement(t, admin, "CREATE ROLE "+role+" ROLE "+testservice.OwnerRole)
	t.Cleanup(func() { runStatement(t, admin, "DROP ROLE "+role) })
	return role
}

// configFor is like testConfig, but installs the tables first if the role in address may not.
func configFor(t testing.TB, address string) postgres.Config {
	config := testConfig(t)
	if address == asApp(t, address) {
		install(t, config)
	}
	return config
}

func newStore(t testing.TB, address string, config postgres.Config) *postgres.Store {
	t.Helper()
	if !strings.Contains(address, "pool_max_conns") {
		address = withParams(t, address, "pool_max_conns", "8")
	}
	pool, err := pgxpool.New(t.Context(), address)
	must(t, err)
	t.Cleanup(pool.Close)

	s, err := postgres.New(t.Context(), pool, config)
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func newHandle(t testing.TB, address string) *sql.DB {
	db, err := sql.Open("pgx", address)
	must(t, err)
	db.SetMaxOpenConns(8)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func newSQLStore(t testing.TB, address string, config postgres.Config) *postgres.SQL {
	t.Helper()
	s, err := postgres.NewSQL(t.Context(), newHandle(t, address), config)
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// application returns a URL whose default schema is new and has an orders table.
func application(t testing.TB, params ...string) string {
	schema := newSchema(t)
	address := withParams(t, testservice.Postgres(t), append(params, "search_path", schema)...)
	runStatement(t, address, "CREATE SCHEMA "+schema+"; "+txtest.CreateOrders+
		"; GRANT ALL ON SCHEMA "+schema+" TO PUBLIC; GRANT ALL ON orders TO PUBLIC")
	return address
}

func testConfig(t testing.TB) postgres.Config {
	return postgres.Config{Schema: newSchema(t), Tables: testTables, Migrate: true}
}

type openFixture func(t *testing.T, address string) txtest.Fixture

// eachDriver runs test with pgx and with database/sql.
func eachDriver(t *testing.T, test func(*testing.T, openFixture)) {
	t.Run("pgx", func(t *testing.T) {
		t.Parallel()
		test(t, pgxFixture)
	})
	t.Run("sql", func(t *testing.T) {
		t.Parallel()
		test(t, func(t *testing.T, address string) txtest.Fixture {
			s := newSQLStore(t, address, configFor(t, address))
			return txtest.FromSQL(s, s.Pool())
		})
	})
}

func pgxFixture(t *testing.T, address string) txtest.Fixture {
	return fixtureOf(newStore(t, address, configFor(t, address)))
}

func fixtureOf(s *postgres.Store) txtest.Fixture {
	wrap := func(tx pgx.Tx) txtest.Tx {
		return txtest.Tx{DB: s.Within(tx), Native: tx, Exec: txtest.Execer(tx.Exec), Commit: tx.Commit, Rollback: tx.Rollback}
	}

	return txtest.Fixture{
		DB:   s,
		Exec: txtest.Execer(s.Pool().Exec),
		Transact: func(ctx context.Context, opts store.TxOptions, f func(context.Context, txtest.Tx) error) error {
			return s.Transact(ctx, opts, func(ctx context.Context, tx pgx.Tx) error { return f(ctx, wrap(tx)) })
		},
		Begin: func(ctx context.Context, serializable bool) (txtest.Tx, error) {
			var opts pgx.TxOptions
			if serializable {
				opts.IsoLevel = pgx.Serializable
			}
			tx, err := s.Pool().BeginTx(ctx, opts)
			if err != nil {
				return txtest.Tx{}, err
			}
			return wrap(tx), nil
		},
		BeginReadOnly: func(ctx context.Context) (txtest.Tx, error) {
			tx, err := s.Pool().BeginTx(ctx, pgx.TxOptions{AccessMode: pgx.ReadOnly})
			if err != nil {
				return txtest.Tx{}, err
			}
			return wrap(tx), nil
		},
		Each: func(ctx context.Context, query string, f func(int) error) error {
			var n int
			rows, _ := s.Pool().Query(ctx, query)
			_, err := pgx.ForEachRow(rows, []any{&n}, func() error { return f(n) })
			return err
		},
	}
}
