package store

import "slices"

// This file gives untyped access to a row transaction, for code that wraps a [DB] and works with
// every table: change capture, replication and fault injection.

// Access describes a row that a transaction has read or written.
type Access struct {
	Key Key
	// Old is the row as it was read. It is nil if the row was absent or was not read.
	Old Row
	// New is the row after the transaction, or nil if it is absent. For a counter row changed with
	// [Table.Add], it holds the increments instead.
	New Row
	// Read reports whether the transaction depends on Old, and Written whether it changes the row.
	Read, Written bool
}

// AppendAccesses appends the rows that the transaction has read or written so far, in key order.
func (tx *Tx) AppendAccesses(accesses []Access) []Access {
	slices.SortFunc(tx.cells, compareCells)

	for _, c := range tx.cells {
		access := Access{Key: c.key, New: c.current, Written: c.dirty}
		if blindDelete := c.stored != nil && len(c.stored) == 0; c.known && !blindDelete {
			access.Old, access.Read = c.stored, true
		}
		if c.add != nil {
			access.New = c.add
		}
		if access.Read || access.Written {
			accesses = append(accesses, access)
		}
	}
	return accesses
}

// Row returns the row with the given key, or nil if it does not exist. It is the untyped form of
// [Table.Get]. The caller must not modify the result.
func (tx *Tx) Row(key Key) Row { return tx.get(key) }

// SetRow inserts or replaces the row with the given key, or deletes it if row is nil. In a table of
// counters it adds row's values instead. It is the untyped form of [Table.Put] and [Table.Add].
func (tx *Tx) SetRow(key Key, row Row) {
	if key.Table.Sums && row != nil {
		tx.add(key, row)
		return
	}
	tx.put(key, slices.Clone(row))
}
