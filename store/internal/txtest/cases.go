package txtest

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/retryproof/retryproof/internal/escape"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Run runs the tests of transactions, savepoints and the store's Pool as parallel subtests, each on
// a new Fixture from open.
func Run(t *testing.T, open func(*testing.T) Fixture) {
	for _, c := range []struct {
		name string
		run  func(*testing.T, Fixture)
	}{
		{"Pool_JoinsTransaction", poolJoins},
		{"Pool_WorksWithoutTransaction", poolStandalone},
		{"Pool_NeverEscapes", poolNeverEscapes},
		{"Pool_ReportsWriteWithoutContext", poolReportsEscape},
		{"Pool_AllowsOverlappingQueries", overlappingQueries},
		{"Savepoint_DiscardsOnlyItsEvents", savepoints},
		{"Savepoint_SetByStatement", savepointStatements},
		{"Savepoint_UnfinishedPreventsCommit", unfinishedSavepoint},
		{"Savepoint_NeverDiscardsOtherWrites", savepointWithOtherWrites},
		{"Savepoint_AllowsOtherReads", savepointWithOtherReads},
		{"Savepoint_UndoesOnlyItsChangeToLockedRow", savepointWithLockedRow},
		{"Commit_IsPostponed", commitPostponed},
		{"Commit_DeferredConstraintIsNotConflict", deferredConstraint},
		{"Transact_CannotBeEndedEarly", endedEarly},
		{"Within_RejectsTransactionThatEnded", ownTransactionEnded},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.run(t, open(t))
		})
	}
}

var errHandler = errors.New("handler failed")

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got error %v, want %v", got, want)
	}
}

// poolJoins tests that the pool's statements and nested transactions join the transaction in the
// context. The first run fails and leaves nothing; the second commits orders 1 and 11, and event 1.
func poolJoins(t *testing.T, fx Fixture) {
	for id, result := range []error{errHandler, nil} {
		err := fx.Run(t, func(ctx context.Context, tx Tx) error {
			Must(t, fx.Exec(ctx, Insert(id)), Publish(ctx, tx, id))

			nested, err := fx.Begin(ctx, false)
			Must(t, err)
			Must(t, nested.Exec(ctx, Insert(10+id)), nested.Commit(ctx))
			_ = nested.Rollback(ctx) // as "defer Rollback" would after Commit
			return result
		})
		wantError(t, err, result)
	}
	fx.Want(t, "[1 11]", "[1]")
}

// poolStandalone tests that the pool works like an ordinary one if the context has no transaction.
// Orders 1 and 3 and event 3 commit, while order 2 and its event are rolled back.
func poolStandalone(t *testing.T, fx Fixture) {
	ctx := t.Context()
	Must(t, fx.Exec(ctx, Insert(1)))

	tx, err := fx.Begin(ctx, false)
	Must(t, err)
	Must(t, tx.Exec(ctx, Insert(2)), Publish(ctx, tx, 2), tx.Rollback(ctx))

	tx, err = fx.Begin(ctx, true)
	Must(t, err)
	Must(t, tx.Exec(ctx, Insert(3)), Publish(ctx, tx, 3), tx.Commit(ctx))
	fx.Want(t, "[1 3]", "[3]")
}

// poolNeverEscapes tests that the pool rejects a context whose transaction it cannot join, because
// that has another type or has ended. The statement must not run outside the transaction instead.
func poolNeverEscapes(t *testing.T, fx Fixture) {
	contexts := []context.Context{store.ContextWithTx(t.Context(), fx.DB, "another type")}
	for _, result := range []error{errHandler, nil} {
		_ = fx.Run(t, func(ctx context.Context, _ Tx) error {
			contexts = append(contexts, context.WithoutCancel(ctx))
			return result
		})
	}

	for _, ctx := range contexts {
		WantNotDone(t, fx.Exec(ctx, Insert(1)), retrytype.CodePermanent)
		WantNotDone(t, fx.Each(ctx, Insert(2)+" RETURNING id", nil), retrytype.CodePermanent)
		_, err := fx.Begin(ctx, false)
		WantNotDone(t, err, retrytype.CodePermanent)
	}
	fx.Want(t, "[]", "[]")
}

// poolReportsEscape tests the check with which package retrytest catches a write that lacks its
// transaction's context. While this goroutine is watched, such writes fail with the watcher's
// error. A write from another goroutine (order 3) or in a transaction (order 4) is allowed.
func poolReportsEscape(t *testing.T, fx Fixture) {
	ctx := t.Context()
	stop := escape.Watch(fx.DB.ID(), func(string) error { return errHandler })
	defer stop()

	wantError(t, fx.Exec(ctx, Insert(1)), errHandler)
	wantError(t, fx.Each(ctx, Insert(2)+" RETURNING id", nil), errHandler)
	_, err := fx.Begin(ctx, false)
	wantError(t, err, errHandler)

	unrelated := make(chan error)
	go func() { unrelated <- fx.Exec(ctx, Insert(3)) }()
	Must(t, <-unrelated)

	Must(t, fx.Run(t, func(ctx context.Context, _ Tx) error { return fx.Exec(ctx, Insert(4)) }))
	fx.Want(t, "[3 4]", "[]")
}

