package storetest

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/rowsort"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// extremeRow returns the nth boundary test row for t. Row 0 has empty, NULL or minimum values, row
// 1 has the maximum integers, and later rows have random ones. Except in row 0, indexed strings are
// retrytype.MaxIDBytes long and random, so that the database cannot compress them.
func extremeRow(t *store.Schema, n int) store.Row {
	random := rand.New(rand.NewPCG(uint64(n), uint64(len(t.Name))))
	text := func(length int) string {
		b := make([]byte, length)
		for i := range b {
			b[i] = byte('!' + random.IntN('~'-'!'))
		}
		return string(b)
	}
	// The unnamed index is the primary key. A column is required, and so never NULL, if it is in
	// the key or follows the first column of an index.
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
			length := 5000
			if indexed[i] {
				length = retrytype.MaxIDBytes
			}
			*v = store.S(text(length))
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
		// Use a copy of the schema without its Sequence, so that the database stores the extreme keys
		// instead of numbering the rows itself. The table has no Go type, so its rows are written with
		// Tx.SetRow.
		t := &store.Table[store.Row]{Schema: new(*s)}
		t.Sequence = ""

		rows := make([]store.Row, 4)
		for i := range rows {
			rows[i] = extremeRow(s, i)
		}
		fx.checkRoundTrip(t.Schema, rows)
		if t.Versioned() {
			for i := range rows { // Each row takes the mutable columns of the next.
				rows[i] = slices.Concat(rows[i][:t.Fixed], extremeRow(s, (i+1)%len(rows))[t.Fixed:])
			}
			fx.checkRoundTrip(t.Schema, rows)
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
func (fx *fixture) checkRoundTrip(t *store.Schema, rows []store.Row) {
	fx.Helper()
	same := func(a, b store.Row) bool { // Ignores the version, which package store assigns.
		n := len(t.Columns)
		if t.Versioned() {
			n--
		}
		return len(a) >= n && len(b) >= n && slices.Equal(a[:n], b[:n])
	}
	concurrently(fx, len(rows), func(ctx context.Context, i int, db Database) (bool, error) {
		err := db.Update(ctx, op(func(tx *store.Tx) { tx.SetRow(t.Of(rows[i]), rows[i]) }))
		if err != nil {
			err = fmt.Errorf("row %d of %s: %w", i, t.Name, err)
		}
		return true, err
	})
	for i, row := range rows {
		got := fx.read(fx.DB, t.Of(row))[0]
		check(fx, fmt.Sprintf("row %d of %s round-trips", i, t.Name), same(got, row), true)
	}
	// The unnamed index is the primary key. An index omits the rows whose first column is NULL.
	for _, index := range append([]store.Index{{}}, t.Indexes...) {
		order := t.Order(index.Name)
		want := slices.DeleteFunc(slices.Clone(rows), func(r store.Row) bool { return r[order[0]].Kind == store.Null })
		want = slices.DeleteFunc(want, func(r store.Row) bool { return fx.leavesToTTL(t, index.Name, r) })
		slices.SortFunc(want, rowsort.By(order))
		got := must(fx, func(ctx context.Context) ([]store.Row, error) {
			return fx.List(ctx, store.List{Table: t, Index: index.Name, Limit: 9})
		})
		check(fx, fmt.Sprintf("%s is sorted by %q", t.Name, index.Name), slices.EqualFunc(got, want, same), true)
	}
}

// leavesToTTL reports whether the driver is expected to omit r from the named index. A database that
// deletes expired rows itself, as DynamoDB's TTL does, omits them from the table's expiry index; see
// [store.Table.Disposable]. The suite recognizes such a driver by store.Metered.
func (fx *fixture) leavesToTTL(t *store.Schema, index string, r store.Row) bool {
	_, metered := core.As[store.Metered](fx.DB)
	_, disposable := t.DisposableAt(r)
	return metered && disposable && index == t.Expiry.Index
}
