package store_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func ops(functions ...func(*store.Tx) error) []store.Op {
	out := make([]store.Op, len(functions))
	for i, d := range functions {
		out[i] = store.Op{Decide: d}
	}
	return out
}

func TestBatch_FailureUndoesOnlyItsWrites(t *testing.T) {
	t.Parallel()
	d := &database{}
	errApplication := errors.New("no")
	b := store.NewBatch(ops(
		func(tx *store.Tx) error { tallies.Add(tx, &tally{"n", 1}); return take("a", "Ann")(tx) },
		func(tx *store.Tx) error {
			tallies.Add(tx, &tally{"n", 10})
			seats.Put(tx, &seat{name: "a", guest: "Bob"})
			seats.Put(tx, &seat{name: "b", guest: "Bob"})
			return errApplication
		},
		func(tx *store.Tx) error { tallies.Add(tx, &tally{"n", 10}); panic("mine") },
		func(tx *store.Tx) error { seats.Put(tx, &seat{name: "c", guest: "a\x00b"}); return nil },
		take("a", "Cid"),
		take("b", "Dee"),
	))
	check(t, "error", d.update(b.Op().Decide), nil)
	check(t, "first update", b.Err(0), nil)
	check(t, "failed update", b.Err(1), errApplication)
	check(t, "panic is reported", b.Err(2) != nil, true)
	check(t, "invalid string", retrytype.CodeOf(b.Err(3)), retrytype.CodeInvalid)
	check(t, "duplicate", fmt.Sprint(b.Err(4)), "taken by Ann")
	check(t, "last update", b.Err(5), nil)
	check(t, "guests", d.guest("a")+" "+d.guest("b")+" "+d.guest("c"), "Ann Dee vacant")
	check(t, "the sum", tallies.Decode("", d.rows[tallies.At(store.S("n"))]).n, 1)
}

func TestBatch_SpeculatesOnlyOnWrittenRows(t *testing.T) {
	t.Parallel()
	d := &database{}
	var recent store.RowCache
	first := store.NewBatch(ops(take("a", "Ann"), take("b", "Bob")))
	check(t, "error", d.update(first.Op().Decide), nil)
	first.Committed(&recent)

	swap := func(name, guest string) func(*store.Tx) error {
		return func(tx *store.Tx) error {
			s := seats.Get(tx, store.S(name))
			s.guest = guest
			seats.Put(tx, s)
			return nil
		}
	}
	b := store.NewBatch(ops(
		swap("a", "Cid"), // reads and writes a cached row
		func(tx *store.Tx) error { // reads a cached row without writing it
			if seats.Get(tx, store.S("b")) != nil {
				seats.Insert(tx, &seat{name: "d"})
			}
			return nil
		},
		take("new", "Eve"), // the insert verifies the assumed absence
		swap("unknown", "Fay"),
		take("a", "Gus"), // fails because of a cached row
	))
	writes, included := b.Speculate(&d.instance, &recent)
	check(t, "included updates", fmt.Sprint(included), "[true false true false false]")
	got := ""
	for _, w := range writes {
		guest := seats.Decode("", w.Row).guest
		got += fmt.Sprintf("%s=%s insert=%v versioned=%v; ", w.Key.At[0].Text, guest, w.Insert, w.OldVersion() > 0)
	}
	check(t, "writes", got, "a=Cid insert=false versioned=true; new=Eve insert=true versioned=false; ")
}

func TestRowCache_BacksOffExponentially(t *testing.T) {
	t.Parallel()
	var recent store.RowCache
	check(t, "trusted at first", recent.Trusted(), true)
	for _, want := range []int{2, 4, 8, 16, 32, 64, 64} {
		recent.Learn(false)
		got := 0
		for !recent.Trusted() {
			got++
		}
		check(t, "skipped batches", got, want)
	}
	recent.Learn(true)
	recent.Learn(false)
	check(t, "trusted after a failure", recent.Trusted(), false)
	check(t, "trusted after a short pause", !recent.Trusted() && recent.Trusted(), true)
}

func TestBatch_CacheIsLimitedInBytes(t *testing.T) {
	t.Parallel()
	d, large := &database{}, strings.Repeat("x", 1<<20)
	var recent store.RowCache
	for i := range 20 {
		b := store.NewBatch(ops(take(fmt.Sprint(i), large)))
		check(t, "error", d.update(b.Op().Decide), nil)
		b.Committed(&recent)
	}

	for name, want := range map[string]bool{"0": false, "19": true} {
		cached := false
		b := store.NewBatch(ops(func(tx *store.Tx) error {
			cached = seats.Get(tx, store.S(name)) != nil
			return nil
		}))
		b.Speculate(&d.instance, &recent)
		check(t, "row "+name+" is cached", cached, want)
	}
}
