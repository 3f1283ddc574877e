// Package rowsort compares rows in index order, for drivers that sort in memory.
package rowsort

import "github.com/retryproof/retryproof/store"

// By returns a comparison function for sorting rows. order lists the indexes of the columns to
// compare, most significant first.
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

// ComparePrefix compares row with a partial sort key: row[order[i]] with prefix[i], for each value
// in prefix. The result is negative if row sorts before prefix, zero if it matches, and positive
// otherwise.
func ComparePrefix(row store.Row, prefix []store.Value, order []int) int {
	for i, v := range prefix {
		if c := store.Compare(row[order[i]], v); c != 0 {
			return c
		}
	}
	return 0
}
