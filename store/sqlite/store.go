// Package sqlite keeps rows in one SQLite file (modernc.org/sqlite, pure Go).
//
// Promises: those of [store.DB]; a write that returned nil is on the disk (write-ahead log,
// synchronous FULL); callers that wait at the same time share one commit, each with its own
// verdict; a read sees the last commit; several processes may open one file on one machine.
//
// Does not promise: anything on a network file system, where SQLite's locks do not
// hold; more than one writer at a time.
//
// Crash points: before COMMIT nothing is there, after it everything is. A crash
// during COMMIT leaves one or the other; SQLite decides when the file is opened
// again.
package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"

	_ "modernc.org/sqlite" // registers the driver
)

// Store is an open database. Safe for concurrent use.
type Store struct {
	store.DB
	db *database
}

// database is the file. One connection writes.
type database struct {
	sqltable.DB
	config   Config
	writerDB *sql.DB
	readerDB *sql.DB // nil in memory
	writer   *sql.Conn
	lead     chan struct{}      // holds one token: the right to use writer
	yours    transactions       // of the program's own, which hold it
	on       *sqltable.Prepared // writer
	reader   *sqltable.Prepared // nil in memory
}

// Open opens or creates the database. It refuses one that lacks something of Config.Tables,
// unless Config.Migrate is set.
func Open(ctx context.Context, config Config) (*Store, error) {
	if err := config.validate(); err != nil {
		return nil, err
	}
	d := &database{config: config.withDefaults(), lead: make(chan struct{}, 1)}
	d.Dialect, d.Error, d.Committed = dialect(d.config.Prefix), notDone, notCommitted
	s := &Store{DB: store.GroupCommit(d, store.GroupConfig{
		Max:              128,
		Instance:         &d.Instance,
		WriteSpeculative: d.writeSpeculative,
	}), db: d}
	d.lead <- struct{}{}
	if err := d.connect(ctx); err != nil {
		return nil, errors.Join(notDone(err), s.Close())
	}
	err := s.checkTables(ctx)
	if err == nil && len(d.config.Tables) > 0 && !d.config.SkipSchemaCheck {
		err = store.LoadID(ctx, d, &d.Instance, d.config.Rand)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// lockPause is how long SQLite waits for another process's lock at a time. It cannot
// be interrupted meanwhile, so it is short.
const lockPause = 50 * time.Millisecond

func (d *database) connect(ctx context.Context) (err error) {
	if d.writerDB, err = sql.Open("sqlite", d.config.dsn("_txlock=immediate")); err != nil {
		return err
	}
	d.writerDB.SetMaxOpenConns(1)
	if d.writer, err = d.writerDB.Conn(ctx); err != nil {
		return err
	}
	d.on = &sqltable.Prepared{On: d.writer}
	if d.config.BusyTimeout > lockPause { // from here on begin itself waits, for whoever still wants to
		if _, err := d.writer.ExecContext(ctx, fmt.Sprintf("PRAGMA busy_timeout = %d", lockPause.Milliseconds())); err != nil {
			return err
		}
	}
	if d.config.inMemory() {
		return nil
	}
	if d.readerDB, err = sql.Open("sqlite", d.config.dsn("_query_only=1")); err != nil {
		return err
	}
	d.readerDB.SetMaxOpenConns(d.config.Readers)
	d.readerDB.SetMaxIdleConns(d.config.Readers)
	d.reader = &sqltable.Prepared{On: d.readerDB}
	return nil
}

// Close waits for the running commit, moves the write-ahead log into the file, so that
// a copy of the file alone is whole, and closes it. While another process has the file
// open, its last Close does that.
func (s *Store) Close() error {
	d := s.db
	var errs []error
	if d.readerDB != nil {
		errs = append(errs, d.readerDB.Close())
	}
	if d.writer != nil {
		_ = d.withWriterLock(context.Background(), func() error {
			_, _ = d.writer.ExecContext(context.Background(), "PRAGMA wal_checkpoint(TRUNCATE)")
			errs = append(errs, d.writer.Close())
			return nil
		})
	}
	if d.writerDB != nil {
		errs = append(errs, d.writerDB.Close())
	}
	if err := errors.Join(errs...); err != nil && !errors.Is(err, sql.ErrConnDone) {
		return fmt.Errorf("sqlite: close: %w", err)
	}
	return nil
}

// errHeld is how a wait for a transaction of the program's own ends.
var errHeld = &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeConflict, Message: "a transaction of this program has held the database for too long",
	Hint: "it must not wait for another call of the store"}

// withWriterLock runs f while nobody else uses the writing connection, even when f panics. A transaction of
// the program's own may hold it, and may wait for one of those who wait for it: so nobody waits
// for longer than for another process.
func (d *database) withWriterLock(ctx context.Context, f func() error) error {
	if err := d.yours.refuse(); err != nil {
		return err
	}
	select {
	case <-d.lead:
	case <-ctx.Done():
		return notDone(context.Cause(ctx))
	case <-time.After(max(lockPause, d.config.BusyTimeout)):
		return errHeld
	}
	defer func() { d.lead <- struct{}{} }()
	return f()
}

// begin asks for the write lock, again and again while another process holds it and ctx lives.
func (d *database) begin(ctx context.Context, begin func() error) error {
	for try := 1; ; try++ {
		err := begin()
		if err == nil || try >= int(d.config.BusyTimeout/lockPause) || ctx.Err() != nil || !isBusy(err) {
			return notDone(err)
		}
	}
}

// Update implements [store.DB].
func (d *database) Update(ctx context.Context, op store.Op) error {
	return d.withWriterLock(ctx, func() error {
		return store.Run(ctx, &d.Instance, op, func(ctx context.Context) (store.Session, error) { return d.session(ctx) })
	})
}

// writeSpeculative commits writes without reading first; see [store.GroupConfig].
func (d *database) writeSpeculative(ctx context.Context, writes []store.Write) error {
	return d.withWriterLock(ctx, func() error {
		s, err := d.session(ctx)
		if err != nil {
			return err
		}
		s.Guessed = true
		return s.Write(ctx, writes)
	})
}

// session begins a transaction. The caller has the writer.
func (d *database) session(ctx context.Context) (sqltable.Session, error) {
	s := sqltable.Session{DB: &d.DB, Q: d.on, Commit: "COMMIT", Revert: []string{"ROLLBACK"}}
	return s, d.begin(ctx, func() error { return s.Exec(ctx, "BEGIN IMMEDIATE") })
}

// read runs f on a connection that reads the last commit, as it is at one moment.
func (d *database) read(ctx context.Context, f func(q sqltable.Query) error) error {
	if d.reader == nil {
		return notDone(d.withWriterLock(ctx, func() error { return f(d.on) }))
	}
	return notDone(f(d.reader))
}

// Read implements [store.DB].
func (d *database) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return store.ReadSorted(keys, func(keys []store.Key) (out []store.Row, err error) {
		if len(keys) == 1 || d.reader == nil {
			err = d.read(ctx, func(q sqltable.Query) (err error) {
				out, err = d.DB.Read(ctx, q, keys, false)
				return err
			})
			return out, err
		}
		tx, err := d.readerDB.BeginTx(ctx, &sql.TxOptions{ReadOnly: true}) // one moment for all
		if err != nil {
			return nil, notDone(err)
		}
		defer func() { _ = tx.Rollback() }()
		return d.DB.Read(ctx, tx, keys, false)
	})
}

