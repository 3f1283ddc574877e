package storetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

func exact(w *world) {
	all := []*thing{
		{}, {kind: "a", number: math.MinInt64, size: math.MaxInt64}, {kind: "a", number: math.MaxInt64, size: math.MinInt64},
		{kind: "é\n'\"\\\u2028", label: strings.Repeat("x", 100_000), note: []byte{}}, {kind: "b", note: []byte{0, 255, 1}, due: at(1.000001)},
	}
	w.does(puts(all...))
	for _, t := range all {
		check(w, "the row", describe(w.thing(t.kind, t.number)), describe(t))
	}
	check(w, "an absent one", describe(w.thing("a", 1)), "nothing")

	large := &thing{kind: "large", note: []byte(strings.Repeat("0123456789abcde\xff", 8<<16))} // what is too much is refused, never cut
	err := w.update(w.DB, puts(large))
	check(w, "a refusal of 8 MiB", err == nil || retryproof.OutcomeOf(err) == retryproof.NotDone, true)
	check(w, "the row of 8 MiB is whole, or there is none", describe(w.thing("large", 0)) == describe(large), err == nil)
}

// Databases take some of these for equal, by their default collation.
func keysByBytes(w *world) {
	kinds := []string{"a", "A", "a ", " a", "\u00e4", "a\u0308", "\u00df", "ss", ""}
	for i, kind := range kinds {
		w.does(puts(&thing{kind: kind, size: int64(i)}))
	}
	for i, kind := range kinds {
		check(w, fmt.Sprintf("the row of %q", kind), w.thing(kind, 0).size, int64(i))
	}
}

func inOrder(w *world) {
	w.does(puts(&thing{kind: "a"}, &thing{kind: "b"}, &thing{kind: "c"}))
	got := ""
	for _, row := range w.read(w.DB, key("c"), key("a"), key("none"), key("b"), key("a")) {
		if t := things.Decode("", row); t == nil {
			got += "-"
		} else {
			got += t.kind
		}
	}
	check(w, "the rows", got, "ca-ba")
}

func deleted(w *world) {
	w.does(puts(&thing{kind: "a", label: "old", size: 5, due: at(1)}))
	check(w, "the row", w.thing("a", 0).label, "old")
	add := op(func(tx *store.Tx) { counts.Add(tx, &count{"n", 5}) })
	w.does(add)
	w.does(op(func(tx *store.Tx) {
		things.Delete(tx, store.S("a"), store.N(0))
		counts.Drop(tx, store.S("n"))
	}))
	check(w, "the deleted row", describe(w.thing("a", 0)), "nothing")
	check(w, "the deleted sum", w.sum("n"), 0)
	check(w, "the list", w.order(w.DB, store.List{Limit: 9})+w.order(w.DB, store.List{Limit: 9, Index: "due"}), "")
	w.does(puts(&thing{kind: "a", label: "new"}))
	check(w, "the new row", describe(w.thing("a", 0)), describe(&thing{kind: "a", label: "new"}))
	w.does(add)
	check(w, "the new sum", w.sum("n"), 5)
}

var errMine = errors.New("the decision's own")

func refusedDecision(w *world) {
	w.does(puts(&thing{kind: "a", size: 1}))
	err := w.update(w.DB, store.Op{Now: at(1), Decide: func(tx *store.Tx) error {
		grow(tx, "a")
		things.Put(tx, &thing{kind: "b"})
		counts.Add(tx, &count{"n", 1})
		return errMine
	}})
	check(w, "the error is the decision's", errors.Is(err, errMine), true)
	check(w, "the row that was changed", w.thing("a", 0).size, 1)
	check(w, "the row that was inserted", describe(w.thing("b", 0)), "nothing")
	check(w, "the sum", w.sum("n"), 0)
}

func fixedColumns(w *world) {
	w.does(puts(&thing{kind: "a", label: "first", size: 1}))
	w.does(puts(&thing{kind: "a", label: "second", size: 2}))
	check(w, "the row", describe(w.thing("a", 0)), describe(&thing{kind: "a", label: "first", size: 2}))
}

// case 65
func impossibleTexts(w *world) {
	for _, text := range []string{"a\x00b", "\xff", "a\xc3"} {
		w.invalid("a text", w.update(w.DB, puts(&thing{kind: "text", label: text})))
		check(w, "a row of such a name", describe(w.thing(text, 0)), "nothing")
	}
	check(w, "the row", describe(w.thing("text", 0)), "nothing")
}

