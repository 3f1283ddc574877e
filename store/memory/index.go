package memory

import (
	"iter"
	"slices"
	"sort"
)

// blockSize is the maximum number of items in one block of an index. It bounds how many items an
// insertion or removal has to move.
const blockSize = 512

// index is a sorted set. To change an item's sort key, remove the item and add it again.
//
// Most items are appended at the end and removed from the front. A list of short sorted blocks
// handles that well and is simpler than a tree.
type index[T any] struct {
	compare func(a, b T) int
	blocks  [][]T
	spare   []T // storage of an emptied block, for reuse
}

// find returns the position of item, or the position at which it would be inserted.
func (x *index[T]) find(item T) (block, at int, found bool) {
	if n := len(x.blocks); n > 0 { // Fast path for appends.
		if last := x.blocks[n-1]; x.compare(last[len(last)-1], item) < 0 {
			return n, 0, false
		}
	}
	block, _ = slices.BinarySearchFunc(x.blocks, item, func(b []T, item T) int {
		return x.compare(b[len(b)-1], item)
	})
	if block == len(x.blocks) {
		return block, 0, false
	}
	at, found = slices.BinarySearchFunc(x.blocks[block], item, x.compare)
	return block, at, found
}

// add inserts item unless it is already present.
func (x *index[T]) add(item T) {
	b, at, found := x.find(item)
	if found {
		return
	}

	// b is the item's block, and at is its position there.
	if b == len(x.blocks) { // The item sorts last.
		if b == 0 || len(x.blocks[b-1]) >= blockSize {
			// Start a new block, in the storage of an emptied one if there is any.
			if cap(x.spare) == 0 {
				x.spare = make([]T, 0, 8)
			}
			x.blocks = append(x.blocks, append(x.spare, item))
			x.spare = nil
			return
		}
		x.blocks[b-1] = append(x.blocks[b-1], item)
		return
	}
	block := slices.Insert(x.blocks[b], at, item)
	if len(block) > blockSize { // Split it in two.
		half := len(block) / 2
		x.blocks = slices.Insert(x.blocks, b+1, slices.Clone(block[half:]))
		block = slices.Delete(block, half, len(block))
	}
	x.blocks[b] = block
}

// remove deletes item if it is present.
func (x *index[T]) remove(item T) {
	b, at, found := x.find(item)
	if !found {
		return
	}
	x.blocks[b] = slices.Delete(x.blocks[b], at, at+1)
	if len(x.blocks[b]) == 0 {
		x.spare = x.blocks[b]
		x.blocks = slices.Delete(x.blocks, b, b+1)
	}
}

// from yields items in order, starting at the first for which reached is true. As in sort.Search,
// reached must be monotonic. The index must not be modified during iteration.
func (x *index[T]) from(reached func(T) bool) iter.Seq[T] {
	return func(yield func(T) bool) {
		block := sort.Search(len(x.blocks), func(i int) bool { b := x.blocks[i]; return reached(b[len(b)-1]) })
		for ; block < len(x.blocks); block++ {
			at := sort.Search(len(x.blocks[block]), func(i int) bool { return reached(x.blocks[block][i]) })
			for _, item := range x.blocks[block][at:] {
				if !yield(item) {
					return
				}
			}
		}
	}
}
