package postgres

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

var types = map[store.Kind]string{store.Integer: "bigint", store.String: "text", store.Blob: "bytea"}

// statements holds the SQL for one table.
type statements struct {
	// many and one are two variants of the same statements. Those in many take one array per column.
	// Those in one take scalars, which is cheaper for a single row.
	many, one forms

	readers readers
}

type forms struct {
	read, lock, insert, update, remove, add string

	// number is an INSERT that omits the table's auto-numbered column (Schema.Sequence), so that the
	// database assigns its value.
	number string

	// check is an UPDATE for optimistic locking: it takes each row's expected version and the number
	// of rows. Unless every row has its expected version, it fails with a deliberate division by
	// zero, which stops the COMMIT pipelined after it.
	check string
}

func (d *database) statements(t *store.Schema) *statements {
	if s, ok := d.tables.Load(t); ok {
		return s.(*statements)
	}
	s := &statements{}
	s.many = newForms(d.Name(t), t, func(columns []store.Column) string {
		return "unnest(" + arguments(columns, "[]") + ")"
	})
	s.one = newForms(d.Name(t), t, func(columns []store.Column) string {
		return "(VALUES (" + arguments(columns, "") + "))"
	})
	d.tables.Store(t, s)
	return s
}

func arguments(columns []store.Column, array string) string {
	out := make([]string, len(columns))
	for i, c := range columns {
		out[i] = fmt.Sprintf("$%d::%s%s", i+1, types[c.Kind], array)
	}
	return strings.Join(out, ", ")
}

// updateColumns returns the columns whose values are the arguments of t's UPDATE statement: the
// primary key columns and the mutable columns.
func updateColumns(t *store.Schema) []store.Column {
	return slices.Concat(t.Columns[:t.Key], t.Columns[t.Fixed:])
}

// newForms builds the SQL statements that read and write the table t. source returns the FROM item
// that turns a statement's arguments into rows with the given columns.
func newForms(name string, t *store.Schema, source func([]store.Column) string) (f forms) {
	var same, set, sum []string
	for _, c := range sqltable.Names(t.Columns[:t.Key]) {
		same = append(same, "t."+c+" = u."+c)
	}
	for _, c := range sqltable.Names(t.Columns[t.Fixed:]) {
		set = append(set, c+" = u."+c)
		sum = append(sum, fmt.Sprintf("%s = t.%[1]s + excluded.%[1]s", c))
	}
	from := func(columns []store.Column) string {
		return source(columns) + " u (" + strings.Join(sqltable.Names(columns), ", ") + ")"
	}
	names, keys, where := sqltable.Names(t.Columns), t.Columns[:t.Key], strings.Join(same, " AND ")
	keyNames := sqltable.Names(keys)

	f.read = fmt.Sprintf("SELECT t.%s FROM %s JOIN %s t ON %s",
		strings.Join(names, ", t."), from(keys), name, where)
	f.lock = f.read + " ORDER BY t." + strings.Join(keyNames, ", t.") + " FOR UPDATE OF t"
	f.insert = fmt.Sprintf("INSERT INTO %s AS t (%s) SELECT * FROM %s",
		name, strings.Join(names, ", "), from(t.Columns))
	given := sqltable.WithoutSequence(t, t.Columns)
	f.number = fmt.Sprintf("INSERT INTO %s (%s) SELECT * FROM %s",
		name, strings.Join(sqltable.Names(given), ", "), from(given))
	f.add = f.insert + fmt.Sprintf(" ON CONFLICT (%s) DO UPDATE SET %s",
		strings.Join(keyNames, ", "), strings.Join(sum, ", "))
	f.update = fmt.Sprintf("UPDATE %s t SET %s FROM %s WHERE %s",
		name, strings.Join(set, ", "), from(updateColumns(t)), where)
	f.remove = fmt.Sprintf("DELETE FROM %s t USING %s WHERE %s", name, from(keys), where)

	checked := append(updateColumns(t), store.Column{Name: "old_version", Kind: store.Integer})
	f.check = fmt.Sprintf(`WITH w AS (UPDATE %s t SET %s FROM %s WHERE %s AND t.%s = u.old_version RETURNING 1)
		SELECT 1 / (count(*) = $%d)::int FROM w`,
		name, strings.Join(set, ", "), from(checked), where, names[len(names)-1], len(checked)+1)
	return f
}

