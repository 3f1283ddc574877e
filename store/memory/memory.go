// Package memory is a database that keeps everything in one process's memory: for tests, examples
// and the simulator. What it holds is gone with the process.
//
// It satisfies [store.DB], as store/storetest judges: each operation is atomic; the same calls give
// the same results in the same order. It starts no goroutine and reads no clock.
package memory

import (
	"context"
	"slices"
	"sync"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
)

// Store keeps rows. Use [New]. Safe for concurrent use.
type Store struct {
	store.Instance
	mu   sync.Mutex
	rows map[store.Key]store.Row
	// lists are the tables' keys and indexes, in order.
	lists map[listed]*index[store.Row]
}

// listed names an index of a table; "" is its key.
type listed struct {
	table *store.Schema
	index string
}

// New returns an empty database.
func New() *Store { return NewFrom(entropy.System()) }

// NewFrom returns an empty database whose id comes from r.
func NewFrom(r entropy.Source) *Store {
	d := &Store{rows: map[store.Key]store.Row{}, lists: map[listed]*index[store.Row]{}}
	d.SetID(core.NewInstallationID(entropy.Token(r)))
	return d
}

// Update is store.DB's.
func (d *Store) Update(ctx context.Context, op store.Op) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return store.Run(ctx, &d.Instance, op, func(ctx context.Context) (store.Session, error) { return session{d}, ended(ctx) })
}

// Read is store.DB's.
func (d *Store) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if err := ended(ctx); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return session{d}.Read(ctx, keys)
}

// List is store.DB's.
func (d *Store) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := ended(ctx); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	order := l.Table.Order(l.Index)
	var out []store.Row
	for row := range d.list(l.Table, l.Index).from(func(row store.Row) bool { return !before(row, l, order) }) {
		if len(out) >= l.Limit || store.ComparePart(row, l.Prefix, order) != 0 {
			break
		}
		out = append(out, row)
	}
	return out, nil
}

// before reports whether the row is passed over: it comes before the prefix, or not behind the
// position.
func before(row store.Row, l store.List, order []int) bool {
	if l.After != nil {
		return store.ComparePart(row, l.After, order) <= 0
	}
	return store.ComparePart(row, l.Prefix, order) < 0
}

// list gives an index of a table, in which the rows that are there already are.
func (d *Store) list(t *store.Schema, name string) *index[store.Row] {
	x := d.lists[listed{t, name}]
	if x == nil {
		x = &index[store.Row]{compare: store.By(t.Order(name))}
		d.lists[listed{t, name}] = x
	}
	return x
}

// write replaces a row, absent as nil, and keeps the indexes right.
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

// Session gives the rows to a driver that is made of this one, for store.Run. It locks nothing: one
// goroutine at a time may use the store then.
func (d *Store) Session() store.Session { return session{d} }

// session is an Update; the caller holds the lock.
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

func ended(ctx context.Context) error {
	if cause := context.Cause(ctx); cause != nil {
		return retryproof.Reject(retryproof.CodeUnavailable, "the caller's context has ended", cause)
	}
	return nil
}

// Within gives the store inside a transaction of Transact.
func (d *Store) Within(tx store.DB) store.DB { return tx }

// Transact runs fn in a transaction: what it asks of tx happens at once when fn returns nil, and
// never when it returns an error or panics. Nothing is locked while fn runs, so that the name does
// nothing. When somebody else has changed what fn had read, nothing is written and the error is
// NotDone with CodeConflict: run it again.
func (d *Store) Transact(ctx context.Context, _ store.TxOptions, fn func(ctx context.Context, tx store.DB) error) error {
	run := func(tx *store.Optimistic) error { return fn(store.ContextWithTx[store.DB](ctx, d, tx), tx) }
	return store.Transact(d, &d.Instance, run, func(read map[store.Key]store.Row, writes []store.Write) error {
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
