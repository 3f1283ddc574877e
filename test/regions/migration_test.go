//go:build linux

package regions

import "testing"

// A migration tool runs on each server, and records the same version on both.
func TestRegions_MigrationKeepsReplicationRunning(t *testing.T) {
	t.Parallel()
	w := newCopies(t)
	for _, s := range []*site{w.r1, w.r2} {
		s.exec("CREATE TABLE schema_migrations (version bigint PRIMARY KEY)")
	}
	w.replicate()

	resume := w.lag()
	for _, s := range []*site{w.r1, w.r2} {
		s.exec("INSERT INTO schema_migrations VALUES (2)")
	}
	resume()

	w.catchUp()
}