// overlappingQueries tests that several goroutines can share one transaction through the pool, and
// run statements while they iterate over a result. Goroutine i inserts the orders i and i+4.
func overlappingQueries(t *testing.T, fx Fixture) {
	Must(t, fx.Run(t, func(ctx context.Context, _ Tx) error {
		errs := make([]error, 4)
		var wg sync.WaitGroup
		for i := range errs {
			wg.Go(func() {
				errs[i] = fx.Each(ctx, "SELECT 0 UNION SELECT 4", func(n int) error {
					return fx.Exec(ctx, Insert(n+i))
				})
			})
		}
		wg.Wait()
		return errors.Join(errs...)
	}))
	fx.Want(t, "[0 1 2 3 4 5 6 7]", "[]")
}

// savepoints tests that rolling back a nested transaction discards the order and the events (2 and
// 3) written while it was open, even after a failed statement. The writes before and after it
// commit.
func savepoints(t *testing.T, fx Fixture) {
	Must(t, fx.Run(t, func(ctx context.Context, tx Tx) error {
		Must(t, tx.Exec(ctx, Insert(1)), Publish(ctx, tx, 1))

		nested, err := fx.Begin(ctx, false)
		Must(t, err)
		Must(t, nested.Exec(ctx, Insert(2)), Publish(ctx, tx, 2), Publish(ctx, nested, 3))
		if nested.Exec(ctx, Insert(1)) == nil {
			t.Error("inserting an order with a duplicate ID succeeded, want an error")
		}
		Must(t, nested.Rollback(ctx))

		if Publish(ctx, nested, 4) == nil {
			t.Error("Publish succeeded on a savepoint that was rolled back")
		}
		return Publish(ctx, tx, 5)
	}))
	fx.Want(t, "[1]", "[1 5]")
}

// savepointStatements tests that a savepoint that the application sets with plain SQL also applies
// to events: the rollback discards event 2, and keeps 1 and 3.
func savepointStatements(t *testing.T, fx Fixture) {
	Must(t, fx.Run(t, func(ctx context.Context, tx Tx) error {
		return errors.Join(
			Publish(ctx, tx, 1),
			tx.Exec(ctx, "savepoint a"),
			Publish(ctx, tx, 2),
			fx.Exec(ctx, "ROLLBACK TO a"),
			Publish(ctx, tx, 3),
		)
	}))
	fx.Want(t, "[]", "[1 3]")
}

// unfinishedSavepoint tests that a transaction cannot commit while a nested one is still open.
func unfinishedSavepoint(t *testing.T, fx Fixture) {
	err := fx.Run(t, func(ctx context.Context, _ Tx) error {
		nested, err := fx.Begin(ctx, false)
		Must(t, err)
		return nested.Exec(ctx, Insert(1))
	})
	wantError(t, err, store.ErrAborted)
	fx.Want(t, "[]", "[]")
}

// savepointWithOtherWrites tests writes made outside a nested transaction while it is open. Rolling
// back to its savepoint would silently undo them too, unlike with separate transactions, so that
// rollback must make the whole transaction fail.
func savepointWithOtherWrites(t *testing.T, fx Fixture) {
	for _, write := range []func(context.Context) error{
		func(ctx context.Context) error { return fx.Exec(ctx, Insert(2)) },
		func(ctx context.Context) error {
			other, err := fx.Begin(ctx, false)
			Must(t, err)
			return errors.Join(other.Exec(ctx, Insert(3)), other.Commit(ctx))
		},
	} {
		err := fx.Run(t, func(ctx context.Context, _ Tx) error {
			nested, err := fx.Begin(ctx, false)
			Must(t, err, write(ctx))
			_ = nested.Rollback(ctx)
			return nil
		})
		wantError(t, err, store.ErrAborted)
	}

	Must(t, fx.Run(t, func(ctx context.Context, _ Tx) error {
		nested, err := fx.Begin(ctx, false)
		Must(t, err, fx.Exec(ctx, Insert(4)))
		return nested.Commit(ctx)
	}))
	fx.Want(t, "[4]", "[]")
}

