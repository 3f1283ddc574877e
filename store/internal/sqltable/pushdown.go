package sqltable

import (
	"fmt"
	"slices"

	"github.com/retryproof/retryproof/store"
)

// limitBlobs applies List.MaxBlob to a select list. length does not read the value itself.
func limitBlobs(l store.List, columns []string) []string {
	if l.MaxBlob <= 0 {
		return columns
	}

	columns = slices.Clone(columns)
	for i, c := range l.Table.Columns {
		if c.Kind == store.Blob && i >= l.Table.Key {
			columns[i] = fmt.Sprintf("CASE WHEN length(%s) <= %d THEN %s END", c.Name, l.MaxBlob, columns[i])
		}
	}
	return columns
}

var summarySchema = &store.Schema{
	Name:    "summary",
	Columns: []store.Column{{Name: "count", Kind: store.Integer}, {Name: "min", Kind: store.Integer}},
}

// ListResult returns the result of a statement from [Dialect.List]. scan decodes its rows.
func ListResult(l store.List, scan func(*store.Schema) ([]store.Row, error)) ([]store.Row, error) {
	if l.Summary == nil {
		return scan(l.Table)
	}

	rows, err := scan(summarySchema)
	if err == nil {
		l.Summary.Rows, l.Summary.Min = rows[0][0].Int, rows[0][1]
	}
	return nil, err
}

func sequenceColumn(t *store.Schema) int {
	return slices.IndexFunc(t.Columns, func(c store.Column) bool { return c.Name == t.Sequence })
}

// Numbers reports whether w is an insert whose sequence column the database assigns.
func (d Dialect) Numbers(w store.Write) bool {
	t := w.Key.Table
	return w.Insert && d.Sequence != "" && t.Sequence != "" && w.Row[sequenceColumn(t)].Int > 0
}

// WithoutSequence removes the sequence column, if t has one, from a list with one item per column.
func WithoutSequence[S ~[]E, E any](t *store.Schema, list S) S {
	if t.Sequence == "" {
		return list
	}
	i := sequenceColumn(t)
	return slices.Concat(list[:i], list[i+1:])
}
