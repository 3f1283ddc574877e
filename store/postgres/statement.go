package postgres

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// A statement is SQL that takes a list of rows.
//
// Most writes need few columns of a wide table, and each argument costs CPU time on both sides. So a
// statement has a separate text for each set of columns.
type statement struct {
	columns      []store.Column
	precondition string
	build        func(source) string

	mu           sync.Mutex
	texts        map[shape]string
	uniformTexts int // how many of them have uniform columns
}

// A source is the rows of a statement.
type source struct {
	from    string // a FROM item named u
	count   string // an expression for the number of rows
	columns []store.Column
	many    bool // there are several rows
	exact   bool // every row needs all of the columns
}

// A columnSet has a byte for each column of a statement, which is 1 if the column is included.
type columnSet []byte

// A shape is what determines the text of a statement.
type shape struct {
	many    bool   // the arguments are arrays; scalars are cheaper for a single row
	columns string // a columnSet, or empty for all columns
	uniform string // if many is set, a columnSet of those that are scalars nevertheless, or empty
}

func (s shape) has(column int) bool { return s.columns == "" || s.columns[column] == 1 }

// count returns how many columns the shape has, of a statement with the given total.
func (s shape) count(total int) int { return total - strings.Count(s.columns, "\x00") }

func (s shape) isArray(column int) bool { return s.many && (s.uniform == "" || s.uniform[column] == 0) }

// maxShapes limits the texts of one statement, since every connection prepares each that it uses. Texts
// with uniform columns have a separate limit of the same size.
const maxShapes = 32

// queue adds the statement for rows to b, unless there are none. It sends at least the needed
// columns, or all if that is nil. extra has the arguments for any columns beyond those of the rows.
func (s *statement) queue(b *pgx.Batch, rows []store.Row, needed columnSet, extra ...any) {
	if len(rows) == 0 {
		return
	}
	// Several rows are passed as one array per column, and a single row as scalars.
	form := shape{many: len(rows) > 1, columns: string(needed)}
	if form.many && needed != nil {
		form.uniform = string(uniform(rows, needed))
	}
	text, form := s.prepare(form)

	args := make([]any, 0, form.count(len(s.columns)))
	for i, column := range s.columns[:len(s.columns)-len(extra)] {
		switch {
		case !form.has(i):
		case form.isArray(i):
			args = append(args, argument(column.Kind, rows, i))
		default:
			args = append(args, sqltable.Arg(rows[0][i]))
		}
	}
	b.Queue(text, append(args, extra...)...)
}

// filled returns the set of columns that are not NULL in at least one of the rows, so that an
// INSERT can omit the others. The set has a 1 for each such column.
func filled(rows []store.Row) columnSet {
	if len(rows) == 0 {
		return nil
	}

	set := make(columnSet, len(rows[0]))
	set[0] = 1 // the first column determines the number of rows
	for _, row := range rows {
		for i := range row {
			if row[i].Kind != store.Null {
				set[i] = 1
			}
		}
	}
	return set
}

// uniform returns the set of needed columns that have the same value in all rows, such as the lease of a
// batch of jobs. It leaves out the first column, which determines the number of rows.
func uniform(rows []store.Row, needed columnSet) columnSet {
	set := make(columnSet, len(needed))
	for i := 1; i < len(rows[0]); i++ {
		differs := func(row store.Row) bool { return row[i] != rows[0][i] }
		if needed[i] == 1 && !slices.ContainsFunc(rows, differs) {
			set[i] = 1
		}
	}
	return set
}

// prepare returns the cached SQL text for form, which says which columns are sent, and whether as
// arrays. Once maxShapes texts are cached, a new form gets the text with all columns instead. So
// prepare also returns the form that the text expects.
func (s *statement) prepare(form shape) (string, shape) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if text, ok := s.texts[form]; ok {
		return text, form
	}
	if form.uniform != "" && s.uniformTexts < maxShapes {
		s.uniformTexts++
	} else {
		form.uniform = ""
		if s.texts[form] == "" && len(s.texts)-s.uniformTexts >= maxShapes {
			form.columns = ""
		}
	}
	if s.texts[form] == "" {
		s.texts[form] = s.build(s.source(form))
	}
	return s.texts[form], form
}

// source builds the FROM item, named u, that turns the statement's arguments into rows. It has one
// parameter for each column in form: a scalar for a single row, or an array to unnest for many. Its
// WHERE clause is the precondition that makes the statement fail during a restore.
func (s *statement) source(form shape) source {
	u := source{count: "1", many: form.many, exact: !form.many && form.columns != ""}
	if form.many {
		u.count = "cardinality($1::" + types[s.columns[0].Kind] + "[])"
	}

	var values []string
	for i, column := range s.columns {
		if form.has(i) {
			parameter := "$%d::%s"
			if form.isArray(i) {
				parameter = "unnest($%d::%s[])"
			}
			u.columns = append(u.columns, column)
			values = append(values, fmt.Sprintf(parameter, len(values)+1, types[column.Kind]))
		}
	}
	u.from = fmt.Sprintf("(SELECT %s WHERE %s) u (%s)",
		strings.Join(values, ", "), s.precondition, columnList(u.columns, ", "))
	return u
}

// argument returns one column of rows as an array or, for a single row, as a scalar.
func argument(kind store.Kind, rows []store.Row, column int) any {
	if len(rows) == 1 {
		return sqltable.Arg(rows[0][column])
	}

	switch kind {
	case store.String:
		array := make([]string, len(rows))
		for i, row := range rows {
			array[i] = row[column].Text
		}
		return array

	case store.Integer:
		array := make([]*int64, len(rows))
		for i, row := range rows {
			if row[column].Kind != store.Null {
				array[i] = &row[column].Int
			}
		}
		return array
	}

	array := make([][]byte, len(rows))
	for i, row := range rows {
		if row[column].Kind != store.Null {
			array[i] = []byte(row[column].Text)
		}
	}
	return array
}
