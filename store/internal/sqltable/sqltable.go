// Package sqltable generates and runs the SQL that the SQL drivers and package migration share.
package sqltable

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Dialect describes the column types and SQL syntax that differ between databases.
type Dialect struct {
	// Types maps each kind of store value to its SQL column type.
	Types map[store.Kind]string

	// NumberedParams writes a statement's parameters as $1, $2 and so on, instead of ?.
	NumberedParams bool

	// Prefix is prepended to table names, for example `"retryproof".` or `retryproof_`.
	Prefix string

	// Options is SQL appended to every CREATE TABLE statement. MutableOptions is appended after it for
	// tables whose rows are updated often.
	Options, MutableOptions string

	// Sequence is the SQL clause that makes the database auto-number a store.Columns.Sequence column
	// when an INSERT omits it. If it is empty, the database stores the values that the caller
	// supplies.
	Sequence string

	// HexBlobs selects binary columns as hex text, so that decoding does not depend on PostgreSQL's
	// bytea_output setting.
	HexBlobs bool

	// PrefersPrimaryKey is set if the planner may scan the primary key for "a = ? ORDER BY a, id", as
	// PostgreSQL's does when most rows share one value. With a range, only the index has that order.
	// The range uses its argument twice, so it needs NumberedParams.
	PrefersPrimaryKey bool

	// Uninterruptible ignores cancellation inside transactions. SQLite needs this because
	// interrupting a statement can roll back the whole transaction.
	Uninterruptible bool
}

// WithLibraryTables returns all of the library's own tables plus those in extra, without
// duplicates.
func WithLibraryTables(extra []*store.Schema) []*store.Schema {
	var tables []*store.Schema
	for _, t := range slices.Concat(retryproof.Tables(), extra, []*store.Schema{store.Identities}) {
		if !slices.Contains(tables, t) {
			tables = append(tables, t)
		}
	}
	return tables
}

// Name returns the qualified name of t.
func (d Dialect) Name(t *store.Schema) string { return d.Prefix + t.Name }

// param returns the placeholder for a statement's nth argument, counting from 1. Unless the dialect
// has NumberedParams, a statement must use each argument once and in order.
//
// SQLite also accepts ?1, but it treats that as a name and searches a list for it. The time to bind
// a row then grows with the square of its number of columns.
func (d Dialect) param(n int) string {
	if d.NumberedParams {
		return "$" + strconv.Itoa(n)
	}
	return "?"
}

// IndexName returns the SQL name for an index of t. It includes the prefix and table name to be
// unique, but no quotes or dot, because CREATE INDEX rejects qualified names.
func (d Dialect) IndexName(t *store.Schema, index string) string {
	return strings.NewReplacer(`"`, "", ".", "_").Replace(d.Prefix) + t.Name + "_" + index
}

// Shorten returns an identifier as PostgreSQL stores it, which is cut off after 63 bytes.
func Shorten(name string) string { return name[:min(len(name), 63)] }

// Names returns the names of the columns.
func Names(columns []store.Column) []string {
	out := make([]string, len(columns))
	for i, c := range columns {
		out[i] = c.Name
	}
	return out
}

// Order returns the names of the columns that an index sorts by.
func Order(t *store.Schema, index string) []string {
	var out []string
	for _, i := range t.Order(index) {
		out = append(out, t.Columns[i].Name)
	}
	return out
}

// column returns the definition of column i of t for CREATE TABLE or ADD COLUMN.
func (d Dialect) column(t *store.Schema, i int) string {
	c := t.Columns[i]
	switch def := c.Name + " " + d.Types[c.Kind]; {
	case c.Name == t.Sequence:
		return def + " NOT NULL" + d.Sequence
	case i < t.Key || t.Sums:
		return def + " NOT NULL"
	case c.Kind == store.String: // Older application versions omit the column when inserting.
		return def + " NOT NULL DEFAULT ''"
	default:
		return def
	}
}

// Found describes the schema that already exists: the column names of each table, keyed by table
// name without its prefix, and the names of all indexes.
type Found struct {
	Columns map[string][]string
	Indexes []string
}

// Steps returns the migration steps for tables, and marks as applied those that the existing
// schema, found, already has. Steps only add tables, columns and indexes, so two application
// versions can share a database during a rollout.
func (d Dialect) Steps(tables []*store.Schema, found Found) []store.MigrationStep {
	var out []store.MigrationStep
	for _, t := range tables {
		columns := found.Columns[t.Name]
		defs := make([]string, len(t.Columns))
		for i := range t.Columns {
			defs[i] = d.column(t, i)
		}
		options := d.Options
		if t.Fixed < len(t.Columns) && !t.RarelyChanges {
			options += d.MutableOptions
		}
		out = append(out, store.MigrationStep{
			Object:  "table " + t.Name,
			Applied: columns != nil,
			Undo:    "DROP TABLE IF EXISTS " + d.Name(t),
			SQL: fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (\n  %s,\n  PRIMARY KEY (%s)\n)%s",
				d.Name(t), strings.Join(defs, ",\n  "), strings.Join(Names(t.Columns[:t.Key]), ", "), options),
		})

		for i, c := range t.Columns {
			if columns != nil && !slices.Contains(columns, c.Name) {
				out = append(out, store.MigrationStep{
					Object: "column " + t.Name + "." + c.Name,
					SQL:    fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s", d.Name(t), defs[i]),
					Undo:   fmt.Sprintf("ALTER TABLE %s DROP COLUMN %s", d.Name(t), c.Name),
				})
			}
		}

		for _, ix := range t.Indexes {
			name, order := d.IndexName(t, ix.Name), Order(t, ix.Name)
			// DROP INDEX needs the schema, such as `"retryproof".`. It is empty if the prefix has no dot.
			schema := d.Prefix[:strings.Index(d.Prefix, ".")+1]
			out = append(out, store.MigrationStep{
				Object:  "index " + name,
				Applied: slices.Contains(found.Indexes, name) || slices.Contains(found.Indexes, Shorten(name)),
				Undo:    "DROP INDEX IF EXISTS " + schema + name,
				SQL: fmt.Sprintf("CREATE INDEX IF NOT EXISTS %s ON %s (%s) WHERE %s IS NOT NULL",
					name, d.Name(t), strings.Join(order, ", "), order[0]),
			})
		}
	}
	return out
}

