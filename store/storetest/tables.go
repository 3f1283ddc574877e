package storetest

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/rowsort"
	"github.com/retryproof/retryproof/store"
)

// raw keeps the rows of any table as they are: its columns and indexes, and nothing of what they mean.
func raw(s *store.Schema) *store.Table[store.Row] {
	columns := slices.Clone(s.Columns)
	if s.Versioned() {
		columns = columns[:len(columns)-1]
	}
	return store.NewTable(s.Name, func(r *store.Row, c *store.Columns) {
		if *r == nil {
			*r = make(store.Row, len(columns))
		}
		for i, column := range columns {
			if i == s.Key {
				c.Key()
			}
			switch {
			case i == s.Key && s.Sums:
				c.Sums()
			case i == s.Fixed && !s.Sums:
				c.Changes()
			}
			keep(&(*r)[i], column, i < s.Key || s.Sums, c)
		}
	}, s.Indexes...)
}

// keep maps one column, in either direction.
func keep(v *store.Value, column store.Column, never bool, c *store.Columns) {
	switch column.Kind {
	case store.String:
		store.Text(c, column.Name, &v.Text)
		v.Kind = store.String
	case store.Integer:
		if never {
			store.Int(c, column.Name, &v.Int)
			v.Kind = store.Integer
			return
		}
		var t time.Time // which can be NULL
		if v.Kind != store.Null {
			t = time.UnixMicro(v.Int)
		}
		if c.Time(column.Name, &t); !t.IsZero() {
			*v = store.N(t.UnixMicro())
		}
	default:
		b := []byte(v.Text)
		if v.Kind == store.Null {
			b = nil
		}
		if c.Bytes(column.Name, &b); b != nil {
			*v = store.Value{Kind: store.Blob, Text: string(b)}
		}
	}
}

// filled is the n-th row of a table: the smallest, the largest, and others. Names that are in a key or an
// index have the most bytes that they may have, and none that an index could compress.
func filled(t *store.Table[store.Row], n int) store.Row {
	random := rand.New(rand.NewPCG(uint64(n), uint64(len(t.Name))))
	text := func(length int) string {
		b := make([]byte, length)
		for i := range b {
			b[i] = byte('!' + random.IntN('~'-'!'))
		}
		return string(b)
	}
	named, needed := make([]bool, len(t.Columns)), make([]bool, len(t.Columns))
	for _, index := range append([]store.Index{{}}, t.Indexes...) {
		for at, i := range t.Order(index.Name) {
			named[i], needed[i] = true, needed[i] || at > 0 || i < t.Key
		}
	}
	row := make(store.Row, len(t.Columns))
	for i, column := range t.Columns {
		switch v := &row[i]; {
		case column.Kind == store.String && n == 0:
			*v = store.S("")
		case column.Kind == store.String:
			*v = store.S(text(map[bool]int{true: retryproof.MaxIDBytes, false: 5000}[named[i]]))
		case n == 0 && !needed[i] && !t.Sums: // NULL
		case column.Kind == store.Blob:
			*v = store.Value{Kind: store.Blob, Text: text(random.IntN(9000)) + "\x00\xff"}
		default:
			*v = store.N([]int64{math.MinInt64, math.MaxInt64, random.Int64(), -random.Int64()}[n])
		}
	}
	return row
}

// case 9: what a program may keep fits into each of its tables and indexes.
func everyTable(w *world) {
	all := w.instances()
	for _, s := range append(Tables(), w.traits.Tables...) {
		t := raw(s)
		rows := make([]store.Row, 4)
		for i := range rows {
			rows[i] = filled(t, i)
		}
		w.keeps(t, rows)
		if t.Versioned() {
			for i := range rows { // each has the changing columns of the next one
				rows[i] = slices.Concat(rows[i][:t.Fixed], filled(t, (i+1)%len(rows))[t.Fixed:])
			}
			w.keeps(t, rows)
		}
		for i := range rows {
			w.does(op(func(tx *store.Tx) { t.Drop(tx, t.Of(rows[i]).Values()...) }))
		}
		left := must(w, func(ctx context.Context) ([]store.Row, error) {
			return all[len(all)-1].List(ctx, store.List{Table: t.Schema, Limit: 9})
		})
		check(w, "rows of "+s.Name+" that are left", len(left), 0)
	}
}

// keeps writes rows and wants them back, one by one and in every order.
func (w *world) keeps(t *store.Table[store.Row], rows []store.Row) {
	w.Helper()
	same := func(a, b store.Row) bool { // but for the version, which the seam sets
		n := len(t.Columns)
		if t.Versioned() {
			n--
		}
		return len(a) >= n && len(b) >= n && slices.Equal(a[:n], b[:n])
	}
	together(w, len(rows), func(ctx context.Context, i int, db Database) (bool, error) {
		err := db.Update(ctx, op(func(tx *store.Tx) {
			if row := slices.Clone(rows[i]); t.Sums {
				t.Add(tx, &row)
			} else {
				t.Put(tx, &row)
			}
		}))
		if err != nil {
			err = fmt.Errorf("row %d of %s: %w", i, t.Name, err)
		}
		return true, err
	})
	for i, row := range rows {
		got := w.read(w.DB, t.Of(row))[0]
		check(w, fmt.Sprintf("row %d of %s is as it was written", i, t.Name), same(got, row), true)
	}
	for _, index := range append([]store.Index{{}}, t.Indexes...) {
		order := t.Order(index.Name)
		want := slices.DeleteFunc(slices.Clone(rows), func(r store.Row) bool { return r[order[0]].Kind == store.Null })
		slices.SortFunc(want, rowsort.By(order))
		got := must(w, func(ctx context.Context) ([]store.Row, error) {
			return w.List(ctx, store.List{Table: t.Schema, Index: index.Name, Limit: 9})
		})
		check(w, fmt.Sprintf("%s by %q has its rows in order", t.Name, index.Name), slices.EqualFunc(got, want, same), true)
	}
}
