// Package sqltable writes the SQL that PostgreSQL and SQLite have in common: tables as they are
// declared, what a database lacks of them, and lists.
package sqltable

import (
	"fmt"
	"slices"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Dialect is what differs.
type Dialect struct {
	// Types are those of the columns, by kind.
	Types map[store.Kind]string
	// Mark begins a placeholder, before its number: "$" or "?".
	Mark string
	// Prefix is put before the names of tables, such as "retryproof.".
	Prefix string
	// Options end CREATE TABLE, Changing that of a table whose rows change, and Lock a SELECT that
	// locks its rows.
	Options, Changing, Lock string
}

// Name is the table's full name.
func (d Dialect) Name(t *store.Schema) string { return d.Prefix + t.Name }

// indexName is unique in a schema. A name with a schema before it would not be taken there.
func (d Dialect) indexName(t *store.Schema, ix store.Index) string {
	return strings.ReplaceAll(d.Prefix, ".", "_") + t.Name + "_" + ix.Name
}

// Names are the names of columns.
func Names(columns []store.Column) []string {
	out := make([]string, len(columns))
	for i, c := range columns {
		out[i] = c.Name
	}
	return out
}

// Order are the names of the columns that an index sorts by.
func Order(t *store.Schema, index string) []string {
	var out []string
	for _, i := range t.Order(index) {
		out = append(out, t.Columns[i].Name)
	}
	return out
}

func (d Dialect) column(t *store.Schema, i int) string {
	c := t.Columns[i]
	switch def := c.Name + " " + d.Types[c.Kind]; {
	case i < t.Key || t.Sums:
		return def + " NOT NULL"
	case c.Kind == store.String: // a program that does not know the column yet leaves it empty
		return def + " NOT NULL DEFAULT ''"
	default:
		return def
	}
}

// Step is one thing that a database needs for a table.
type Step struct {
	// What is it, in words: "table payments", "column payments.note", "index payments_due".
	Object string
	// Applied says that the database has it.
	Applied bool
	// SQL makes it.
	SQL string
}

// Found is what a database has: the columns of each table by its declared name, and indexes.
type Found struct {
	Columns map[string][]string
	Indexes []string
}

// Steps are all that the tables need. A table only ever grows: a program that does not know a
// column writes the others, so that programs of two versions can share a database.
func (d Dialect) Steps(tables []*store.Schema, has Found) []Step {
	var out []Step
	for _, t := range tables {
		columns := has.Columns[t.Name]
		defs := make([]string, len(t.Columns))
		for i := range t.Columns {
			defs[i] = d.column(t, i)
		}
		options := d.Options
		if t.Fixed < len(t.Columns) {
			options += d.Changing
		}
		out = append(out, Step{"table " + t.Name, columns != nil, fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (%s, PRIMARY KEY (%s))%s",
			d.Name(t), strings.Join(defs, ", "), strings.Join(Names(t.Columns[:t.Key]), ", "), options)})
		for i, c := range t.Columns {
			if columns != nil && !slices.Contains(columns, c.Name) {
				out = append(out, Step{"column " + t.Name + "." + c.Name, false, fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s", d.Name(t), defs[i])})
			}
		}
		for _, ix := range t.Indexes {
			name, order := d.indexName(t, ix), Order(t, ix.Name)
			out = append(out, Step{"index " + name, slices.Contains(has.Indexes, name), fmt.Sprintf("CREATE INDEX IF NOT EXISTS %s ON %s (%s) WHERE %s IS NOT NULL",
				name, d.Name(t), strings.Join(order, ", "), order[0])})
		}
	}
	return out
}

// Script is the statements that make what the database lacks.
func Script(steps []Step) (script string) {
	for _, s := range steps {
		if !s.Applied {
			script += s.SQL + ";\n"
		}
	}
	return script
}

// Drop is the statements that remove tables.
func (d Dialect) Drop(tables []*store.Schema) (script string) {
	for _, t := range tables {
		script += "DROP TABLE IF EXISTS " + d.Name(t) + ";\n"
	}
	return script
}

// Missing is the error of a database that lacks something; nil when it has all.
func Missing(steps []Step, hint string) error {
	for _, s := range steps {
		if !s.Applied {
			return &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodePermanent, Message: "the database lacks the " + s.Object, Hint: hint}
		}
	}
	return nil
}

// List is the SELECT of a list, with its arguments.
func (d Dialect) List(l store.List) (sql string, args []store.Value) {
	order, where := Order(l.Table, l.Index), []string(nil)
	if l.Index != "" {
		where = append(where, order[0]+" IS NOT NULL")
	}
	for i, v := range l.Prefix {
		args = append(args, v)
		where = append(where, fmt.Sprintf("%s = %s%d", order[i], d.Mark, len(args)))
	}
	if n := len(l.Prefix); len(l.After) > n { // the others are equal
		marks := make([]string, 0, len(l.After))
		for _, v := range l.After[n:] {
			args = append(args, v)
			marks = append(marks, fmt.Sprintf("%s%d", d.Mark, len(args)))
		}
		where = append(where, fmt.Sprintf("(%s) > (%s)", strings.Join(order[n:len(l.After)], ", "), strings.Join(marks, ", ")))
	}
	if where == nil {
		where = []string{"true"}
	}
	args = append(args, store.N(l.Limit))
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s ORDER BY %s LIMIT %s%d", strings.Join(Names(l.Table.Columns), ", "), d.Name(l.Table),
		strings.Join(where, " AND "), strings.Join(order, ", "), d.Mark, len(args)), args
}