// Script returns the SQL of the steps that have not been applied.
func Script(steps []store.MigrationStep) (script string) {
	for _, s := range steps {
		if !s.Applied {
			script += s.SQL + ";\n"
		}
	}
	return script
}

// Drop returns the SQL that drops the tables.
func (d Dialect) Drop(tables []*store.Schema) (script string) {
	for _, t := range tables {
		script += "DROP TABLE IF EXISTS " + d.Name(t) + ";\n"
	}
	return script
}

// Missing returns an error that names the table, column or index of the first unapplied migration
// step and carries hint as advice. It returns nil if all steps have been applied.
func Missing(steps []store.MigrationStep, hint string) error {
	for _, s := range steps {
		if !s.Applied {
			return Misconfigured("store: "+s.Object+" does not exist", hint, nil)
		}
	}
	return nil
}

// MigrateHint returns the hint for an error about a missing table, column or index in the store at url,
// which other flags may follow. The hint suggests the command "retryproof migrate" only for the library's
// tables, because the command does not know those that an application adds in Config.Tables.
func MigrateHint(url string) string {
	return `set Config.Migrate or, unless it is from Config.Tables, run "retryproof migrate --store ` + url + ` up"`
}

// Migrator is a store that can list and apply its migration steps.
type Migrator interface {
	Tables(context.Context) ([]store.MigrationStep, error)
	Migrate(context.Context) error
}

// CheckTables implements a driver's Config.Migrate and Config.SkipSchemaCheck. Without either, it
// fails if a step is missing, with a hint to migrate the store at url.
func CheckTables(ctx context.Context, s Migrator, migrate, skip bool, url string) error {
	switch {
	case migrate:
		return s.Migrate(ctx)
	case skip:
		return nil
	}

	steps, err := s.Tables(ctx)
	return cmp.Or(err, Missing(steps, MigrateHint(url+featuresFlag(steps))+FeaturesHint(steps)))
}

// ListQuery returns the SELECT statement and its arguments for the range query l, with columns as the
// select list. If l.Summary is set, it selects the row count and a column's minimum instead.
func (d *DB) ListQuery(l store.List, columns []string) (sql string, args []store.Value) {
	order, where := Order(l.Table, l.Index), []string(nil)
	// Secondary indexes are partial: they omit the rows whose first column is NULL.
	if l.Index != "" {
		where = append(where, order[0]+" IS NOT NULL")
	}
	for i, v := range l.Prefix {
		condition := "%s = %s"
		endsPrefix := l.Index != "" && i == len(l.Prefix)-1
		// If only the primary key remains to sort by, the planner may scan that instead of the
		// index. Writing the equality as a range prevents it.
		if d.PrefersPrimaryKey && endsPrefix && slices.Equal(order[i+1:], Order(l.Table, "")) {
			condition = "%s BETWEEN %s AND %[2]s"
		}
		args = append(args, v)
		where = append(where, fmt.Sprintf(condition, order[i], d.param(len(args))))
	}

	if n := len(l.Prefix); len(l.After) > n { // The first n columns are fixed by the prefix.
		marks := make([]string, 0, len(l.After))
		for _, v := range l.After[n:] {
			args = append(args, v)
			marks = append(marks, d.param(len(args)))
		}
		cursor := strings.Join(order[n:len(l.After)], ", ")
		where = append(where, fmt.Sprintf("(%s) > (%s)", cursor, strings.Join(marks, ", ")))
	}
	if d.Precondition != nil {
		where = append(where, d.Precondition(l.Table, d.Generation.Load()))
	}
	if where == nil {
		where = []string{"true"}
	}

	if l.Summary != nil {
		return fmt.Sprintf("SELECT count(*), min(%s) FROM %s WHERE %s",
			l.Summary.Column, d.Name(l.Table), strings.Join(where, " AND ")), args
	}

	// Queues scan wide tables many times a second, so the text is built in one buffer.
	const bytesPerColumn = 40
	var query strings.Builder
	query.Grow(bytesPerColumn * len(columns))

	args = append(args, store.N(l.Limit))
	query.WriteString("SELECT ")
	writeSelectList(&query, l, columns)
	fmt.Fprintf(&query, " FROM %s WHERE %s ORDER BY %s LIMIT %s",
		d.Name(l.Table), strings.Join(where, " AND "), strings.Join(order, ", "), d.param(len(args)))
	return query.String(), args
}
