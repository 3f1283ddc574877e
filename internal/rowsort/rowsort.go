// Package rowsort compares rows in index order, for drivers that sort in memory.
package rowsort

import "github.com/retryproof/retryproof/store"

// By returns a function that compares rows by the given column positions.
func By(order []int) func(a, b store.Row) int {
	return func(a, b store.Row) int {
		for _, i := range order {
			if c := store.Compare(a[i], b[i]); c != 0 {
				return c
			}
		}
		return 0
	}
}

// ComparePrefix compares the leading columns of row, at the positions listed in order, with the
// values in prefix. It returns a negative number, zero or a positive number.
func ComparePrefix(row store.Row, prefix []store.Value, order []int) int {
	for i, v := range prefix {
		if c := store.Compare(row[order[i]], v); c != 0 {
			return c
		}
	}
	return 0
}
