package txtest

import (
	"context"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// readOnlyKeepsOuterWork has a repository that ends its read-only transaction with "defer Rollback()".
func (s *shop[T]) readOnlyKeepsOuterWork(t *testing.T) {
	job, err := retryproof.DefineJob(s.client, "mail", func(context.Context, int) error { return nil })
	Must(t, err)

	var id retrytype.ID
	calledBack := false
	Must(t, s.client.Transact(t.Context(), func(ctx context.Context, tx T) error {
		reading, err := s.BeginReadOnly(ctx)
		Must(t, err)
		Must(t, reading.Exec(ctx, "SELECT 1"))

		started, err := job.Start(ctx, tx, 1)
		id = started.ID
		Must(t, err, reading.Exec(ctx, "SELECT 2"))

		Must(t, Publish(ctx, s.DB.(store.Transactor[T]).Within(tx), 1), s.Exec(ctx, Insert(1)))
		Must(t, s.client.AfterCommit(ctx, func(context.Context) { calledBack = true }))

		other, err := s.Begin(ctx, false)
		Must(t, err)
		Must(t, other.Exec(ctx, Insert(2)), other.Commit(ctx))
		return reading.Rollback(ctx)
	}))

	s.Want(t, "[1 2]", "[1]")
	Must(t, errOf(job.Get(t.Context(), id)))
	if !calledBack {
		t.Error("the AfterCommit function has not run")
	}
}

func (s *shop[T]) readOnlyUndoesItsOwnWrite(t *testing.T) {
	var calledBack []string
	Must(t, s.Run(t, func(ctx context.Context, tx Tx) error {
		failing, err := s.BeginReadOnly(ctx)
		Must(t, err, Publish(ctx, tx, 1))
		if failing.Exec(ctx, "SELECT missing FROM orders") == nil {
			t.Error("the statement has not failed")
		}
		Must(t, failing.Rollback(ctx))

		writing, err := s.BeginReadOnly(ctx)
		Must(t, err, Publish(ctx, tx, 2), s.Exec(ctx, Insert(1)))
		Must(t, writing.Exec(ctx, Insert(2)), Publish(ctx, writing, 3), s.Exec(ctx, "SELECT 1"))
		return writing.Rollback(ctx)
	}))
	s.Want(t, "[1]", "[1 2]")

	Must(t, s.once(t, func(ctx context.Context) error {
		register := func(name string) error {
			return s.client.AfterCommit(ctx, func(context.Context) { calledBack = append(calledBack, name) })
		}
		writing, err := s.BeginReadOnly(ctx)
		Must(t, err, register("before"), writing.Exec(ctx, Insert(3)), register("after"))
		return writing.Rollback(ctx)
	}))
	if len(calledBack) != 1 || calledBack[0] != "before" {
		t.Errorf("ran %q, want only the function from before the write", calledBack)
	}
}

// readOnlyUndoesItsOwnEvent publishes through a read-only transaction, and runs no statement in it.
func (s *shop[T]) readOnlyUndoesItsOwnEvent(t *testing.T) {
	Must(t, s.Run(t, func(ctx context.Context, tx Tx) error {
		Must(t, Publish(ctx, tx, 1))
		writing, err := s.BeginReadOnly(ctx)
		Must(t, err, Publish(ctx, writing, 2), s.Exec(ctx, "SELECT 1"))
		return writing.Rollback(ctx)
	}))
	s.Want(t, "[]", "[1]")
}

// readOnlyWithMixedWrites has a write to undo, and a later one to keep. No savepoint can do both.
func (s *shop[T]) readOnlyWithMixedWrites(t *testing.T) {
	err := s.Run(t, func(ctx context.Context, tx Tx) error {
		writing, err := s.BeginReadOnly(ctx)
		Must(t, err, writing.Exec(ctx, Insert(1)), Publish(ctx, tx, 1))
		_ = writing.Rollback(ctx) // as "defer Rollback" would
		return nil
	})

	wantError(t, err, store.ErrAborted)
	s.Want(t, "[]", "[]")
}

// readOnlyInOwnTransaction starts a payment in a transaction that the application began. Its Prepare reserves
// funds and starts a job while a read-only transaction is open.
func (s *shop[T]) readOnlyInOwnTransaction(t *testing.T) {
	job, err := retryproof.DefineJob(s.client, "mail", func(context.Context, int) error { return nil })
	Must(t, err)

	var mail retrytype.ID
	pay, err := retryproof.Define(s.client, "pay", retryproof.Operation[T, int, int, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (int, error) { return 0, nil },
		Prepare: func(ctx context.Context, tx T, _ int) error {
			WantNotDone(t, s.client.AfterCommit(ctx, func(context.Context) {}), retrytype.CodeInvalid)

			reading, err := s.BeginReadOnly(ctx)
			Must(t, err)
			Must(t, reading.Exec(ctx, "SELECT 1"), s.Exec(ctx, Insert(1)))
			started, err := job.Start(ctx, tx, 1)
			mail = started.ID
			Must(t, err, reading.Rollback(ctx))

			// Any other nested transaction is still a savepoint.
			writing, err := s.Begin(ctx, false)
			Must(t, err)
			Must(t, writing.Exec(ctx, Insert(2)))
			return writing.Rollback(ctx)
		},
	})
	Must(t, err)
	Must(t, s.client.Transact(t.Context(), func(context.Context, T) error { return nil })) // a service's first transaction

	own, err := s.Begin(t.Context(), false)
	Must(t, err)
	defer func() { _ = own.Rollback(t.Context()) }()
	Must(t, errOf(pay.Start(t.Context(), own.Native.(T), retrytype.Scope{Key: "order-1"}, 1)))
	Must(t, own.Commit(t.Context()))

	s.Want(t, "[1]", "[]")
	Must(t, errOf(job.Get(t.Context(), mail)))
}
