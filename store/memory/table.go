package memory

import (
	"github.com/retryproof/retryproof/internal/rowsort"
	"github.com/retryproof/retryproof/store"
)

// table holds the rows of one table. A secondary index is built when it is first queried.
type table struct {
	schema  *store.Schema
	indexes []*rowIndex // the primary key index first, then the secondary indexes built so far
}

// rowIndex holds a table's rows in the order of one index.
type rowIndex struct {
	index[store.Row]
	name  string
	order []int
}

// index returns the named index. An empty name means the primary key.
func (t *table) index(name string) *rowIndex {
	for _, x := range t.indexes {
		if x.name == name {
			return x
		}
	}

	x := &rowIndex{name: name, order: t.schema.Order(name)}
	x.compare = rowsort.By(x.order)
	// Fill a new secondary index with every row of the primary one.
	if name != "" {
		for row := range t.index("").from(func(store.Row) bool { return true }) {
			x.replace(nil, row)
		}
	}
	t.indexes = append(t.indexes, x)
	return x
}

// slot returns the location of the row with the given primary key, or nil.
func (t *table) slot(key *store.Key) *store.Row {
	primary := t.index("")
	if block, at, found := primary.find(key.At[:]); found {
		return &primary.blocks[block][at]
	}
	return nil
}

// get returns the row with the given primary key, or nil.
func (t *table) get(key *store.Key) store.Row {
	if slot := t.slot(key); slot != nil {
		return *slot
	}
	return nil
}

// put inserts or replaces a row, or deletes it if row is nil.
func (t *table) put(key *store.Key, row store.Row) {
	var old store.Row
	slot := t.slot(key)
	if slot != nil {
		old = *slot
	}

	indexes := t.indexes
	if old != nil && row != nil {
		// An update keeps its place in the primary index, which is the first. Only the others change.
		*slot = row
		indexes = indexes[1:]
	}
	for _, x := range indexes {
		x.replace(old, row)
	}
}

// replace removes old from the index and adds row. It skips either one if it is nil or its first
// indexed column is NULL.
func (x *rowIndex) replace(old, row store.Row) {
	if old != nil && old[x.order[0]].Kind != store.Null {
		x.remove(old)
	}
	if row != nil && row[x.order[0]].Kind != store.Null {
		x.add(row)
	}
}
