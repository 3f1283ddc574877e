// Package txtest tests what the SQL drivers have in common: application transactions, savepoints
// and the pool that joins the transaction in the context.
package txtest

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/apptx"
)

// CreateOrders creates the application table that the tests use.
const CreateOrders = `CREATE TABLE orders (
	id bigint PRIMARY KEY, parent bigint REFERENCES orders (id) DEFERRABLE INITIALLY DEFERRED)`

// Events is a store table that the tests write to in place of the real outbox and idempotency key
// tables.
var Events = store.NewTable("test_events", func(id *int, c *store.Columns) { store.Int(c, "id", id) })

// Tx is a transaction or savepoint.
type Tx struct {
	store.DB
	Native           any // the pgx.Tx or *sql.Tx
	Exec             func(ctx context.Context, statement string) error
	Commit, Rollback func(ctx context.Context) error
}

// Fixture gives the tests one interface to a store, whether it uses pgx or database/sql. Its
// database has two empty tables: "orders" and [Events].
type Fixture struct {
	DB       store.DB
	Transact func(context.Context, store.TxOptions, func(context.Context, Tx) error) error

	// Exec, Each and Begin run a statement, iterate over a query's results and begin a transaction.
	// They use the store's Pool, so they join the transaction in ctx.
	Exec  func(ctx context.Context, statement string) error
	Each  func(ctx context.Context, query string, f func(int) error) error
	Begin func(ctx context.Context, serializable bool) (Tx, error)

	BeginReadOnly func(ctx context.Context) (Tx, error)

	// ImmediateConstraints is set for a database that does not support DEFERRABLE constraints.
	ImmediateConstraints bool

	// OneConnection is set for a database that cannot be read from outside a running transaction.
	OneConnection bool
}

// FromSQL returns a Fixture for a database/sql store.
func FromSQL(db store.Transactor[*sql.Tx], pool *sql.DB) Fixture {
	wrap := func(tx *sql.Tx) Tx {
		return Tx{
			DB:       db.Within(tx),
			Native:   tx,
			Exec:     Execer(tx.ExecContext),
			Commit:   func(context.Context) error { return tx.Commit() },
			Rollback: func(context.Context) error { return tx.Rollback() },
		}
	}

	return Fixture{
		DB:   db,
		Exec: Execer(pool.ExecContext),
		Transact: func(ctx context.Context, opts store.TxOptions, f func(context.Context, Tx) error) error {
			return db.Transact(ctx, opts, func(ctx context.Context, tx *sql.Tx) error { return f(ctx, wrap(tx)) })
		},
		Begin: func(ctx context.Context, serializable bool) (Tx, error) {
			var opts sql.TxOptions
			if serializable {
				opts.Isolation = sql.LevelSerializable
			}
			tx, err := pool.BeginTx(ctx, &opts)
			return wrap(tx), err
		},
		BeginReadOnly: func(ctx context.Context) (Tx, error) {
			tx, err := pool.BeginTx(ctx, &sql.TxOptions{ReadOnly: true})
			return wrap(tx), err
		},
		Each: func(ctx context.Context, query string, f func(int) error) error {
			rows, err := pool.QueryContext(ctx, query)
			if err != nil {
				return err
			}
			defer func() { _ = rows.Close() }()

			for rows.Next() {
				var n int
				if err := rows.Scan(&n); err != nil {
					return err
				}
				if err := f(n); err != nil {
					return err
				}
			}
			return rows.Err()
		},
	}
}

// Execer wraps an SQL exec function, such as sql.DB.ExecContext, in a function that takes only a
// context and a statement and returns only the error.
func Execer[R any](exec func(context.Context, string, ...any) (R, error)) func(context.Context, string) error {
	return func(ctx context.Context, statement string) error {
		_, err := exec(ctx, statement)
		return err
	}
}

// Run runs f in a transaction with default options.
func (fx Fixture) Run(t *testing.T, f func(context.Context, Tx) error) error {
	return fx.Transact(t.Context(), store.TxOptions{}, f)
}

// Want checks that the committed order and event IDs equal orders and events, which are formatted
// like "[1 2]".
func (fx Fixture) Want(t *testing.T, orders, events string) {
	t.Helper()
	gotOrders := fx.ints(t, "SELECT id FROM orders ORDER BY id")
	var gotEvents []int
	Must(t, Events.Each(t.Context(), fx.DB, store.List{}, func(id *int) bool {
		gotEvents = append(gotEvents, *id)
		return true
	}))

	if fmt.Sprint(gotOrders) != orders || fmt.Sprint(gotEvents) != events {
		t.Errorf("got orders %v and events %v, want %s and %s", gotOrders, gotEvents, orders, events)
	}
}

// ints returns the result of a query for one integer column. If the connection's default isolation
// level is SERIALIZABLE, even a single SELECT can conflict with a concurrent writer, and must be retried.
func (fx Fixture) ints(t *testing.T, query string) []int {
	for {
		var out []int
		err := fx.Each(t.Context(), query, func(n int) error {
			out = append(out, n)
			return nil
		})
		if apptx.IsConflict(err) {
			continue
		}
		Must(t, err)
		return out
	}
}

// Insert returns an SQL statement that inserts a row with the given id into the orders test table.
func Insert(id int) string { return fmt.Sprintf("INSERT INTO orders (id) VALUES (%d)", id) }

// Publish inserts id into [Events] with Op.Deferred set, so the driver may hold the insert back
// until COMMIT.
func Publish(ctx context.Context, db store.DB, id int) error {
	return db.Update(ctx, store.Op{Deferred: true, Decide: func(tx *store.Tx) error {
		Events.Insert(tx, &id)
		return nil
	}})
}

// Must stops the test at the first error.
func Must(t testing.TB, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// WantNotDone checks that err is NotDone with the given code.
func WantNotDone(t testing.TB, err error, code retrytype.Code) {
	t.Helper()
	if outcome, got := retrytype.OutcomeOf(err), retrytype.CodeOf(err); outcome != retrytype.NotDone || got != code {
		t.Errorf("got error %v (outcome %v, code %q), want outcome NotDone and code %q", err, outcome, got, code)
	}
}
