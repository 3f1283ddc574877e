package sqlite

import (
	"context"
	"database/sql"
	"sync"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Transact implements [store.Transactor]: it runs f in a transaction and commits if f returns nil.
// Transactions run one at a time, so they are always serializable. TxOptions.Lock is ignored: every
// transaction waits for the running one, for up to [Config.BusyTimeout].
//
// If f calls tx.Commit, the commit takes effect when f returns nil. tx.Rollback makes Transact fail,
// and COMMIT and ROLLBACK statements are rejected. Calling Update or Transact on the store from f
// would deadlock and fails with CodeInvalid; use [Store.Within].
func (s *Store) Transact(ctx context.Context, opts store.TxOptions, f func(ctx context.Context, tx *sql.Tx) error) error {
	conn, release, err := s.db.acquireWriter(ctx)
	if err != nil {
		return err
	}
	release = sync.OnceFunc(release)
	defer release()
	// Mark this goroutine, so that a call on the store from f fails instead of deadlocking.
	leave := s.db.reentry.enter()
	defer leave()

	tx := s.db.tablesOn(conn)
	session, err := s.db.begin(ctx, tx)
	if err != nil {
		return err
	}

	config := apptx.Config{
		Conn:      txConn{tx, conn},
		Instance:  &s.db.Instance,
		Isolation: store.Serializable,
		Now:       opts.Now,
		Keys:      store.SortedKeys(opts.Reads),
		Locked:    opts.ForUpdate,
	}
	if config.Rows, err = tx.Read(ctx, config.Keys); err != nil {
		session.Abort(ctx)
		return err
	}
	return s.pool.Run(ctx, config, conn, release, f)
}

// Within implements [store.Transactor]: it returns a DB whose reads and updates are part of tx. tx
// may come from Transact or be a transaction that you began yourself on the same file. Each update
// runs under a savepoint, so a failure leaves tx usable. The exception is an update that
// [store.Op.Deferred] postpones until COMMIT.
func (s *Store) Within(tx *sql.Tx) store.DB { return s.pool.Within(tx) }

// ownTx implements apptx.Rows for a transaction that the application began.
type ownTx struct{ sqltable.Tx }

// Session begins an update in a transaction that the application began. It fails if SQLite has rolled
// that transaction back, because the update would then commit by itself. To find out, it sends BEGIN,
// which succeeds only outside a transaction.
func (t ownTx) Session(ctx context.Context) (store.Session, error) {
	if t.Exec(ctx, "BEGIN") == nil {
		_ = t.Exec(ctx, "ROLLBACK")
		return nil, apptx.ErrRolledBack
	}
	return t.Tx.Session(ctx)
}

// Pool returns a handle for the application's tables that joins the transaction in the context, if
// there is one. Pass it to sqlc, sqlx.NewDb or GORM. Only calls that receive the context can join:
// use ExecContext, BeginTx, or GORM's WithContext.
//
// Inside a transaction, BeginTx sets a savepoint, statements run one at a time, and query results
// are read into memory. If the transaction has ended, the call fails.
//
// Do not set connection limits on this handle. Prepared statements are sent as ordinary queries,
// and only those prepared on this handle can be passed to Tx.StmtContext.
func (s *Store) Pool() *sql.DB { return s.pool.DB }

// txConn implements apptx.Conn for a transaction on the SQLite write connection.
type txConn struct {
	sqltable.Tx
	conn *sql.Conn
}

// Exec runs statement without the prepared statement cache. Savepoint statements have unique names
// and would grow that cache without bound.
func (c txConn) Exec(ctx context.Context, statement string) error {
	_, err := c.conn.ExecContext(context.WithoutCancel(ctx), statement)
	return err
}

func (c txConn) Commit(ctx context.Context, writes []store.Write) error {
	if err := c.Write(ctx, writes); err != nil {
		return err
	}
	return classifyCommitError(c.Exec(ctx, "COMMIT"))
}

func (c txConn) Rollback(ctx context.Context, _ []store.Key) ([]store.Row, error) {
	return nil, c.Exec(ctx, "ROLLBACK")
}

// Check returns an error if SQLite has rolled back the transaction by itself, as it does after an
// interrupted write or ON CONFLICT ROLLBACK. After a failed statement, it tests for this by sending
// BEGIN, which succeeds only outside a transaction.
func (c txConn) Check(ctx context.Context, afterError bool) error {
	if afterError && c.Exec(ctx, "BEGIN") == nil {
		return apptx.Aborted("SQLite rolled back the transaction after a failed statement")
	}
	return nil
}

func (txConn) AsStoreRole(_ context.Context, f func() error) error { return f() }
