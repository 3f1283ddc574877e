package postgres

import (
	"fmt"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// A statement is SQL that takes a list of rows, as the FROM item u between head and tail.
//
// Most columns of a wide table are NULL in most writes, and each argument costs CPU time on both
// sides. So a column that is NULL in all rows is a constant in the SQL.
type statement struct {
	head, tail   string
	precondition string
	columns      []store.Column

	mu    sync.Mutex
	texts map[shape]string
}

// A shape is what determines the text of a statement.
type shape struct {
	many  bool   // the arguments are arrays; scalars are cheaper for a single row
	nulls uint64 // bit i is set if column i is a constant NULL
}

func (s shape) isNull(column int) bool { return s.nulls>>column&1 == 1 }

// maxShapes limits the texts of one statement, since every connection prepares each that it uses.
const maxShapes = 32

// rowCount stands for the number of rows in a statement's tail.
const rowCount = "$rows"

// queue adds the statement for rows to b, unless there are none.
func (s *statement) queue(b *pgx.Batch, rows []store.Row) {
	if len(rows) == 0 {
		return
	}
	text, form := s.prepare(shapeOf(rows))

	var args []any
	if form.many {
		for i, column := range s.columns {
			if !form.isNull(i) {
				args = append(args, arrayOf(column.Kind, rows, i))
			}
		}
	} else {
		all := sqltable.Args(rows[0])
		args = all[:0]
		for i, arg := range all {
			if !form.isNull(i) {
				args = append(args, arg)
			}
		}
	}

	if strings.Contains(s.tail, rowCount) {
		args = append(args, len(rows))
	}
	b.Queue(text, args...)
}

func shapeOf(rows []store.Row) shape {
	form := shape{many: len(rows) > 1, nulls: ^uint64(1)} // the first column always determines the rows
	for _, row := range rows {
		for i, value := range row {
			if value.Kind != store.Null {
				form.nulls &^= 1 << i
			}
		}
	}
	return form
}

// prepare returns the text for a shape or, if there are too many, for one without constants.
func (s *statement) prepare(form shape) (string, shape) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.texts[form] == "" && len(s.texts) >= maxShapes {
		form.nulls = 0
	}
	if s.texts[form] == "" {
		s.texts[form] = s.text(form)
	}
	return s.texts[form], form
}

func (s *statement) text(form shape) string {
	values := make([]string, len(s.columns))
	args := 0
	for i, column := range s.columns {
		switch {
		case form.isNull(i):
			values[i] = "NULL::" + types[column.Kind]
			continue
		case form.many:
			values[i] = fmt.Sprintf("unnest($%d::%s[])", args+1, types[column.Kind])
		default:
			values[i] = fmt.Sprintf("$%d::%s", args+1, types[column.Kind])
		}
		args++
	}

	tail := strings.ReplaceAll(s.tail, rowCount, fmt.Sprint("$", args+1))
	rows := "SELECT " + strings.Join(values, ", ") + " WHERE " + s.precondition
	return s.head + "(" + rows + ") u (" + columnList(s.columns, ", ") + ")" + tail
}

// arrayOf returns one column of rows as an array argument.
func arrayOf(kind store.Kind, rows []store.Row, column int) any {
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
