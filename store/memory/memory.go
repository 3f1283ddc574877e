// Package memory is an in-memory store for tests, examples and simulation. Data is lost when the
// process exits.
//
// The store passes the storetest conformance suite and is deterministic: it starts no goroutines
// and does not read the clock.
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
	mu   sync.Mutex
	rows map[store.Key]store.Row
	// lists holds the sorted rows of every primary key and secondary index.
	lists map[indexID]*index[store.Row]
}

// indexID identifies an index. An empty name means the primary key.
type indexID struct {
	table *store.Schema
	index string
}

// New returns an empty database.
func New() *Store { return NewFrom(entropy.System()) }

// NewFrom returns an empty database whose installation ID is generated from r.
func NewFrom(r rand.Source) *Store {
	d := &Store{rows: map[store.Key]store.Row{}, lists: map[indexID]*index[store.Row]{}}
	d.SetID(core.NewInstallationID(entropy.Token(r)))
	return d
}

// Update implements [store.DB].
func (d *Store) Update(ctx context.Context, op store.Op) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	return store.Run(ctx, &d.Instance, op, func(ctx context.Context) (store.Session, error) {
		return session{d}, contextError(ctx)
	})
}

// Read implements [store.DB].
func (d *Store) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if err := contextError(ctx); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return session{d}.Read(ctx, keys)
}

// List implements [store.DB].
func (d *Store) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := contextError(ctx); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	order := l.Table.Order(l.Index)
	var out []store.Row
	for row := range d.list(l.Table, l.Index).from(func(row store.Row) bool { return !before(row, l, order) }) {
		if len(out) >= l.Limit || rowsort.ComparePrefix(row, l.Prefix, order) != 0 {
			break
		}
		out = append(out, row)
	}
	return out, nil
}

// before reports whether row sorts before the start of the requested range.
func before(row store.Row, l store.List, order []int) bool {
	if l.After != nil {
		return rowsort.ComparePrefix(row, l.After, order) <= 0
	}
	return rowsort.ComparePrefix(row, l.Prefix, order) < 0
}

// list returns the named index, creating it on first use.
func (d *Store) list(t *store.Schema, name string) *index[store.Row] {
	x := d.lists[indexID{t, name}]
	if x == nil {
		x = &index[store.Row]{compare: rowsort.By(t.Order(name))}
		d.lists[indexID{t, name}] = x
	}
	return x
}

// write replaces a row, or deletes it if row is nil, and updates the indexes.
func (d *Store) write(k store.Key, row store.Row) {
	old := d.rows[k]
	if row == nil {
		delete(d.rows, k)
	} else {
		d.rows[k] = row
	}
	d.reindex(k.Table, "", 0, old, row)
	for _, ix := range k.Table.Indexes {
		d.reindex(k.Table, ix.Name, k.Table.Order(ix.Name)[0], old, row)
	}
}

func (d *Store) reindex(t *store.Schema, name string, first int, old, row store.Row) {
	x := d.list(t, name)
	if old != nil && old[first].Kind != store.Null {
		x.remove(old)
	}
	if row != nil && row[first].Kind != store.Null {
		x.add(row)
	}
}

// Session returns direct access to the rows, for drivers built on this one. It bypasses the store's
// lock, so only one goroutine at a time may use the store.
func (d *Store) Session() store.Session { return session{d} }

// session implements store.Session. The caller must hold the lock.
type session struct{ d *Store }

func (s session) Read(_ context.Context, keys []store.Key) ([]store.Row, error) {
	out := make([]store.Row, len(keys))
	for i, k := range keys {
		out[i] = s.d.rows[k]
	}
	return out, nil
}

func (s session) Write(_ context.Context, writes []store.Write) (err error) {
	rows := make([]store.Row, len(writes))
	for i, w := range writes {
		if rows[i], err = w.Apply(s.d.rows[w.Key]); err != nil {
			return err
		}
	}
	for i, w := range writes {
		s.d.write(w.Key, rows[i])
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

// Within implements [store.Transactor].
func (d *Store) Within(tx store.DB) store.DB { return tx }

// Transact implements [store.Transactor]. Writes are buffered and applied atomically if fn returns
// nil. No locks are held while fn runs, so TxOptions.Lock is ignored. If a row that fn read by key
// has changed by then, Transact fails with CodeConflict, at every isolation level.
func (d *Store) Transact(ctx context.Context, _ store.TxOptions, fn func(ctx context.Context, tx store.DB) error) error {
	if err := contextError(ctx); err != nil {
		return err
	}

	run := func(tx store.DB) error { return fn(store.ContextWithTx(ctx, d, tx), tx) }
	return buffered.Transact(d, &d.Instance, run, func(read map[store.Key]store.Row, writes []store.Write) error {
		if err := contextError(ctx); err != nil {
			return err
		}

		d.mu.Lock()
		defer d.mu.Unlock()
		for k, was := range read { // order: any difference is a conflict
			if !slices.Equal(d.rows[k], was) {
				return store.ErrRaced
			}
		}
		return session{d}.Write(ctx, writes)
	})
}
