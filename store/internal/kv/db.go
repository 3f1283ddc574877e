package kv

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// DB implements store.DB, except for range queries and counters. The empty string stands for an
// absent value.
type DB struct {
	store.Instance

	// Prefix is prepended to every key.
	Prefix string
	// Get returns the value of each key, from one snapshot.
	Get func(ctx context.Context, names []string) ([]string, error)
	// Swap applies the changes atomically. Unless every key has its old value, it writes nothing and
	// returns store.ErrRaced.
	Swap func(ctx context.Context, changes []Change) error
	// OnCorrupt, if set, receives the error for a value that cannot be decoded. The row then reads as
	// absent, so that the next write replaces it. By default, the read fails.
	OnCorrupt func(error)
}

// Change is the expected and the new value of one key.
type Change struct {
	Name, Old, New string
	TTL            time.Duration // 0 if the value never expires
	ReadOnly       bool          // the key is only compared, and New equals Old
}

// Update implements store.DB: it commits op's writes with one Swap, on the condition that the rows
// it read are unchanged.
func (db *DB) Update(ctx context.Context, op store.Op) error {
	return store.Run(ctx, &db.Instance, op, func(context.Context) (store.Session, error) { return db.session(), nil })
}

// Read implements store.DB with one Get.
func (db *DB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) { return db.session().Read(ctx, keys) })
}

// List always fails with CodeInvalid, because the key encoding does not preserve order.
func (*DB) List(context.Context, store.List) ([]store.Row, error) {
	return nil, store.Invalid("store: a key-value store does not support List; use a store such as PostgreSQL for tables that you list")
}

// WriteSpeculative commits writes without reading first, on the condition that each row still equals
// its Write.Old. It implements store.GroupConfig.WriteSpeculative.
func (db *DB) WriteSpeculative(ctx context.Context, writes []store.Write) error {
	s := db.session()
	// Record the old rows as if the session had read them, which makes them the conditions of the
	// write.
	for _, w := range writes {
		s.found[db.name(w.Key)] = encodeRow(w.Key.Table, w.Old)
	}
	return s.Write(ctx, writes)
}

func (db *DB) name(k store.Key) string { return db.Prefix + encodeKey(k) }

// session is one attempt at an update. It records the values that it reads and makes its write
// conditional on them being unchanged.
type session struct {
	db    *DB
	found map[string]string
}

func (db *DB) session() session { return session{db, map[string]string{}} }

// Read implements store.Session, and records each stored value as a condition for Write. If
// DB.OnCorrupt is set, a value that cannot be decoded is reported to it and reads as absent.
func (s session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = s.db.name(k)
	}
	values, err := s.db.Get(ctx, names)
	if err != nil {
		return nil, err
	}

	rows := make([]store.Row, len(keys))
	for i, k := range keys {
		s.found[names[i]] = values[i]
		if rows[i], err = decodeRow(k.Table, values[i]); err != nil {
			if s.db.OnCorrupt == nil {
				return nil, err
			}
			s.db.OnCorrupt(err)
		}
	}
	return rows, nil
}

// Write implements store.Session with one compare-and-swap. It succeeds only if every key that the
// session read (s.found), whether or not it is written, still has the same value.
func (s session) Write(ctx context.Context, writes []store.Write) error {
	var changes []Change
	for _, w := range writes {
		if w.Add {
			return store.Invalid("store: a key-value store does not support counter columns (Columns.Sums); " +
				"use a store such as PostgreSQL for tables that have them")
		}

		// A row that was not read is assumed to be absent. If it exists, the next attempt reads it.
		name := s.db.name(w.Key)
		changes = append(changes, Change{
			Name: name,
			Old:  s.found[name],
			New:  encodeRow(w.Key.Table, w.Row),
			TTL:  ttl(w, clock.System().Now()),
		})
		delete(s.found, name)
	}

	for name, value := range s.found { // order: they are conditions, and all must hold
		changes = append(changes, Change{Name: name, Old: value, New: value, ReadOnly: true})
	}
	return s.db.Swap(ctx, changes)
}

func (session) Abort(context.Context) {}
