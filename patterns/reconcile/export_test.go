package reconcile

import "time"

// Compare returns the differences between two complete lists of entries.
func Compare(local, remote []Entry, late time.Duration) []Difference {
	return compare(local, remote, late, func(*Entry) bool { return true })
}
