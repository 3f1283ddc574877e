package storetest

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/rowsort"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// raw returns a store.Table with the schema s that maps rows to store.Row instead of a struct, so
// that the suite can test any table.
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
			bindColumn(&(*r)[i], column, i < s.Key || s.Sums, c)
		}
	}, s.Indexes...)
}

// bindColumn maps v to column in c, by calling store.Text, store.Int, c.Time or c.Bytes according
// to the column's kind and whether it may be NULL.
func bindColumn(v *store.Value, column store.Column, notNull bool, c *store.Columns) {
	switch column.Kind {
	case store.String:
		store.Text(c, column.Name, &v.Text)
		v.Kind = store.String
	case store.Integer:
		if notNull {
			store.Int(c, column.Name, &v.Int)
			v.Kind = store.Integer
			return
		}
		var t time.Time // Time is the only nullable integer binding.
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

// extremeRow returns the nth boundary test row for t. Row 0 has empty, NULL or minimum values, row
// 1 has the maximum integers, and later rows have random ones. Except in row 0, indexed strings are
// retrytype.MaxIDBytes long and random, so that the database cannot compress them.
func extremeRow(t *store.Table[store.Row], n int) store.Row {
	random := rand.New(rand.NewPCG(uint64(n), uint64(len(t.Name))))
	text := func(length int) string {
		b := make([]byte, length)
		for i := range b {
			b[i] = byte('!' + random.IntN('~'-'!'))
		}
		return string(b)
	}
	indexed, required := make([]bool, len(t.Columns)), make([]bool, len(t.Columns))
	for _, index := range append([]store.Index{{}}, t.Indexes...) {
		for at, i := range t.Order(index.Name) {
			indexed[i], required[i] = true, required[i] || at > 0 || i < t.Key
		}
	}
	row := make(store.Row, len(t.Columns))
	for i, column := range t.Columns {
		switch v := &row[i]; {
		case column.Kind == store.String && n == 0:
			*v = store.S("")
		case column.Kind == store.String:
			*v = store.S(text(map[bool]int{true: retrytype.MaxIDBytes, false: 5000}[indexed[i]]))
		case n == 0 && !required[i] && !t.Sums: // NULL
		case column.Kind == store.Blob && indexed[i]:
			*v = store.Value{Kind: store.Blob, Text: text(62) + "\x00\xff"} // the longest name of a service or queue
		case column.Kind == store.Blob:
			*v = store.Value{Kind: store.Blob, Text: text(random.IntN(9000)) + "\x00\xff"}
		default:
			*v = store.N([]int64{math.MinInt64, math.MaxInt64, random.Int64(), -random.Int64()}[n])
		}
	}
	return row
}

// fillTables writes, reads, lists and deletes extreme rows in each table.
func (fx *fixture) fillTables(tables []*store.Schema) {
	all := fx.instances()
	for _, s := range tables {
		t := raw(s)
		rows := make([]store.Row, 4)
		for i := range rows {
			rows[i] = extremeRow(t, i)
		}
		fx.checkRoundTrip(t, rows)
		if t.Versioned() {
			for i := range rows { // Each row takes the mutable columns of the next.
				rows[i] = slices.Concat(rows[i][:t.Fixed], extremeRow(t, (i+1)%len(rows))[t.Fixed:])
			}
			fx.checkRoundTrip(t, rows)
		}
		for i := range rows {
			fx.mustUpdate(op(func(tx *store.Tx) { t.Drop(tx, t.Of(rows[i]).Values()...) }))
		}
		left := must(fx, func(ctx context.Context) ([]store.Row, error) {
			return all[len(all)-1].List(ctx, store.List{Table: t.Schema, Limit: 9})
		})
		check(fx, "rows of "+s.Name+" after deletion", len(left), 0)
	}
}

// checkRoundTrip writes rows to t and checks that they read back unchanged, both by key and through
// every index.
func (fx *fixture) checkRoundTrip(t *store.Table[store.Row], rows []store.Row) {
	fx.Helper()
	same := func(a, b store.Row) bool { // Ignores the version, which package store assigns.
		n := len(t.Columns)
		if t.Versioned() {
			n--
		}
		return len(a) >= n && len(b) >= n && slices.Equal(a[:n], b[:n])
	}
	concurrently(fx, len(rows), func(ctx context.Context, i int, db Database) (bool, error) {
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
		got := fx.read(fx.DB, t.Of(row))[0]
		check(fx, fmt.Sprintf("row %d of %s round-trips", i, t.Name), same(got, row), true)
	}
	for _, index := range append([]store.Index{{}}, t.Indexes...) {
		order := t.Order(index.Name)
		want := slices.DeleteFunc(slices.Clone(rows), func(r store.Row) bool { return r[order[0]].Kind == store.Null })
		slices.SortFunc(want, rowsort.By(order))
		got := must(fx, func(ctx context.Context) ([]store.Row, error) {
			return fx.List(ctx, store.List{Table: t.Schema, Index: index.Name, Limit: 9})
		})
		check(fx, fmt.Sprintf("%s is sorted by %q", t.Name, index.Name), slices.EqualFunc(got, want, same), true)
	}
}
