package sim

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/store"
)

// RowFilter changes the rows that code reads and writes, which lets a [Mutant] disable a safeguard
// without touching production code. All fields are optional, and filters can be stacked.
//
// The op argument is the call's name, as in [StoreCall]. Like store.Op.Decide, the functions can run
// several times per update. They must copy a row before modifying it.
type RowFilter struct {
	// Begin is called at the start of the database update op, before it reads any rows.
	Begin func(op store.Op)
	// Key returns the key under which a row is actually stored, given the key that the caller used.
	Key func(op string, key store.Key) store.Key
	// Read returns the row that the caller sees in place of the stored one. nil means that the row
	// is absent.
	Read func(op string, key store.Key, row store.Row) store.Row
	// Write returns the writes to commit in place of those that the update made.
	Write func(op string, writes []store.Write) []store.Write
	// List returns the rows that the caller sees in place of those that a List call found.
	List func(l store.List, rows []store.Row) []store.Row
}

// Wrap returns db with the filter applied.
func (f RowFilter) Wrap(db store.DB) store.DB { return &filteredDB{db, f} }

type filteredDB struct {
	store.DB
	filter RowFilter
}

// Update runs op in a nested transaction whose reads and writes pass through the filter.
func (d *filteredDB) Update(ctx context.Context, op store.Op) error {
	var start int64
	outer := op

	// Each rerun fetches the rows that earlier runs needed. Otherwise every stacked filter would miss
	// them again, and the number of reruns would grow exponentially with the number of filters.
	needed := slices.Clone(op.Reads)

	outer.Decide = func(tx *store.Tx) error {
		if d.filter.Begin != nil {
			d.filter.Begin(op)
		}

		// Stamps (the transaction's sequence numbers) can be part of a row's key. Every rerun of
		// Decide must get the same ones, or each would need new rows and cause another rerun.
		start = cmp.Or(start, tx.Stamp())
		var instance store.Instance
		instance.SetID(d.ID())
		instance.Start(time.UnixMicro(start))

		nested := op
		nested.Reads = slices.Clone(needed)
		return store.Run(background, &instance, nested, func(context.Context) (store.Session, error) {
			return filteredSession{d, tx, op.Name, &needed}, nil
		})
	}
	return d.DB.Update(ctx, outer)
}

// Read reads each row under the key that the filter maps it to, and returns the rows as the filter
// shows them.
func (d *filteredDB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	op := readName(keys)
	stored := make([]store.Key, len(keys))
	for i, key := range keys {
		stored[i] = d.storedKey(op, key)
	}

	rows, err := d.DB.Read(ctx, stored...)
	for i := range rows {
		rows[i] = d.visibleRow(op, keys[i], rows[i])
	}
	return rows, err
}

func (d *filteredDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := d.DB.List(ctx, l)
	if err == nil && d.filter.List != nil {
		rows = d.filter.List(l, rows)
	}
	return rows, err
}

func (d *filteredDB) storedKey(op string, key store.Key) store.Key {
	if d.filter.Key == nil {
		return key
	}
	return d.filter.Key(op, key)
}

func (d *filteredDB) visibleRow(op string, key store.Key, row store.Row) store.Row {
	if d.filter.Read != nil {
		row = d.filter.Read(op, key, row)
	}
	return withKey(row, key)
}

// filteredSession presents a running transaction as a store.Session whose reads and writes pass
// through a [RowFilter].
type filteredSession struct {
	db *filteredDB
	tx *store.Tx
	op string

	needed *[]store.Key // the keys of the rows that the update has read so far
}

func (s filteredSession) row(key store.Key) store.Row {
	if !slices.Contains(*s.needed, key) {
		*s.needed = append(*s.needed, key)
	}
	return s.db.visibleRow(s.op, key, s.tx.Row(s.db.storedKey(s.op, key)))
}

func (s filteredSession) Read(_ context.Context, keys []store.Key) ([]store.Row, error) {
	rows := make([]store.Row, len(keys))
	for i, key := range keys {
		rows[i] = s.row(key)
	}
	return rows, nil
}

// Write passes writes through the filter and applies them to the enclosing transaction. Like a
// driver, it returns store.ErrRaced if an insert finds that its row exists.
func (s filteredSession) Write(_ context.Context, writes []store.Write) error {
	for _, write := range writes {
		if write.Insert && s.row(write.Key) != nil {
			return store.ErrRaced
		}
	}

	if s.db.filter.Write != nil {
		writes = s.db.filter.Write(s.op, writes)
	}
	for _, write := range writes {
		key := s.db.storedKey(s.op, write.Key)
		s.tx.SetRow(key, withKey(write.Row, key))
	}
	return nil
}

func (filteredSession) Abort(context.Context) {}

// withKey returns row with its primary key replaced.
func withKey(row store.Row, key store.Key) store.Row {
	if row == nil || key.Table.Of(row) == key {
		return row
	}
	return slices.Concat(store.Row(key.Values()), row[key.Table.Key:])
}

// withColumn returns a copy of row with one column replaced.
func withColumn(table *store.Schema, row store.Row, name string, value store.Value) store.Row {
	row = slices.Clone(row)
	row[columnIndex(table, name)] = value
	return row
}

// eachWrite returns a [RowFilter.Write] function that calls f, which may modify its argument, for
// each write to table.
func eachWrite(table *store.Schema, f func(op string, w *store.Write)) func(string, []store.Write) []store.Write {
	return func(op string, writes []store.Write) []store.Write {
		for i := range writes {
			if writes[i].Key.Table == table {
				f(op, &writes[i])
			}
		}
		return writes
	}
}

// updateExcept runs op on db without the writes that skip selects, and returns those writes.
func updateExcept(ctx context.Context, db store.DB, op store.Op, skip func(store.Write) bool) (skipped []store.Write, err error) {
	err = RowFilter{
		Begin: func(store.Op) { skipped = nil },
		Write: func(_ string, writes []store.Write) (kept []store.Write) {
			for _, w := range writes {
				if skip(w) {
					skipped = append(skipped, w)
				} else {
					kept = append(kept, w)
				}
			}
			return kept
		},
	}.Wrap(db).Update(ctx, op)
	return skipped, err
}
