package recipes_test

import (
	"context"
	"database/sql"
	_ "embed"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

//go:embed schema.sql
var schema string

type (
	process = retrytest.Process[*sql.Tx]
	testEnv = retrytest.Env[*sql.Tx]
)

type database interface {
	store.Transactor[*sql.Tx]
	Pool() *sql.DB
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func newSQLite(t *testing.T) database {
	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "db"), Migrate: true})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })
	execute(t, db, schema)
	return db
}

func newPostgres(t *testing.T) (database, *sql.DB) {
	handle, err := sql.Open("pgx", testservice.FreshPostgres(t))
	check(t, err)
	t.Cleanup(func() { _ = handle.Close() })

	db, err := postgres.NewSQL(t.Context(), handle, postgres.Config{Migrate: true})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })
	execute(t, db, schema)
	return db, handle
}

// onBoth runs a test on SQLite and on PostgreSQL.
func onBoth(t *testing.T, test func(*testing.T, database, *testEnv)) {
	t.Run("store=sqlite", func(t *testing.T) {
		t.Parallel()
		db := newSQLite(t)
		test(t, db, retrytest.New(t, db))
	})
	t.Run("store=postgres", func(t *testing.T) {
		t.Parallel()
		db, _ := newPostgres(t)
		test(t, db, retrytest.New(t, db))
	})
}

func execute(t *testing.T, db database, statement string, args ...any) {
	t.Helper()
	_, err := db.Pool().ExecContext(t.Context(), statement, args...)
	check(t, err)
}

func query[T any](t *testing.T, db database, statement string) (value T) {
	t.Helper()
	equal(t, statement, db.Pool().QueryRowContext(t.Context(), statement).Scan(&value), nil)
	return value
}

// transact may be called from any goroutine.
func transact(t *testing.T, client *retryproof.Client[*sql.Tx], fn func(context.Context, *sql.Tx) error) {
	t.Helper()
	equal(t, "transaction", client.Transact(t.Context(), fn), nil)
}

// operate acts on a job as an operator does in the console.
func operate(t *testing.T, env *testEnv, kind admin.Kind, id retryproof.ID) {
	t.Helper()
	command := admin.Command{Kind: kind, Targets: []string{string(id)}, Actor: "olga", Reason: "a ticket"}
	_, err := admin.New(env.Client).Submit(t.Context(), command)
	equal(t, "operator's action", err, nil)
}

func jobID(ctx context.Context) retryproof.ID {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	return attempt.ID
}

// endpoint returns an idempotent handler that passes the request's key to handle.
func endpoint(p *process, handle func(ctx context.Context, tx *sql.Tx, key string) error) http.Handler {
	ann := func(*http.Request) (string, error) { return "ann", nil }
	keys := idempotency.New(p.Client, idempotency.Config{Caller: ann})
	return keys.Tx(func(w http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
		w.WriteHeader(http.StatusNoContent)
		return handle(r.Context(), tx, r.FormValue("key"))
	})
}

func post(key string) *http.Request { return httptest.NewRequest(http.MethodPost, "/?key="+key, nil) }

// provider counts the distinct jobs that have called it. A job may run twice, but a recipe must not
// start a second job for the same work.
type provider struct{ jobs sync.Map }

func (f *provider) call(ctx context.Context, p *process) error {
	return p.Call(ctx, "provider", func() error {
		f.jobs.Store(jobID(ctx), true)
		return nil
	})
}

func (f *provider) count() (n int64) {
	for range f.jobs.Range {
		n++
	}
	return n
}
