package store_test

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

var updateTables = flag.Bool("update", false, "rewrite testdata/tables.txt")

const tablesChanged = `The library's tables differ from %s:
%s
Nothing backfills existing rows, and the previous version keeps writing during a deploy. Either
  - only add tables, columns and indexes, and test that a row with the zero value in each new column
    is safe: it permits no action, is still found by recovery, and still expires; or
  - raise the constant format in store/identity.go, which rejects every existing database.
Then run: go test ./store -run TestTables_MatchCommittedFormat -update`

// describe returns one line for the key and for each column and index of a table.
func describe(t *store.Schema) []string {
	kinds := map[store.Kind]string{store.Integer: "integer", store.String: "string", store.Blob: "bytes"}

	var lines, key []string
	for i, c := range t.Columns {
		lines = append(lines, fmt.Sprintf("%s column %d %s %s", t.Name, i, c.Name, kinds[c.Kind]))
		if i < t.Key {
			key = append(key, c.Name)
		}
	}
	lines = append(lines, fmt.Sprintf("%s key %v", t.Name, key))
	for _, index := range t.Indexes {
		lines = append(lines, fmt.Sprintf("%s index %s %v", t.Name, index.Name, index.By))
	}
	return lines
}

// missing returns the lines that are not in other, each after the given mark.
func missing(mark string, lines, other []string) (out []string) {
	for _, line := range lines {
		if !slices.Contains(other, line) {
			out = append(out, mark+line+"\n")
		}
	}
	return out
}

func TestTables_MatchCommittedFormat(t *testing.T) {
	t.Parallel()
	const path = "testdata/tables.txt"

	got := []string{"format " + store.Format}
	for _, table := range append(retryproof.Tables(), store.Identities) {
		got = append(got, describe(table)...)
	}
	if *updateTables {
		if err := os.WriteFile(path, []byte(strings.Join(got, "\n")+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	committed, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want := strings.Split(strings.TrimSpace(string(committed)), "\n")
	if diff := slices.Concat(missing("- ", want, got), missing("+ ", got, want)); len(diff) > 0 {
		t.Errorf(tablesChanged, path, strings.Join(diff, ""))
	}
}
