package migration

import (
	"io/fs"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// history summarizes the existing migrations in a directory: the highest migration number, and the
// tables, columns and indexes that generated migrations have created.
type history struct {
	version uint64 // highest migration number in the directory
	digits  int    // digits in the highest migration number, including leading zeros
	found   sqltable.Found
}

// marker returns the prefix of the SQL comment with which a generated migration records a table or
// an index that it creates. kind is "table" or "index".
func marker(target, kind string) string { return "-- retryproof:" + kind + " " + target + " " }

// readHistory scans the migration files in dir, whose names begin with a number and an underscore.
// It returns the highest number, and what the generated files have created for target, such as
// "postgres/retryproof". A nil dir has no migrations.
func readHistory(dir fs.FS, target string) (history, error) {
	h := history{digits: 5, found: sqltable.Found{Columns: map[string][]string{}}}
	if dir == nil {
		return h, nil
	}

	entries, err := fs.ReadDir(dir, ".")
	if err != nil {
		return h, err
	}
	for _, entry := range entries {
		number, _, _ := strings.Cut(entry.Name(), "_")
		version, err := strconv.ParseUint(number, 10, 63)
		if err != nil || entry.IsDir() {
			continue
		}
		if version > h.version {
			h.version, h.digits = version, len(number)
		}
		if !strings.HasSuffix(entry.Name(), ".sql") {
			continue
		}

		text, err := fs.ReadFile(dir, entry.Name())
		if err != nil {
			return h, err
		}
		h.record(string(text), target)
	}
	return h, nil
}

// record adds to h the tables, columns and indexes that the comments of one migration file list for
// target. A table's comment has its name followed by its columns; see [marker].
func (h *history) record(text, target string) {
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if rest, ok := strings.CutPrefix(line, marker(target, "table")); ok {
			name, columns, _ := strings.Cut(rest, " ")
			h.found.Columns[name] = append(h.found.Columns[name], strings.Fields(columns)...)
		}
		if name, ok := strings.CutPrefix(line, marker(target, "index")); ok {
			h.found.Indexes = append(h.found.Indexes, name)
		}
	}
}
