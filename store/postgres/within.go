package postgres

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Within gives the store inside your transaction: what is written commits, or rolls back, with
// your own rows. It never commits, sets nothing for the rest of the transaction and never leaves it
// unusable: each operation runs under a savepoint.
func (s *Store) Within(tx pgx.Tx) store.DB { return within{s.db, tx} }

// Transact runs f in a transaction of the pool that New was given, and commits it when f returns
// nil. While one runs under a name, another with the same name ends at once with
// CodeInProgress; "" is no name. An error of f is returned as it is, and nothing was written; one
// of COMMIT says what is known. When f commits tx itself, that is done after f has returned nil.
func (s *Store) Transact(ctx context.Context, opts store.TxOptions, f func(ctx context.Context, tx pgx.Tx) error) error {
	if s.db.yours == nil {
		return store.Invalid("the store was opened by its URL: give New the pool whose transactions are yours")
	}
	conn, err := s.db.yours.Acquire(ctx)
	if err != nil {
		return notDone(err)
	}
	defer conn.Release()
	if err := s.db.certain(ctx, conn); err != nil {
		return err
	}
	tx, err := conn.Begin(ctx)
	if err != nil {
		return notDone(err)
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }() // does nothing when it has ended
	if opts.Lock != "" {
		alone := false
		if err := tx.QueryRow(ctx, lockName, s.db.config.Schema, opts.Lock).Scan(&alone); err != nil || !alone {
			return cmp.Or(notDone(err), errRunning)
		}
	}
	user := pgx.Tx(&held{Tx: tx})
	if err := f(store.ContextWithTx(ctx, s, user), user); err != nil {
		idle := tx.Conn().PgConn().TxStatus() == 'I'
		if !errors.Is(tx.Rollback(context.WithoutCancel(ctx)), pgx.ErrTxClosed) && idle { // it sent COMMIT as a statement
			return store.Ended(err)
		}
		return err
	}
	return s.db.confirmed(conn.Conn(), committed(tx.Commit(ctx)))
}

// held lets a function end with "defer tx.Rollback(ctx)" and "return tx.Commit(ctx)", as most do:
// what is to commit with it is not written yet.
type held struct {
	pgx.Tx
	committed bool
}

// Commit implements pgx.Tx.
func (h *held) Commit(context.Context) error {
	h.committed = true
	return nil
}

// Rollback implements pgx.Tx.
func (h *held) Rollback(ctx context.Context) error {
	if h.committed {
		return pgx.ErrTxClosed
	}
	return h.Tx.Rollback(ctx)
}

// lockName waits for nobody, and PostgreSQL gives the lock back with the transaction, behind a
// transaction pooler, too. Two names of one hash refuse each other, which a repeat mends.
const lockName = "SELECT pg_try_advisory_xact_lock(hashtextextended($1 || ':' || $2, 0))"

var errRunning error = &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeInProgress, RetryAfter: time.Second,
	Message: "another transaction runs under this name", Hint: "ask again"}

// SQL is the store for a program that uses database/sql, with any driver for PostgreSQL.
type SQL struct {
	*Store
	yours *sql.DB
	same  *atomic.Bool // it was looked whether yours is the store's database
}

// SQL gives the store with the transactions of yours.
func (s *Store) SQL(yours *sql.DB) SQL { return SQL{s, yours, new(atomic.Bool)} }

// Within is [Store.Within] for a transaction of database/sql.
func (s SQL) Within(tx *sql.Tx) store.DB { return s.db.Within(tx) }

// Transact is [Store.Transact] for database/sql.
func (s SQL) Transact(ctx context.Context, opts store.TxOptions, f func(ctx context.Context, tx *sql.Tx) error) error {
	tx, err := s.yours.BeginTx(ctx, nil)
	if err != nil {
		return notDone(err)
	}
	defer func() { _ = tx.Rollback() }() // does nothing when it has ended
	if !s.same.Load() {
		if err := sameDatabase(ctx, s.Within(tx)); err != nil {
			return err
		}
		s.same.Store(true)
	}
	if opts.Lock != "" {
		alone := false
		if err := tx.QueryRowContext(ctx, lockName, s.db.config.Schema, opts.Lock).Scan(&alone); err != nil || !alone {
			return cmp.Or(notDone(err), errRunning)
		}
	}
	if err := f(store.ContextWithTx(ctx, s, tx), tx); err != nil {
		return sqltable.RolledBack(ctx, tx, err)
	}
	return committed(tx.Commit())
}

type within struct {
	d  *database
	tx pgx.Tx
}

func (w within) ID() retryproof.InstallationID { return w.d.ID() }

func (w within) Update(ctx context.Context, op store.Op) error {
	if w.tx == nil {
		return sqltable.ErrNoTx
	}
	return store.Run(ctx, &w.d.Instance, op, func(context.Context) (store.Session, error) { return &saved{within: w}, nil })
}

func (w within) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) {
		return w.d.read(ctx, w.tx, &pgx.Batch{}, keys, false)
	})
}

func (w within) List(ctx context.Context, l store.List) ([]store.Row, error) {
	return w.d.list(ctx, w.tx, l)
}

// saved is one operation under a savepoint, which its first trip opens and its last releases.
type saved struct {
	within
	open bool
}

func (s *saved) batch() *pgx.Batch {
	b := &pgx.Batch{}
	if !s.open {
		s.open = true
		b.Queue("SAVEPOINT retryproof")
	}
	return b
}

func (s *saved) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return s.d.read(ctx, s.tx, s.batch(), keys, true)
}

func (s *saved) Write(ctx context.Context, writes []store.Write) error {
	b := s.batch()
	s.d.queue(b, writes, false)
	b.Queue("RELEASE SAVEPOINT retryproof")
	err := s.tx.SendBatch(ctx, b).Close()
	if err != nil {
		s.Abort(ctx)
	}
	return notDone(err)
}

func (s *saved) Abort(ctx context.Context) {
	if s.open {
		_, _ = s.tx.Exec(context.WithoutCancel(ctx), "ROLLBACK TO SAVEPOINT retryproof; RELEASE SAVEPOINT retryproof")
	}
}

func sameDatabase(ctx context.Context, tx store.DB) error {
	id, err := store.Identify(ctx, tx, "installation", "")
	if err == nil && id != string(tx.ID()) {
		return store.Invalid("postgres: the transaction belongs to a different database")
	}
	return err
}
