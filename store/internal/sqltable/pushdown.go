package sqltable

import (
	"fmt"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/store"
)

// writeSelectList writes columns so that the column l.Omit, and binary values longer than l.MaxBlob,
// are returned as NULL. The SQL function length checks the size without reading the value itself.
func writeSelectList(query *strings.Builder, l store.List, columns []string) {
	for i, c := range l.Table.Columns {
		if i > 0 {
			query.WriteString(", ")
		}

		switch {
		case c.Name == l.Omit:
			query.WriteString("NULL")
		case l.MaxBlob > 0 && c.Kind == store.Blob && i >= l.Table.Key:
			fmt.Fprintf(query, "CASE WHEN length(%s) <= %d THEN %s END", c.Name, l.MaxBlob, columns[i])
		default:
			query.WriteString(columns[i])
		}
	}
}

// Changed returns the positions of the columns that w, the update of an existing row, must write.
func Changed(w store.Write) []int {
	changed := make([]int, 0, 16)
	for i := w.Key.Table.Fixed; i < len(w.Row); i++ {
		if w.Old == nil || w.Old[i] != w.Row[i] {
			changed = append(changed, i)
		}
	}
	return changed
}

var summarySchema = &store.Schema{
	Name:    "summary",
	Columns: []store.Column{{Name: "count", Kind: store.Integer}, {Name: "min", Kind: store.Integer}},
}

// ListResult decodes the result of a statement from [Dialect.List] by calling scan with the schema
// of its rows. If l.Summary is set, it stores the query's row count and the minimum of
// l.Summary.Column there and returns no rows.
func ListResult(l store.List, scan func(*store.Schema) ([]store.Row, error)) ([]store.Row, error) {
	if l.Summary == nil {
		return scan(l.Table)
	}

	rows, err := scan(summarySchema)
	if err == nil {
		// An aggregate query returns exactly one row: the count, and then the minimum.
		l.Summary.Rows, l.Summary.Min = rows[0][0].Int, rows[0][1]
	}
	return nil, err
}

func sequenceColumn(t *store.Schema) int {
	return slices.IndexFunc(t.Columns, func(c store.Column) bool { return c.Name == t.Sequence })
}

// Numbers reports whether w inserts a row whose auto-numbered column (store.Columns.Sequence) gets
// its value from the database instead of from w.
func (d Dialect) Numbers(w store.Write) bool {
	t := w.Key.Table
	return w.Insert && d.Sequence != "" && t.Sequence != "" && w.Row[sequenceColumn(t)].Int > 0
}

// WithoutSequence returns list, which has one item per column of t, without the item for the
// auto-numbered column (store.Columns.Sequence), if t has one.
func WithoutSequence[S ~[]E, E any](t *store.Schema, list S) S {
	if t.Sequence == "" {
		return list
	}
	i := sequenceColumn(t)
	return slices.Concat(list[:i], list[i+1:])
}