// Update implements [store.DB].
func (s *Store) Update(ctx context.Context, op store.Op) error {
	if err := s.db.yours.refuse(); err != nil { // here, since a group runs in a goroutine of its own
		return err
	}
	return s.DB.Update(ctx, op)
}

// List implements [store.DB].
func (d *database) List(ctx context.Context, l store.List) (out []store.Row, err error) {
	err = d.read(ctx, func(q sqltable.Query) (err error) {
		out, err = d.Rows(ctx, q, l)
		return err
	})
	return out, err
}

// Transact runs f in a transaction of the store's own writing connection, and commits
// it when f returns nil. It is how rows of yours get into a database in memory, which
// no other connection can reach: use [Store.Within] on tx for the store's part. Nobody else
// writes meanwhile, whatever the name. A call of the store by f is refused, NotDone with
// CodeInvalid: it would wait for itself. An error of f is returned as it is, and nothing was
// written; one of COMMIT says what is known.
func (s *Store) Transact(ctx context.Context, _ store.TxOptions, f func(ctx context.Context, tx *sql.Tx) error) error {
	return s.db.withWriterLock(ctx, func() error {
		defer s.db.yours.enter()()
		return s.db.transact(ctx, func(tx *sql.Tx) error { return f(store.ContextWithTx(ctx, s, tx), tx) })
	})
}

func (d *database) transact(ctx context.Context, f func(tx *sql.Tx) error) error {
	var tx *sql.Tx
	err := d.begin(ctx, func() (err error) {
		tx, err = d.writer.BeginTx(ctx, nil)
		return err
	})
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // does nothing when it has ended
	if err := f(tx); err != nil {
		return sqltable.RolledBack(ctx, tx, err)
	}
	if err := tx.Commit(); err != nil {
		_, _ = d.writer.ExecContext(context.WithoutCancel(ctx), "ROLLBACK") // a refused COMMIT leaves it open
		return notCommitted(err)
	}
	return nil
}

// Within gives the store inside your transaction, from [Store.Transact] or from
// sql.Open("sqlite", [Config.DSN]) on the same file: what is written commits, or rolls back, with
// your own rows. It never commits and never leaves the transaction unusable.
func (s *Store) Within(tx *sql.Tx) store.DB { return s.db.Within(tx) }
