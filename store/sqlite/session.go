package sqlite

import (
	"context"
	"database/sql"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// busySlice is the busy_timeout of the write connection. SQLite's wait for a lock cannot be
// canceled, so it is kept short, and [Config.whileBusy] repeats it for up to Config.BusyTimeout.
const busySlice = 50 * time.Millisecond

// database implements store.DB on SQLite, with one writer at a time.
type database struct {
	sqltable.DB
	config    Config
	writeLock chan struct{} // a mutex that queues this process's writers
	reentry   reentryGuard

	// The dedicated write connection and its statement cache. Both are nil in a store created by New.
	writer   *sql.Conn
	prepared *sqltable.Prepared

	// The connection pool for the store's reads. Nil if the database has only one connection.
	readerDB *sql.DB
	reader   sqltable.Query

	// app is the connection pool for the application's own queries. It is nil if Open was called with
	// the path ":memory:".
	app *sql.DB
}

var errWriteLock = sqltable.Reject(retrytype.CodeConflict,
	"sqlite: timed out waiting for another transaction in this process",
	"keep transactions short, and do not wait for other store calls inside one",
)

// acquireWriter returns exclusive use of a write connection, and a function that releases it. The
// wait is limited because the holder may be an application transaction that is itself waiting for
// the caller.
func (d *database) acquireWriter(ctx context.Context) (*sql.Conn, func(), error) {
	if err := d.reentry.check(); err != nil {
		return nil, nil, err
	}

	// First try to take the lock without a timer. If the process paused before the inner select, its
	// timer could have expired, and select could choose the timeout although the lock is free.
	select {
	case d.writeLock <- struct{}{}:
	default:
		select {
		case d.writeLock <- struct{}{}:
		case <-ctx.Done():
			return nil, nil, store.Unavailable(context.Cause(ctx))
		case <-time.After(max(busySlice, d.config.BusyTimeout)):
			return nil, nil, errWriteLock
		}
	}
	unlock := func() { <-d.writeLock }
	if d.writer != nil {
		return d.writer, unlock, nil
	}

	conn, err := d.app.Conn(ctx)
	if err != nil {
		unlock()
		return nil, nil, notDone(err)
	}
	return conn, func() {
		_ = conn.Close()
		unlock()
	}, nil
}

// acquireApp returns a connection for a call on Store.Pool outside a transaction.
func (d *database) acquireApp(ctx context.Context) (*sql.Conn, func(), error) {
	if d.reader == nil {
		return d.acquireWriter(ctx)
	}
	return apptx.From(d.app)(ctx)
}

// withWriter calls f with exclusive use of the write connection. tx reads and writes the store's
// tables on it.
func (d *database) withWriter(ctx context.Context, f func(tx sqltable.Tx) error) error {
	conn, release, err := d.acquireWriter(ctx)
	if err != nil {
		return err
	}
	defer release()
	return f(d.tablesOn(conn))
}

// tablesOn returns a helper that reads and writes the store's tables on the write connection conn.
func (d *database) tablesOn(conn *sql.Conn) sqltable.Tx {
	tx := sqltable.Tx{DB: &d.DB, Query: conn}
	if d.prepared != nil {
		tx.Query = d.prepared
	}
	return tx
}

// closeWriter waits for the running commit, moves the WAL into the database file, and closes the
// write connection.
func (d *database) closeWriter() error {
	ctx := context.Background()
	return d.withWriter(ctx, func(sqltable.Tx) error {
		// If the checkpoint fails, the data stays in the WAL.
		_, _ = d.writer.ExecContext(ctx, "PRAGMA wal_checkpoint(TRUNCATE)")
		return d.writer.Close()
	})
}

// begin starts a write transaction.
func (d *database) begin(ctx context.Context, tx sqltable.Tx) (sqltable.Session, error) {
	session := sqltable.Session{
		Tx:          tx,
		Commit:      "COMMIT",
		Rollback:    []string{"ROLLBACK"},
		CommitError: classifyCommitError,
	}
	return session, d.config.whileBusy(ctx, func() error { return tx.Exec(ctx, "BEGIN IMMEDIATE") })
}

// whileBusy repeats f for up to BusyTimeout while the file is locked.
func (c Config) whileBusy(ctx context.Context, f func() error) error {
	system := clock.System()
	deadline := system.Now().Add(c.BusyTimeout)
	for ctx.Err() == nil {
		err := f()
		if err == nil || primaryCode(err) != sqlite3.SQLITE_BUSY || !system.Now().Before(deadline) {
			return notDone(err)
		}
		_ = system.Sleep(ctx, time.Millisecond) // A handle passed to New may have no busy_timeout.
	}
	return store.Unavailable(context.Cause(ctx))
}

func (d *database) Update(ctx context.Context, op store.Op) error {
	return d.withWriter(ctx, func(tx sqltable.Tx) error {
		return store.Run(ctx, &d.Instance, op, func(ctx context.Context) (store.Session, error) {
			return d.begin(ctx, tx)
		})
	})
}

// writeSpeculative commits writes without reading first, on the condition that the cached rows they
// are based on are current. It implements [store.GroupConfig.WriteSpeculative].
func (d *database) writeSpeculative(ctx context.Context, writes []store.Write) error {
	return d.withWriter(ctx, func(tx sqltable.Tx) error {
		tx.Speculative = true
		session, err := d.begin(ctx, tx)
		if err != nil {
			return err
		}
		return session.Write(ctx, writes)
	})
}

// read calls f with a connection that sees the latest commit.
func (d *database) read(ctx context.Context, f func(q sqltable.Query) error) error {
	if d.reader != nil {
		return notDone(f(d.reader))
	}
	return d.withWriter(ctx, func(tx sqltable.Tx) error { return notDone(f(tx.Query)) })
}

// snapshot calls f inside a read transaction, so that all statements of f see the same commit.
func (d *database) snapshot(ctx context.Context, f func(q sqltable.Query) error) error {
	acquire := d.acquireWriter
	if d.readerDB != nil {
		acquire = apptx.From(d.readerDB)
	}
	conn, release, err := acquire(ctx)
	if err != nil {
		return notDone(err)
	}
	defer release()

	// Send BEGIN DEFERRED as a statement, because conn.BeginTx could take the write lock, depending on
	// the handle's DSN.
	tx := sqltable.Tx{DB: &d.DB, Query: conn}
	if err := tx.Exec(ctx, "BEGIN DEFERRED"); err != nil {
		return notDone(err)
	}
	defer func() { _ = tx.Exec(ctx, "ROLLBACK") }()
	return f(conn)
}

// Read implements store.DB. Each key takes one statement, so several keys are read in a
// transaction.
func (d *database) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if ctx.Err() != nil {
		return nil, store.Unavailable(context.Cause(ctx))
	}

	return store.ReadSorted(keys, func(keys []store.Key) (rows []store.Row, err error) {
		read := d.read
		if len(keys) > 1 {
			read = d.snapshot
		}
		err = read(ctx, func(q sqltable.Query) error {
			rows, err = sqltable.Tx{DB: &d.DB, Query: q}.Read(ctx, keys)
			return err
		})
		return rows, err
	})
}

func (d *database) List(ctx context.Context, l store.List) (rows []store.Row, err error) {
	err = d.read(ctx, func(q sqltable.Query) error {
		rows, err = d.Rows(ctx, q, l)
		return err
	})
	return rows, err
}
