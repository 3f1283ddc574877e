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
	read, lock, lockOrSkip, insert, update, remove, add *statement

	// number is an INSERT that omits the table's auto-numbered column (Schema.Sequence), so that the
	// database assigns its value.
	number *statement

	// check is an UPDATE for optimistic locking: it takes each row's expected version.
	// Unless every row has its expected version, it fails with a deliberate division by
	// zero, which stops the COMMIT pipelined after it.
	check *statement

	generation int64 // of the tables for which the statements were made
	readers    readers
}

func columnList(columns []store.Column, separator string) string {
	return strings.Join(sqltable.Names(columns), separator)
}

// statements returns the SQL that reads and writes t, which is generated on first use.
func (d *database) statements(t *store.Schema) *statements {
	generation := d.Generation.Load()
	if s, ok := d.tables.Load(t); ok && s.(*statements).generation == generation {
		return s.(*statements)
	}

	name, keys, mutable := d.Name(t), t.Columns[:t.Key], t.Columns[t.Fixed:]
	var same, set, sum []string
	for _, c := range sqltable.Names(keys) {
		same = append(same, "t."+c+" = u."+c)
	}
	for _, c := range sqltable.Names(mutable) {
		set = append(set, c+" = u."+c)
		sum = append(sum, fmt.Sprintf("%s = t.%[1]s + excluded.%[1]s", c))
	}

	match := strings.Join(same, " AND ")
	read, join := "SELECT t."+columnList(t.Columns, ", t.")+" FROM "+name+" t JOIN ", " ON "+match
	insert := fmt.Sprintf("INSERT INTO %s AS t (%s) SELECT * FROM ", name, columnList(t.Columns, ", "))
	update := fmt.Sprintf("UPDATE %s t SET %s FROM ", name, strings.Join(set, ", "))
	given := sqltable.WithoutSequence(t, t.Columns)
	checked := slices.Concat(keys, mutable, []store.Column{{Name: "old_version", Kind: store.Integer}})

	precondition := d.precondition(t, generation)
	newStatement := func(head string, columns []store.Column, tail string) *statement {
		return &statement{head: head, tail: tail, precondition: precondition, columns: columns, texts: map[shape]string{}}
	}

	s := &statements{
		generation: generation,
		read:       newStatement(read, keys, join),
		lock:       newStatement(read, keys, join+" ORDER BY t."+columnList(keys, ", t.")+" FOR UPDATE OF t"),
		lockOrSkip: newStatement(read, keys, join+" FOR UPDATE OF t SKIP LOCKED"),
		insert:     newStatement(insert, t.Columns, ""),
		number:     newStatement("INSERT INTO "+name+" ("+columnList(given, ", ")+") SELECT * FROM ", given, ""),
		add:        newStatement(insert, t.Columns, " ON CONFLICT ("+columnList(keys, ", ")+") DO UPDATE SET "+strings.Join(sum, ", ")),
		update:     newStatement(update, slices.Concat(keys, mutable), " WHERE "+match),
		remove:     newStatement("DELETE FROM "+name+" t USING ", keys, " WHERE "+match),
		check: newStatement("WITH w AS ("+update, checked, fmt.Sprintf(` WHERE %s AND t.%s = u.old_version RETURNING 1)
		SELECT 1 / (count(*) = %s)::int FROM w`, match, t.Columns[len(t.Columns)-1].Name, rowCount)),
	}
	d.tables.Store(t, s)
	return s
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
		s.remove.queue(b, removed)
		s.insert.queue(b, inserted)
		s.number.queue(b, numbered)
		s.add.queue(b, added)
		if speculative {
			s.check.queue(b, updated)
		} else {
			s.update.queue(b, updated)
		}
	}
}

// send executes a batch that does not commit any writes, so its errors never have an unknown
// outcome.
func (d *database) send(ctx context.Context, to querier, b *pgx.Batch) error {
	return d.Error(to.SendBatch(ctx, b).Close())
}

// queueRead adds one SELECT per table of the sorted keys to b. The returned rows are filled in when
// b is sent.
func (d *database) queueRead(b *pgx.Batch, keys []store.Key, lock bool) []store.Row {
	return d.queueSelect(b, keys, func(t *statements) *statement {
		if lock {
			return t.lock
		}
		return t.read
	})
}

// queueSelect is like queueRead, with the statement that choose returns for each table.
func (d *database) queueSelect(b *pgx.Batch, keys []store.Key, choose func(*statements) *statement) []store.Row {
	out := make([]store.Row, len(keys))
	for i, end := 0, 0; i < len(keys); i = end { //nolint:wastedassign // it declares end
		t := keys[i].Table
		var list []store.Row
		for end = i; end < len(keys) && keys[end].Table == t; end++ {
			list = append(list, keys[end].Values())
		}
		choose(d.statements(t)).queue(b, list)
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

// list sends b, followed by the range query l with suffix appended, and returns that query's rows.
func (d *database) list(ctx context.Context, to querier, b *pgx.Batch, l store.List) (rows []store.Row, err error) {
	statement, values := d.ListQuery(l, sqltable.Names(l.Table.Columns))
	b.Queue(statement, sqltable.Args(values)...).Query(func(got pgx.Rows) error {
		rows, err = sqltable.ListResult(l, func(t *store.Schema) ([]store.Row, error) {
			return pgx.CollectRows(got, func(row pgx.CollectableRow) (store.Row, error) { return decodeRow(t, row) })
		})
		return err
	})
	err = d.send(ctx, to, b)
	return rows, err
}

// preferBitmapScan is a query that enables bitmap scans and disables index scans until the end of
// the batch, overriding [sessionParams]. An aggregate visits every matching row, and an index scan
// would fetch a large table's pages once per row, in random order.
const preferBitmapScan = `SELECT set_config('enable_bitmapscan', 'on', true),
	set_config('enable_indexscan', 'off', true)`