// savepointWithOtherReads tests that reads and failed writes made outside an open nested
// transaction do not prevent its rollback. Order 1 commits, and the nested order 2 does not.
func savepointWithOtherReads(t *testing.T, fx Fixture) {
	Must(t, fx.Run(t, func(ctx context.Context, _ Tx) error {
		Must(t, fx.Exec(ctx, Insert(1)))
		nested, err := fx.Begin(ctx, false)
		Must(t, err, nested.Exec(ctx, Insert(2)), fx.Exec(ctx, "SELECT id FROM orders"))

		other, err := fx.Begin(ctx, false)
		Must(t, err, other.Exec(ctx, "SELECT id FROM orders"), other.Commit(ctx))

		if fx.Exec(ctx, Insert(1)) == nil {
			t.Error("inserting an order with a duplicate ID succeeded, want an error")
		}
		return nested.Rollback(ctx)
	}))
	fx.Want(t, "[1]", "[]")
}

// savepointWithLockedRow tests changes to rows locked with TxOptions.ForUpdate, which a driver may
// hold back until COMMIT. It deletes four events. The deletes of 1 and 3 are inside savepoints that
// are rolled back, so those two remain.
func savepointWithLockedRow(t *testing.T, fx Fixture) {
	remove := func(id int) store.Op {
		return store.Op{Decide: func(tx *store.Tx) error {
			Events.Delete(tx, store.N(id))
			return nil
		}}
	}
	opts := store.TxOptions{ForUpdate: true}
	for id := range 4 {
		Must(t, Publish(t.Context(), fx.DB, id))
		opts.Reads = append(opts.Reads, Events.At(store.N(id)))
	}

	Must(t, fx.Transact(t.Context(), opts, func(ctx context.Context, tx Tx) error {
		Must(t, tx.Update(ctx, remove(0)))
		nested, err := fx.Begin(ctx, false)
		Must(t, err, tx.Update(ctx, remove(1)), nested.Rollback(ctx))
		return errors.Join(
			tx.Update(ctx, remove(2)),
			tx.Exec(ctx, "SAVEPOINT a"),
			tx.Update(ctx, remove(3)),
			tx.Exec(ctx, "ROLLBACK TO a"),
		)
	}))
	fx.Want(t, "[]", "[1 3]")
}

// commitPostponed tests that the application's call of Commit takes effect only if its function
// then returns nil. The first run fails and leaves nothing; the second commits order 1 and event 1.
func commitPostponed(t *testing.T, fx Fixture) {
	for id, result := range []error{errHandler, nil} {
		err := fx.Run(t, func(ctx context.Context, tx Tx) error {
			Must(t, tx.Exec(ctx, Insert(id)), tx.Commit(ctx))
			_ = tx.Rollback(ctx) // as "defer Rollback" would after Commit
			Must(t, Publish(ctx, tx, id))
			return result
		})
		wantError(t, err, result)
	}
	fx.Want(t, "[1]", "[1]")
}

// deferredConstraint tests that a foreign key violation at COMMIT is a permanent error, not a
// conflict, and that the store remains usable. Order 1 refers to the parent 99, which does not
// exist.
func deferredConstraint(t *testing.T, fx Fixture) {
	if fx.ImmediateConstraints {
		t.Skip("the database has no deferred constraints")
	}

	err := fx.Run(t, func(ctx context.Context, tx Tx) error {
		Must(t, tx.Exec(ctx, "INSERT INTO orders VALUES (1, 99)"))
		return Publish(ctx, tx, 1)
	})
	WantNotDone(t, err, retrytype.CodePermanent)

	Must(t, Publish(t.Context(), fx.DB, 2))
	fx.Want(t, "[]", "[2]")
}

// endedEarly tests a transaction function that commits or rolls back by itself, ignores every error
// and returns nil. No write may commit, whether it was made before or after that attempt.
func endedEarly(t *testing.T, fx Fixture) {
	for _, statement := range []string{"", "COMMIT", "rollback", "SELECT 1; END; BEGIN"} {
		err := fx.Run(t, func(ctx context.Context, tx Tx) error {
			Must(t, tx.Exec(ctx, Insert(1)))
			if statement == "" {
				Must(t, tx.Rollback(ctx))
			} else {
				_ = tx.Exec(ctx, statement)
			}

			_ = fx.Exec(ctx, Insert(2))
			_ = Publish(ctx, tx, 1)
			return nil
		})
		wantError(t, err, store.ErrAborted)
		WantNotDone(t, err, retrytype.CodePermanent)
		fx.Want(t, "[]", "[]")
	}
}

// ownTransactionEnded tests a transaction that the application began and that the server has rolled
// back without the client library noticing. The store must reject a later write (event 2), because
// outside a transaction that write would commit by itself.
func ownTransactionEnded(t *testing.T, fx Fixture) {
	ctx := t.Context()
	tx, err := fx.Begin(ctx, false)
	Must(t, err)
	Must(t, tx.Exec(ctx, Insert(1)), Publish(ctx, tx, 1), tx.Exec(ctx, "ROLLBACK"))

	WantNotDone(t, Publish(ctx, tx, 2), retrytype.CodePermanent)
	_ = tx.Rollback(ctx)
	fx.Want(t, "[]", "[]")
}
