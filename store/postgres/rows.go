package postgres

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

var types = map[store.Kind]string{store.Integer: "bigint", store.String: "text", store.Blob: "bytea"}

// statements of a table.
type statements struct {
	// many take an array for each column, one takes a value for each: a row alone costs the server
	// half as much so.
	many, one forms
}

type forms struct {
	look, lock, insert, update, remove, add string
	// check is update that fails, with a division by zero, unless all rows are there with the
	// versions of one more column; the last argument is their number.
	check string
}

func (d *database) statements(t *store.Schema) *statements {
	if s, ok := d.tables.Load(t); ok {
		return s.(*statements)
	}
	s := &statements{}
	s.many = newForms(d.Name(t), t, func(columns []store.Column) string { return "unnest(" + arguments(columns, "[]") + ")" })
	s.one = newForms(d.Name(t), t, func(columns []store.Column) string { return "(VALUES (" + arguments(columns, "") + "))" })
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

// changing are the columns that an update is given: the key, and those that can change.
func changing(t *store.Schema) []store.Column {
	return slices.Concat(t.Columns[:t.Key], t.Columns[t.Fixed:])
}

// newForms are the statements over rows that come from source.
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
	f.look = fmt.Sprintf("SELECT t.%s FROM %s JOIN %s t ON %s", strings.Join(names, ", t."), from(keys), name, where)
	f.lock = f.look + " ORDER BY t." + strings.Join(keyNames, ", t.") + " FOR UPDATE OF t"
	f.insert = fmt.Sprintf("INSERT INTO %s AS t (%s) SELECT * FROM %s", name, strings.Join(names, ", "), from(t.Columns))
	f.add = f.insert + fmt.Sprintf(" ON CONFLICT (%s) DO UPDATE SET %s", strings.Join(keyNames, ", "), strings.Join(sum, ", "))
	f.update = fmt.Sprintf("UPDATE %s t SET %s FROM %s WHERE %s", name, strings.Join(set, ", "), from(changing(t)), where)
	f.remove = fmt.Sprintf("DELETE FROM %s t USING %s WHERE %s", name, from(keys), where)
	checked := append(changing(t), store.Column{Name: "was", Kind: store.Integer})
	f.check = fmt.Sprintf("WITH w AS (UPDATE %s t SET %s FROM %s WHERE %s AND t.%s = u.was RETURNING 1) SELECT 1 / (count(*) = $%d)::int FROM w",
		name, strings.Join(set, ", "), from(checked), where, names[len(names)-1], len(checked)+1)
	return f
}

// queue adds the writes, which are sorted: one statement a table and kind.
func (d *database) queue(b *pgx.Batch, writes []store.Write, guessed bool) {
	for i, end := 0, 0; i < len(writes); i = end { //nolint:wastedassign // it declares end
		t := writes[i].Key.Table
		var removed, inserted, updated, added []store.Row
		for end = i; end < len(writes) && writes[end].Key.Table == t; end++ {
			switch w := writes[end]; {
			case w.Row == nil:
				removed = append(removed, w.Key.Values())
			case w.Add:
				added = append(added, w.Row)
			case w.Insert:
				inserted = append(inserted, w.Row)
			default:
				row := slices.Concat(w.Row[:t.Key], w.Row[t.Fixed:])
				if guessed {
					row = append(row, store.N(w.OldVersion()))
				}
				updated = append(updated, row)
			}
		}
		s := d.statements(t)
		s.queue(b, removed, t.Columns[:t.Key], func(f forms) string { return f.remove })
		s.queue(b, inserted, t.Columns, func(f forms) string { return f.insert })
		s.queue(b, added, t.Columns, func(f forms) string { return f.add })
		if guessed {
			s.queue(b, updated, append(changing(t), store.Column{Kind: store.Integer}), func(f forms) string { return f.check }, len(updated))
		} else {
			s.queue(b, updated, changing(t), func(f forms) string { return f.update })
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

// arrays turns rows into an array for each column.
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

// sender is a connection or somebody's transaction.
type sender interface {
	SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

// read sends b, and behind what it has a SELECT for each table of the keys, and then the statements of last.
func (d *database) read(ctx context.Context, to sender, b *pgx.Batch, keys []store.Key, lock bool, last ...string) ([]store.Row, error) {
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
			return f.look
		})
		b.QueuedQueries[b.Len()-1].Query(func(got pgx.Rows) error {
			for got.Next() {
				row := decode(t, got)
				if i, found := slices.BinarySearchFunc(keys, t.Of(row), store.CompareKeys); found {
					out[i] = row
				}
			}
			return got.Err()
		})
	}
	for _, statement := range last {
		b.Queue(statement)
	}
	return out, notDone(to.SendBatch(ctx, b).Close())
}

func (d *database) list(ctx context.Context, q sender, l store.List) ([]store.Row, error) {
	statement, values := d.Dialect.List(l)
	got, err := q.Query(ctx, statement, sqltable.Args(values)...)
	if err != nil {
		return nil, notDone(err)
	}
	var out []store.Row
	for got.Next() {
		out = append(out, decode(l.Table, got))
	}
	return out, notDone(got.Err())
}

// decode reads the current row; what was not prepared comes as text.
func decode(t *store.Schema, got pgx.Rows) store.Row {
	row, fields := make(store.Row, len(t.Columns)), got.FieldDescriptions()
	for i, raw := range got.RawValues() {
		isBinary := fields[i].Format == pgx.BinaryFormatCode
		switch kind := t.Columns[i].Kind; {
		case raw == nil:
		case kind == store.Integer && isBinary:
			row[i] = store.N(int64(binary.BigEndian.Uint64(raw)))
		case kind == store.Integer:
			n, _ := strconv.ParseInt(string(raw), 10, 64)
			row[i] = store.N(n)
		case kind == store.Blob && !isBinary:
			raw, _ = hex.DecodeString(string(raw[2:])) // after \x
			row[i] = store.Value{Kind: kind, Text: string(raw)}
		default:
			row[i] = store.Value{Kind: kind, Text: string(raw)}
		}
	}
	return row
}