// fills adds to three things, of which the last is a sum that may overflow.
func fills(n int64) store.Op {
	return op(func(tx *store.Tx) {
		things.Put(tx, &thing{kind: "beside", size: n})
		counts.Add(tx, &count{"before", 1}) // written before the one that fails
		counts.Add(tx, &count{"full", n})
	})
}

func overflow(w *world) {
	w.does(fills(math.MaxInt64 - 1))
	w.invalid("two more", w.update(w.DB, fills(2)))
	check(w, "the sum before it", w.sum("before"), 1)
	check(w, "the row beside it", w.thing("beside", 0).size, math.MaxInt64-1)
	w.does(fills(1))
	check(w, "the largest sum", w.sum("full"), math.MaxInt64)
}

// A database may bound the parameters of a statement.
const mostRows = 1500

func manyRows(w *world) {
	n := int64(cmp.Or(w.traits.MaxRows, mostRows))
	if n < mostRows {
		err := w.Update(w.Context(), op(func(tx *store.Tx) {
			for i := range int64(mostRows) {
				things.Insert(tx, &thing{kind: "too many", number: i})
			}
		}))
		check(w, "the outcome of too many", retryproof.OutcomeOf(err), retryproof.NotDone)
		check(w, "the code", retryproof.CodeOf(err), retryproof.CodeTooLarge)
	}
	var keys []store.Key
	for i := range n {
		keys = append(keys, things.At(store.S("many"), store.N(i)))
	}
	write := func(change func(tx *store.Tx, i int64)) {
		w.does(store.Op{Now: at(1), Reads: keys, Decide: func(tx *store.Tx) error {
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
	for _, row := range w.read(w.DB, keys...) {
		got += things.Decode("", row).size
	}
	check(w, "the sum of all", got, n*(n-1)/2)
	write(func(tx *store.Tx, i int64) { things.Drop(tx, store.S("many"), store.N(i)) })
	check(w, "what is left", w.order(w.DB, store.List{Limit: mostRows}), "")
}

func listed(w *world) {
	var all []*thing
	for i, kind := range []string{"b", "a", "B", "é", "b", "a", "b"} {
		t := &thing{kind: kind, number: int64(i), size: int64(i * 5 % 4)}
		if i%3 > 0 {
			t.due = at(float64(10 - i))
		}
		all = append(all, t)
	}
	w.does(puts(all...))
	s, n := store.S[string], store.N[int64]
	for _, c := range []struct {
		list store.List
		want string
	}{
		{store.List{Limit: 9}, "B2 a1 a5 b0 b4 b6 é3"},
		{store.List{Limit: 3}, "B2 a1 a5"},
		{store.List{Limit: 0}, ""},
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
		check(w, fmt.Sprintf("%q %v %v %d", c.list.Index, c.list.Prefix, c.list.After, c.list.Limit), w.order(w.DB, c.list), c.want)
	}
	w.does(puts(&thing{kind: "b", number: 4, size: 9}, &thing{kind: "a", number: 1}))
	check(w, "an index after changes", w.order(w.DB, store.List{Limit: 9, Index: "due"}), "a5 B2")
	check(w, "another", w.order(w.DB, store.List{Limit: 9, Index: "sizes", Prefix: []store.Value{s("b")}}), "b0 b6 b4")
}

func restart(w *world) {
	all := []*thing{{kind: "a", label: "l", size: 1, note: []byte("n"), due: at(1)}, {kind: "b"}}
	w.does(puts(all...))
	w.does(op(func(tx *store.Tx) { counts.Add(tx, &count{"n", 5}) }))
	for _, other := range []func(*world) Database{second, reopened} {
		seen := *w
		seen.Database = other(w)
		for _, t := range all {
			check(w, "the row", describe(seen.thing(t.kind, 0)), describe(t))
		}
		check(w, "the sum", seen.sum("n"), 5)
		seen.does(op(func(tx *store.Tx) { grow(tx, "b") }))
		all[1].size++
	}
}

func second(w *world) Database {
	all := w.instances()
	return all[len(all)-1]
}

func reopened(w *world) Database {
	if w.Reopen == nil {
		return w.Database
	}
	return w.Reopen(w.T)
}

func identity(w *world) {
	id := w.ID()
	check(w, "the id is one", id.Valid(), true)
	check(w, "another database has it", w.open(w.T).ID() == id, false)
	must(w, func(ctx context.Context) (bool, error) {
		return true, w.Within(ctx, func(tx store.DB) error { check(w, "the id in a transaction", tx.ID(), id); return nil })
	})
	check(w, "the id that another process sees", second(w).ID(), id)
	check(w, "the id after a restart", reopened(w).ID(), id)
}
