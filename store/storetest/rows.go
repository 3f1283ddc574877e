package storetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// roundTrip tests that edge values, such as the extreme integers, special characters, and empty or
// nil bytes, read back unchanged.
func roundTrip(fx *fixture) {
	all := []*thing{
		{},
		{kind: "a", number: math.MinInt64, size: math.MaxInt64},
		{kind: "a", number: math.MaxInt64, size: math.MinInt64},
		{kind: "é\n'\"\\\u2028", label: strings.Repeat("x", 100_000), note: []byte{}},
		{kind: "b", note: []byte{0, 255, 1}, due: at(1.000001)},
		{kind: "c", note: []byte(`\x41\\101`)},
	}
	fx.put(all...)
	for _, t := range all {
		fx.wantRow("row", t)
	}
	check(fx, "unwritten row", describe(fx.thing("a", 1)), "absent")

	// An oversized value may be rejected, but never truncated.
	large := &thing{kind: "large", note: []byte(strings.Repeat("0123456789abcde\xff", 8<<16))}
	err := fx.update(putAll(large))
	check(fx, "8 MiB write succeeds or fails as NotDone",
		err == nil || retrytype.OutcomeOf(err) == retrytype.NotDone, true)
	check(fx, "8 MiB row is stored intact", describe(fx.thing("large", 0)) == describe(large), err == nil)
}

// keysByBytes tests that keys are compared bytewise. It uses keys that some default collations
// treat as equal, such as "a" and "A".
func keysByBytes(fx *fixture) {
	kinds := []string{"a", "A", "a ", " a", "\u00e4", "a\u0308", "\u00df", "ss", ""}
	for i, kind := range kinds {
		fx.put(&thing{kind: kind, size: int64(i)})
	}
	for i, kind := range kinds {
		check(fx, fmt.Sprintf("size column of the row with key %q", kind), fx.size(kind), int64(i))
	}
}

// inOrder tests that Read returns rows in the order of its keys, including a repeated key and an
// absent row, which is shown as "-".
func inOrder(fx *fixture) {
	fx.put(&thing{kind: "a"}, &thing{kind: "b"}, &thing{kind: "c"})
	got := ""
	for _, row := range fx.read(fx.DB, key("c"), key("a"), key("none"), key("b"), key("a")) {
		if t := things.Decode("", row); t == nil {
			got += "-"
		} else {
			got += t.kind
		}
	}
	check(fx, "rows", got, "ca-ba")
}

// deleted tests that a deleted row or counter is gone from reads and indexes, and that one created
// again with the same key keeps nothing of the old one.
func deleted(fx *fixture) {
	fx.put(&thing{kind: "a", label: "old", size: 5, due: at(1)})
	check(fx, "row", fx.thing("a", 0).label, "old")
	add := addOp("n", 5)
	fx.mustUpdate(add)
	fx.mustUpdate(op(func(tx *store.Tx) {
		things.Delete(tx, store.S("a"), store.N(0))
		counts.Drop(tx, store.S("n"))
	}))
	fx.wantAbsent("row after Delete", "a")
	check(fx, "counter after Drop", fx.sum("n"), 0)
	check(fx, "the list", fx.keys(fx.DB)+fx.order(fx.DB, store.List{Limit: 9, Index: "due"}), "")
	fx.put(&thing{kind: "a", label: "new"})
	fx.wantRow("row that was deleted and inserted again", &thing{kind: "a", label: "new"})
	fx.mustUpdate(add)
	check(fx, "counter that was dropped and added to again", fx.sum("n"), 5)
}

var errApplication = errors.New("application error")

// failedUpdate tests that none of an update's writes are stored if its Decide function returns an
// error.
func failedUpdate(fx *fixture) {
	fx.put(&thing{kind: "a", size: 1})
	err := fx.update(store.Op{Now: at(1), Decide: func(tx *store.Tx) error {
		grow(tx, "a")
		things.Put(tx, &thing{kind: "b"})
		counts.Add(tx, &count{"n", 1})
		return errApplication
	}})
	check(fx, "Update returns the error of Decide", errors.Is(err, errApplication), true)
	check(fx, "updated row", fx.size("a"), 1)
	fx.wantAbsent("inserted row", "b")
	check(fx, "sum", fx.sum("n"), 0)
}

