package apptx

import (
	"fmt"
	"testing"
)

// oldPQError has the methods of lib/pq's error before version 1.10.6.
type oldPQError map[byte]string

func (oldPQError) Error() string           { return "pq: duplicate key" }
func (e oldPQError) Get(field byte) string { return e[field] }

func TestSQLState_ReadsErrorsOfOldLibPQ(t *testing.T) {
	t.Parallel()
	if got := SQLState(fmt.Errorf("insert: %w", oldPQError{'C': "23505"})); got != "23505" {
		t.Errorf("got %q, want 23505", got)
	}
}
