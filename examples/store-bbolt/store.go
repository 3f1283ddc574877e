// Package bboltstore keeps everything that retryproof remembers in one bbolt file
// (go.etcd.io/bbolt, pure Go). It is the example of docs/guides/store.md: start from it for a
// database of your own.
//
// Promises: those of [store.DB]; a write that returned nil is on the disk.
//
// Does not promise: a second process on the same file, which bbolt's lock keeps out; columns that
// change after the first start.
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

// Store is an open file. Safe for concurrent use.
type Store struct {
	store.DB // the file, with callers who wait at the same time in one commit
	file     *file
}

// file is the driver.
type file struct {
	store.Instance // has the ID
	db             *bbolt.DB
	turn           chan struct{} // holds one token: the right to write
}

// Open opens or creates a file with these tables.
func Open(path string, tables []*store.Schema) (*Store, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		for _, t := range slices.Concat(retryproof.Tables(), tables, []*store.Schema{store.Identities}) {
			if err := prepare(tx, t); err != nil {
				return fmt.Errorf("prepare %s: %w", t.Name, err)
			}
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	f := &file{db: db, turn: make(chan struct{}, 1)}
	f.turn <- struct{}{}
	if err := store.LoadID(context.Background(), f, &f.Instance, nil); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &Store{DB: store.GroupCommit(f, store.GroupConfig{}), file: f}, nil
}

// Close waits for those who read or write, and closes the file.
func (s *Store) Close() error { return s.file.db.Close() }

// Transact runs f in a transaction, and commits it when f returns nil. What f writes to buckets of
// its own and what it does through [Store.Within] lands together or not at all. Nobody else writes
// meanwhile, whatever the name, so f must not write past tx.
func (s *Store) Transact(ctx context.Context, _ store.TxOptions, f func(ctx context.Context, tx *bbolt.Tx) error) error {
	return s.file.transact(ctx, 0, func(tx *bbolt.Tx) (bool, error) { return true, f(store.ContextWithTx(ctx, s, tx), tx) })
}

// Within is the store inside a transaction of [Store.Transact].
func (s *Store) Within(tx *bbolt.Tx) store.DB { return s.file.within(tx) }

func (f *file) within(tx *bbolt.Tx) *view { return &view{file: f, tx: tx} }

// transact runs one writer at a time. f reports whether there is something to commit.
func (f *file) transact(ctx context.Context, wait time.Duration, do func(tx *bbolt.Tx) (bool, error)) error {
	if ctx.Err() != nil {
		return store.Unavailable(context.Cause(ctx))
	}
	select { // bbolt itself would wait for ever
	case <-f.turn:
	case <-ctx.Done():
		return store.Unavailable(context.Cause(ctx))
	case <-time.After(cmp.Or(wait, time.Second)):
		return store.Conflict(errors.New("another transaction writes"))
	}
	defer func() { f.turn <- struct{}{} }()
	tx, err := f.db.Begin(true)
	if err != nil {
		return store.Unavailable(err)
	}
	defer func() { _ = tx.Rollback() }() // after a panic too; nothing after a commit
	if changed, err := do(tx); err != nil || !changed {
		return err
	}
	if err := tx.Commit(); err != nil {
		return store.Unconfirmed(err) // the last page may have reached the disk
	}
	return nil
}

// Update implements [store.DB].
func (f *file) Update(ctx context.Context, op store.Op) error {
	return f.transact(ctx, op.Wait, func(tx *bbolt.Tx) (bool, error) {
		v := f.within(tx)
		err := v.Update(ctx, op)
		return v.changed, err
	})
}

// Read implements [store.DB].
func (f *file) Read(ctx context.Context, keys ...store.Key) (rows []store.Row, err error) {
	err = f.look(func(v *view) error { rows, err = v.Read(ctx, keys...); return err })
	return rows, err
}

// List implements [store.DB].
func (f *file) List(ctx context.Context, l store.List) (rows []store.Row, err error) {
	err = f.look(func(v *view) error { rows, err = v.List(ctx, l); return err })
	return rows, err
}

// look reads the file as it is at one moment.
func (f *file) look(do func(v *view) error) error {
	tx, err := f.db.Begin(false)
	if err != nil {
		return store.Unavailable(err)
	}
	defer func() { _ = tx.Rollback() }()
	return do(f.within(tx))
}
