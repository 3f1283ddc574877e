// Package memory is an in-memory store for tests, examples and simulation. Data is lost when the
// process exits.
//
// The store passes the storetest conformance suite and is deterministic: it starts no goroutines
// and does not read the clock.
//
// Opening the store is stable; the rest of the API is for driver authors, and may change in a minor
// release.
package memory

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/retryproof/retryproof/internal/buffered"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/rowsort"
	"github.com/retryproof/retryproof/store"
)

// Store is an in-memory database. Tables are created on first use. It is safe for concurrent use.
type Store struct {
	store.Instance
	mu     sync.Mutex
	tables map[*store.Schema]*table
}

// New returns an empty database.
func New() *Store { return NewFrom(entropy.System()) }

// NewFrom is like [New], but uses r to generate the random ID that identifies the database (its
// installation ID).
func NewFrom(r rand.Source) *Store {
	d := &Store{tables: map[*store.Schema]*table{}}
	d.SetID(core.NewInstallationID(entropy.Token(r)))
	return d
}

// Update implements [store.DB]: it runs op while holding the store's mutex.
func (d *Store) Update(ctx context.Context, op store.Op) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	return store.Run(ctx, &d.Instance, op, func(ctx context.Context) (store.Session, error) {
		return session{d}, contextError(ctx)
	})
}

// Read implements [store.DB]: it looks up all keys while holding the store's mutex.
func (d *Store) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if err := contextError(ctx); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return session{d}.Read(ctx, keys)
}

// List implements [store.DB]: it scans the requested index, which is built on first use.
func (d *Store) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := contextError(ctx); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.list(l), nil
}

func (d *Store) list(l store.List) []store.Row {
	x := d.table(l.Table).index(l.Index)
	order := x.order
	var out []store.Row
	for row := range x.from(func(row store.Row) bool { return !before(row, l, order) }) {
		if len(out) >= l.Limit || rowsort.ComparePrefix(row, l.Prefix, order) != 0 {
			break
		}
		out = append(out, row)
	}
	return out
}

// before reports whether row sorts before the start of the range that l requests. order lists the
// positions of the columns to compare.
func before(row store.Row, l store.List, order []int) bool {
	if l.After != nil {
		return rowsort.ComparePrefix(row, l.After, order) <= 0
	}
	return rowsort.ComparePrefix(row, l.Prefix, order) < 0
}

// table returns the table for a schema, creating it on first use.
func (d *Store) table(schema *store.Schema) *table {
	t := d.tables[schema]
	if t == nil {
		t = &table{schema: schema}
		d.tables[schema] = t
	}
	return t
}

func (d *Store) row(key *store.Key) store.Row { return d.table(key.Table).get(key) }

// Session returns a store.Session that reads and writes the in-memory rows directly, for drivers
// that wrap this store. It bypasses the store's lock, so only one goroutine at a time may use the
// store.
func (d *Store) Session() store.Session { return session{d} }

// session implements store.Session directly on the in-memory tables. The caller must hold Store.mu.
type session struct{ d *Store }

func (s session) Read(_ context.Context, keys []store.Key) ([]store.Row, error) {
	out := make([]store.Row, len(keys))
	for i := range keys {
		out[i] = s.d.row(&keys[i])
	}
	return out, nil
}

// ReadAndList implements store.Op.Lists.
func (s session) ReadAndList(ctx context.Context, keys []store.Key, lists []store.List) ([]store.Row, [][]store.Row, error) {
	listed := make([][]store.Row, len(lists))
	for i, l := range lists {
		listed[i] = s.d.list(l)
	}

	rows, err := s.Read(ctx, keys)
	return rows, listed, err
}

// Write implements store.Session. It computes all the new rows before it stores any, so that a
// duplicate key or an overflow changes nothing.
func (s session) Write(_ context.Context, writes []store.Write) (err error) {
	rows := make([]store.Row, len(writes))
	for i, w := range writes {
		if rows[i], err = w.Apply(s.d.row(&writes[i].Key)); err != nil {
			return err
		}
	}
	for i, w := range writes {
		s.d.table(w.Key.Table).put(&writes[i].Key, rows[i])
	}
	return nil
}

func (session) Abort(context.Context) {}

func contextError(ctx context.Context) error {
	if cause := context.Cause(ctx); cause != nil {
		return store.Unavailable(cause)
	}
	return nil
}

// Within implements [store.Transactor]: it returns tx, which is already a store.DB.
func (d *Store) Within(tx store.DB) store.DB { return tx }

// Transact implements [store.Transactor]. Writes are buffered and applied atomically if fn returns
// nil. No locks are held while fn runs, so TxOptions.Lock is ignored. If a row that fn read by key
// has changed by then, Transact fails with CodeConflict, at every isolation level.
func (d *Store) Transact(ctx context.Context, _ store.TxOptions, fn func(ctx context.Context, tx store.DB) error) error {
	if err := contextError(ctx); err != nil {
		return err
	}

	run := func(tx store.DB) error { return fn(store.ContextWithTx(ctx, d, tx), tx) }
	// The callback commits. It gets the rows that fn read, and the writes that fn buffered.
	return buffered.Transact(d, &d.Instance, run, func(read map[store.Key]store.Row, writes []store.Write) error {
		if err := contextError(ctx); err != nil {
			return err
		}

		d.mu.Lock()
		defer d.mu.Unlock()
		for k, was := range read { // order: any difference is a conflict
			if !slices.Equal(d.row(&k), was) {
				return store.ErrRaced
			}
		}
		return session{d}.Write(ctx, writes)
	})
}
