// Package bboltstore is an example store driver for bbolt, an embedded key-value database. Copy it
// as a starting point for your own driver.
//
// It implements [store.Transactor], and a successful write is on disk. Only one process can open the
// file, and columns cannot be changed after a table is created.
package bboltstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Store keeps retryproof's tables in a bbolt database file. It is safe for concurrent use.
type Store struct {
	store.DB // the bbolt file, wrapped so that concurrent updates share one commit
	file     *file
}

// file implements store.DB on a bbolt file, with one transaction per call.
type file struct {
	store.Instance // provides the ID method, which returns the database's random identifier
	db             *bbolt.DB
	writeToken     chan struct{} // write lock that supports a timeout; receive to lock, send to unlock
}

// Open opens or creates a bbolt database file with the tables of package retryproof and any
// additional tables.
func Open(path string, tables ...*store.Schema) (*Store, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	f := &file{db: db, writeToken: make(chan struct{}, 1)}
	f.writeToken <- struct{}{}
	if err := f.initialize(slices.Concat(retryproof.Tables(), tables)); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &Store{DB: store.GroupCommit(f, store.GroupConfig{}), file: f}, nil
}

// initialize loads the installation ID, which rejects a file in another format, and only then creates
// the missing tables and indexes.
func (f *file) initialize(tables []*store.Schema) error {
	if err := f.db.Update(func(tx *bbolt.Tx) error { return prepare(tx, store.Identities) }); err != nil {
		return err
	}
	if err := store.LoadID(context.Background(), f, &f.Instance, nil); err != nil {
		return err
	}

	return f.db.Update(func(tx *bbolt.Tx) error {
		for _, t := range tables {
			if err := prepare(tx, t); err != nil {
				return fmt.Errorf("prepare %s: %w", t.Name, err)
			}
		}
		return nil
	})
}

// Close waits for open transactions and closes the file.
func (s *Store) Close() error { return s.file.db.Close() }

// Transact implements [store.Transactor]. bbolt has a single writer, so transactions are always
// serializable and the options can be ignored. f must write only through tx.
func (s *Store) Transact(ctx context.Context, _ store.TxOptions, f func(ctx context.Context, tx *bbolt.Tx) error) error {
	return s.file.transact(ctx, 0, func(tx *bbolt.Tx) (bool, error) {
		err := f(store.ContextWithTx(ctx, s, tx), tx)
		switch {
		case tx.DB() == nil: // f called Commit or Rollback.
			return false, store.Ended(err)
		case err == nil && ctx.Err() != nil:
			return false, store.Unavailable(context.Cause(ctx))
		}
		return true, err
	})
}

// Within implements [store.Transactor]: it returns a DB that reads and writes within tx.
func (s *Store) Within(tx *bbolt.Tx) store.DB { return s.file.within(tx) }

func (f *file) within(tx *bbolt.Tx) *view { return &view{file: f, tx: tx} }

// transact runs do in a write transaction. do reports whether there is anything to commit.
func (f *file) transact(ctx context.Context, wait time.Duration, do func(tx *bbolt.Tx) (bool, error)) error {
	if ctx.Err() != nil {
		return store.Unavailable(context.Cause(ctx))
	}

	select { // bbolt's own write lock has no timeout.
	case <-f.writeToken:
	case <-ctx.Done():
		return store.Unavailable(context.Cause(ctx))
	case <-time.After(cmp.Or(wait, time.Second)):
		return store.Conflict(errors.New("bbolt: timed out waiting for the write lock"))
	}
	defer func() { f.writeToken <- struct{}{} }()
	tx, err := f.db.Begin(true)
	if err != nil {
		return store.Unavailable(err)
	}
	defer func() { _ = tx.Rollback() }() // Has no effect after Commit.

	if changed, err := do(tx); err != nil || !changed {
		return err
	}
	if err := tx.Commit(); err != nil {
		return store.Unconfirmed(err) // The meta page may have reached the disk.
	}
	return nil
}

// Update implements [store.DB]: it runs op in a new write transaction.
func (f *file) Update(ctx context.Context, op store.Op) error {
	return f.transact(ctx, op.Wait, func(tx *bbolt.Tx) (bool, error) {
		v := f.within(tx)
		err := v.Update(ctx, op)
		return v.changed, err
	})
}

// Read implements [store.DB]: it fetches rows by primary key in one read-only transaction.
func (f *file) Read(ctx context.Context, keys ...store.Key) (rows []store.Row, err error) {
	err = f.snapshot(func(v *view) error { rows, err = v.Read(ctx, keys...); return err })
	return rows, err
}

// List implements [store.DB]: it scans a range of rows in one read-only transaction.
func (f *file) List(ctx context.Context, l store.List) (rows []store.Row, err error) {
	err = f.snapshot(func(v *view) error { rows, err = v.List(ctx, l); return err })
	return rows, err
}

// snapshot runs do in a read-only transaction.
func (f *file) snapshot(do func(v *view) error) error {
	tx, err := f.db.Begin(false)
	if err != nil {
		return store.Unavailable(err)
	}
	defer func() { _ = tx.Rollback() }()
	return do(f.within(tx))
}