// queue adds the SQL for writes, which must be sorted by key, to b: one statement per table and
// kind of write. If speculative is set, an UPDATE fails if a row's version has changed.
func (d *database) queue(b *pgx.Batch, writes []store.Write, speculative bool) {
	for i, end := 0, 0; i < len(writes); i = end { //nolint:wastedassign // it declares end
		t := writes[i].Key.Table
		var removed, inserted, numbered, updated, added []store.Row
		for end = i; end < len(writes) && writes[end].Key.Table == t; end++ {
			switch w := writes[end]; {
			case w.Row == nil:
				removed = append(removed, w.Key.Values())
			case w.Add:
				added = append(added, w.Row)
			case d.Numbers(w):
				numbered = append(numbered, sqltable.WithoutSequence(t, w.Row))
			case w.Insert:
				inserted = append(inserted, w.Row)
			default:
				row := slices.Concat(w.Row[:t.Key], w.Row[t.Fixed:])
				if speculative {
					row = append(row, store.N(w.OldVersion()))
				}
				updated = append(updated, row)
			}
		}
		s := d.statements(t)
		s.queue(b, removed, t.Columns[:t.Key], func(f forms) string { return f.remove })
		s.queue(b, inserted, t.Columns, func(f forms) string { return f.insert })
		s.queue(b, numbered, sqltable.WithoutSequence(t, t.Columns), func(f forms) string { return f.number })
		s.queue(b, added, t.Columns, func(f forms) string { return f.add })
		switch {
		case len(updated) == 0:
		case speculative:
			columns := append(updateColumns(t), store.Column{Kind: store.Integer})
			s.queue(b, updated, columns, func(f forms) string { return f.check }, len(updated))
		default:
			s.queue(b, updated, updateColumns(t), func(f forms) string { return f.update })
		}
	}
}

func (s *statements) queue(b *pgx.Batch, list []store.Row, columns []store.Column, form func(forms) string, more ...any) {
	switch len(list) {
	case 0:
	case 1:
		b.Queue(form(s.one), append(sqltable.Args(list[0]), more...)...)
	default:
		b.Queue(form(s.many), append(arrays(columns, list), more...)...)
	}
}

// arrays transposes rows into one array per column.
func arrays(columns []store.Column, list []store.Row) []any {
	out := make([]any, len(columns))
	for c := range out {
		switch columns[c].Kind {
		case store.String:
			column := make([]string, len(list))
			for i, row := range list {
				column[i] = row[c].Text
			}
			out[c] = column
		case store.Integer:
			column := make([]*int64, len(list))
			for i, row := range list {
				if row[c].Kind != store.Null {
					column[i] = &row[c].Int
				}
			}
			out[c] = column
		default:
			column := make([][]byte, len(list))
			for i, row := range list {
				if row[c].Kind != store.Null {
					column[i] = []byte(row[c].Text)
				}
			}
			out[c] = column
		}
	}
	return out
}

// sender sends queries and batches. It is a pgx connection or transaction.
type sender interface {
	SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

// send executes a batch that does not commit any writes, so its errors never have an unknown
// outcome.
func send(ctx context.Context, to sender, b *pgx.Batch) error {
	return notDone(to.SendBatch(ctx, b).Close())
}

// queueRead adds one SELECT per table of the sorted keys to b. The returned rows are filled in when
// b is sent.
func (d *database) queueRead(b *pgx.Batch, keys []store.Key, lock bool) []store.Row {
	out := make([]store.Row, len(keys))
	for i, end := 0, 0; i < len(keys); i = end { //nolint:wastedassign // it declares end
		t := keys[i].Table
		var list []store.Row
		for end = i; end < len(keys) && keys[end].Table == t; end++ {
			list = append(list, keys[end].Values())
		}
		d.statements(t).queue(b, list, t.Columns[:t.Key], func(f forms) string {
			if lock {
				return f.lock
			}
			return f.read
		})
		b.QueuedQueries[b.Len()-1].Query(func(got pgx.Rows) error {
			for got.Next() {
				row, err := decodeRow(t, got)
				if err != nil {
					return err
				}
				if i, found := slices.BinarySearchFunc(keys, t.Of(row), store.CompareKeys); found {
					out[i] = row
				}
			}
			return got.Err()
		})
	}
	return out
}

func (d *database) list(ctx context.Context, q sender, l store.List) ([]store.Row, error) {
	statement, values := d.Dialect.List(l, sqltable.Names(l.Table.Columns))
	got, err := q.Query(ctx, statement, sqltable.Args(values)...)
	if err != nil {
		return nil, notDone(err)
	}

	rows, err := sqltable.ListResult(l, func(t *store.Schema) ([]store.Row, error) {
		return pgx.CollectRows(got, func(row pgx.CollectableRow) (store.Row, error) { return decodeRow(t, row) })
	})
	return rows, notDone(err)
}

// preferBitmapScan is a query that enables bitmap scans and disables index scans until the end of
// the batch, overriding [sessionParams]. An aggregate visits every matching row, and an index scan
// would fetch a large table's pages once per row, in random order.
const preferBitmapScan = `SELECT set_config('enable_bitmapscan', 'on', true),
	set_config('enable_indexscan', 'off', true)`

// summarize fills in l.Summary with the number of rows that l matches and their smallest value in
// l.Summary.Column. conn must be one of the store's private connections.
func (d *database) summarize(ctx context.Context, conn sender, l store.List) error {
	statement, values := d.Dialect.List(l, nil)

	b := &pgx.Batch{}
	b.Queue(preferBitmapScan)
	b.Queue(statement, sqltable.Args(values)...).Query(func(got pgx.Rows) error {
		_, err := sqltable.ListResult(l, func(t *store.Schema) ([]store.Row, error) {
			return pgx.CollectRows(got, func(row pgx.CollectableRow) (store.Row, error) { return decodeRow(t, row) })
		})
		return err
	})
	return send(ctx, conn, b)
}
