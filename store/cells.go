package store

import "sync"

// maxLinearCells is the size up to which scanning a transaction's rows is faster than hashing keys.
const maxLinearCells = 24

// buffers is the working memory of a transaction. [Run] reuses it between updates.
type buffers struct {
	cells   []*cell       // the spare capacity holds reusable cells
	byKey   map[Key]*cell // nil until there are more than maxLinearCells
	changed []*cell
	undo    []undoEntry
}

var bufferPool = sync.Pool{New: func() any { return new(buffers) }}

// lookup returns the cell for k, or nil.
func (b *buffers) lookup(k *Key) *cell {
	if b.byKey != nil {
		return b.byKey[*k]
	}
	for _, c := range b.cells {
		if c.key.Table == k.Table && c.key.At == k.At {
			return c
		}
	}
	return nil
}

// newCell adds a cell for k, which must not have one.
func (b *buffers) newCell(k *Key, s state) *cell {
	var c *cell
	if n := len(b.cells); n < cap(b.cells) {
		c = b.cells[:n+1][n]
	}
	if c == nil {
		c = new(cell)
	}
	c.key, c.state = *k, s
	b.cells = append(b.cells, c)

	if b.byKey == nil && len(b.cells) > maxLinearCells {
		b.byKey = make(map[Key]*cell, 2*len(b.cells))
	}
	if b.byKey != nil {
		for _, unindexed := range b.cells[len(b.byKey):] {
			b.byKey[unindexed.key] = unindexed
		}
	}
	return c
}

// recycle moves the transaction's buffers into spare and returns that to the pool. A Tx that is
// wrongly used afterwards is empty, so it cannot affect another transaction.
func (tx *Tx) recycle(spare *buffers) {
	if tx.retained || tx.byKey != nil {
		return
	}

	*spare = buffers{cells: tx.cells[:0], changed: tx.changed[:0], undo: tx.undo[:0]}
	*tx = Tx{instance: tx.instance}
	bufferPool.Put(spare)
}
