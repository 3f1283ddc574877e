package mysql

import (
	"strings"
	"testing"
)

func TestClassify_FindsImplicitCommits(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]effect{
		"":                                     keepsTransaction,
		"(select `;commit`, 'it\\'s; commit')": keepsTransaction,
		"SELECT 1 # ;commit":                   keepsTransaction,
		"create temporary table t (a int)":     keepsTransaction,
		"ROLLBACK WORK TO a":                   keepsTransaction,
		"CALL p()":                             mayEndTransaction,
		"SET @a = 1":                           mayEndTransaction,
		"SET @@session.autocommit = 1":         endsTransaction,
		"-- name: Clear\n/* x */ truncate t":   endsTransaction,
		"/*!40000 ALTER TABLE t */":            endsTransaction,
		"SELECT 1--1; START TRANSACTION":       endsTransaction,
	} {
		if got := classify(text, ""); got != want {
			t.Errorf("classify(%q) = %d, want %d", text, got, want)
		}
	}
}

func FuzzClassify(f *testing.F) {
	f.Add(`'; COMMIT; /*! -- \`)
	f.Fuzz(func(t *testing.T, text string) {
		classify(text, "") // Must not panic or hang.

		const mode = "NO_BACKSLASH_ESCAPES"
		query := "SELECT '" + strings.ReplaceAll(text, "'", "''") + "'"
		if classify(query, mode) != keepsTransaction || classify(query+"; COMMIT", mode) != endsTransaction {
			t.Errorf("string literal changed the classification of %q", query)
		}
	})
}