func fixedColumns(fx *fixture) {
	fx.put(&thing{kind: "a", label: "first", size: 1})
	fx.put(&thing{kind: "a", label: "second", size: 2})
	fx.wantRow("row", &thing{kind: "a", label: "first", size: 2})
}

// invalidStrings tests that a string with a NUL byte or invalid UTF-8 is rejected as a value, and
// matches no row as a key.
func invalidStrings(fx *fixture) {
	for _, text := range []string{"a\x00b", "\xff", "a\xc3"} {
		fx.wantInvalid("invalid string", fx.update(putAll(&thing{kind: "text", label: text})))
		fx.wantAbsent("row with an invalid key", text)
	}
	fx.wantAbsent("row", "text")
}

// addToSums returns an update for the counter overflow test. It writes an ordinary row, adds 1 to a
// counter named "before", and adds n to a counter named "full", which is the one that may overflow.
func addToSums(n int64) store.Op {
	return op(func(tx *store.Tx) {
		things.Put(tx, &thing{kind: "beside", size: n})
		counts.Add(tx, &count{"before", 1}) // written before the one that fails
		counts.Add(tx, &count{"full", n})
	})
}

// overflow tests that an update that would overflow a counter is rejected with all of its other
// writes, while one that reaches exactly the maximum succeeds.
func overflow(fx *fixture) {
	fx.mustUpdate(addToSums(math.MaxInt64 - 1))
	fx.wantInvalid("overflow", fx.update(addToSums(2)))
	check(fx, "second counter, after an update that overflowed the first", fx.sum("before"), 1)
	check(fx, "other row", fx.size("beside"), math.MaxInt64-1)
	fx.mustUpdate(addToSums(1))
	check(fx, "counter raised to the int64 maximum", fx.sum("full"), math.MaxInt64)
}

// largeUpdateRows is the number of rows in the suite's largest update. It is high enough to exceed
// common limits on statement parameters.
const largeUpdateRows = 1500

// manyRows tests inserting, updating and deleting as many rows in one update as the driver
// supports. A driver that declares a lower limit (Traits.MaxRows) must reject a larger update with
// CodeTooLarge.
func manyRows(fx *fixture) {
	n := int64(cmp.Or(fx.traits.MaxRows, largeUpdateRows))
	if n < largeUpdateRows {
		err := fx.Update(fx.Context(), op(func(tx *store.Tx) {
			for i := range int64(largeUpdateRows) {
				things.Insert(tx, &thing{kind: "too many", number: i})
			}
		}))
		check(fx, "outcome of an oversized update", retrytype.OutcomeOf(err), retrytype.NotDone)
		check(fx, "code", retrytype.CodeOf(err), retrytype.CodeTooLarge)
	}
	var keys []store.Key
	for i := range n {
		keys = append(keys, things.At(store.S("many"), store.N(i)))
	}
	write := func(change func(tx *store.Tx, i int64)) {
		fx.mustUpdate(store.Op{Now: at(1), Reads: keys, Decide: func(tx *store.Tx) error {
			for i := range n {
				change(tx, i)
			}
			return nil
		}})
	}
	write(func(tx *store.Tx, i int64) { things.Put(tx, &thing{kind: "many", number: i}) })
	write(func(tx *store.Tx, i int64) {
		t := get(tx, "many", i)
		t.size = i
		things.Put(tx, t)
	})
	got := int64(0)
	for _, row := range fx.read(fx.DB, keys...) {
		got += things.Decode("", row).size
	}
	check(fx, "total size", got, n*(n-1)/2)
	write(func(tx *store.Tx, i int64) { things.Drop(tx, store.S("many"), store.N(i)) })
	check(fx, "remaining rows", fx.order(fx.DB, store.List{Limit: largeUpdateRows}), "")
}

// listed tests range queries by primary key and by secondary index, with limits, prefixes and
// cursors, and that indexes follow updates. A result is written as the rows' keys: "b4" has the
// kind "b" and the number 4.
func listed(fx *fixture) {
	var all []*thing
	for i, kind := range []string{"b", "a", "B", "é", "b", "a", "b"} {
		t := &thing{kind: kind, number: int64(i), size: int64(i * 5 % 4)}
		// Every third row has no due time, and so is not in the index "due".
		if i%3 > 0 {
			t.due = at(float64(10 - i))
		}
		all = append(all, t)
	}
	fx.put(all...)
	s, n := store.S[string], store.N[int64]
	for _, c := range []struct {
		list store.List
		want string
	}{
		{store.List{Limit: 9}, "B2 a1 a5 b0 b4 b6 é3"},
		{store.List{Limit: 3}, "B2 a1 a5"},
		{store.List{Limit: 0}, ""},
		{store.List{Limit: 9, Buffer: make([]store.Value, 25)}, "B2 a1 a5 b0 b4 b6 é3"}, // room for only some
		{store.List{Limit: 9, Prefix: []store.Value{s("b")}}, "b0 b4 b6"},
		{store.List{Limit: 9, After: []store.Value{s("a")}}, "b0 b4 b6 é3"},
		{store.List{Limit: 9, After: []store.Value{s("a"), n(1)}}, "a5 b0 b4 b6 é3"},
		{store.List{Limit: 9, Prefix: []store.Value{s("b")}, After: []store.Value{s("b"), n(0)}}, "b4 b6"},
		{store.List{Limit: 9, Index: "due"}, "a5 b4 B2 a1"},
		{store.List{Limit: 9, Index: "due", After: []store.Value{n(at(6).UnixMicro())}}, "B2 a1"},
		{store.List{Limit: 9, Index: "sizes", Prefix: []store.Value{s("b")}}, "b0 b4 b6"},
		{store.List{Limit: 9, Index: "sizes", Prefix: []store.Value{s("b")}, After: []store.Value{s("b"), n(0), n(0)}}, "b4 b6"},
		{store.List{Limit: 9, Index: "sizes", Prefix: []store.Value{s("b"), n(0)}}, "b0 b4"},
	} {
		query := fmt.Sprintf("index %q, prefix %v, after %v, limit %d",
			c.list.Index, c.list.Prefix, c.list.After, c.list.Limit)
		check(fx, query, fx.order(fx.DB, c.list), c.want)
	}
	fx.put(&thing{kind: "b", number: 4, size: 9}, &thing{kind: "a", number: 1})
	check(fx, "rows in index due after updates", fx.order(fx.DB, store.List{Limit: 9, Index: "due"}), "a5 B2")
	check(fx, "rows in index sizes after updates", fx.order(fx.DB, store.List{Limit: 9, Index: "sizes", Prefix: []store.Value{s("b")}}), "b0 b6 b4")
}

// restart tests that committed rows and counters are visible to a second process and after a
// restart, and that each of those can update them.
func restart(fx *fixture) {
	all := []*thing{{kind: "a", label: "l", size: 1, note: []byte("n"), due: at(1)}, {kind: "b"}}
	fx.put(all...)
	fx.mustUpdate(addOp("n", 5))
	for _, other := range []func(*fixture) Database{second, reopened} {
		seen := *fx
		seen.Database = other(fx)
		for _, t := range all {
			seen.wantRow("row", t)
		}
		check(fx, "sum", seen.sum("n"), 5)
		seen.mustUpdate(growOp("b"))
		all[1].size++ // Row "b" has grown, which the next round must see.
	}
}

func second(fx *fixture) Database {
	all := fx.instances()
	return all[len(all)-1]
}

func reopened(fx *fixture) Database {
	if fx.Reopen == nil {
		return fx.Database
	}
	return fx.Reopen(fx.T)
}

// identity tests that the installation ID differs between databases, and is the same in a
// transaction, in a second process and after a restart.
func identity(fx *fixture) {
	id := fx.ID()
	check(fx, "installation ID is valid", id.Valid(), true)
	check(fx, "another database has the same installation ID", fx.open(fx.T).ID() == id, false)
	err := fx.inTransaction(func(_ context.Context, tx store.DB) error {
		check(fx, "installation ID in a transaction", tx.ID(), id)
		return nil
	})
	check(fx, "transaction error", err, nil)
	check(fx, "installation ID in another process", second(fx).ID(), id)
	check(fx, "installation ID after a restart", reopened(fx).ID(), id)
}
