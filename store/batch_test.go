package store_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/store"
)

func ops(decisions ...func(*store.Tx) error) []store.Op {
	out := make([]store.Op, len(decisions))
	for i, d := range decisions {
		out[i] = store.Op{Decide: d}
	}
	return out
}

func TestRefusalInABatchUndoesItsOwnChangesOnly(t *testing.T) {
	t.Parallel()
	d := &database{}
	mine := errors.New("no")
	b := store.NewBatch(ops(
		func(tx *store.Tx) error { tallies.Add(tx, &tally{"n", 1}); return take("a", "Ann")(tx) },
		func(tx *store.Tx) error {
			tallies.Add(tx, &tally{"n", 10})
			seats.Put(tx, &seat{name: "a", guest: "Bob"})
			seats.Put(tx, &seat{name: "b", guest: "Bob"})
			return mine
		},
		func(tx *store.Tx) error { tallies.Add(tx, &tally{"n", 10}); panic("mine") },
		func(tx *store.Tx) error { seats.Put(tx, &seat{name: "c", guest: "a\x00b"}); return nil },
		take("a", "Cid"),
		take("b", "Dee"),
	))
	check(t, "error", d.update(b.Op().Decide), nil)
	got := ""
	for i := range 6 {
		got += fmt.Sprintln(b.Err(i))
	}
	check(t, "verdicts", got, `<nil>
no
store: Decide panicked
store: string in table seats has invalid UTF-8 or a NUL byte
taken by Ann
<nil>
`)
	check(t, "guests", d.guest("a")+" "+d.guest("b")+" "+d.guest("c"), "Ann Dee nobody")
	check(t, "the sum", tallies.Decode("", d.rows[tallies.At(store.S("n"))]).n, 1)
}

func TestGuessRestsOnlyOnRowsThatItWrites(t *testing.T) {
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
		swap("a", "Cid"), // rests on a, and writes it
		func(tx *store.Tx) error { // rests on b, which nobody would look at
			if seats.Get(tx, store.S("b")) != nil {
				seats.Insert(tx, &seat{name: "d"})
			}
			return nil
		},
		take("new", "Eve"), // rests on an absence that its insert finds out
		swap("unknown", "Fay"),
		take("a", "Gus"), // a refusal that rests on a guess
	))
	writes, sure := b.Speculate(&d.on, &recent)
	check(t, "sure", fmt.Sprint(sure), "[true false true false false]")
	got := ""
	for _, w := range writes {
		got += fmt.Sprintf("%s=%s insert %v from a version %v; ", w.Key.At[0].Text, seats.Decode("", w.Row).guest, w.Insert, w.OldVersion() > 0)
	}
	check(t, "writes", got, "a=Cid insert false from a version true; new=Eve insert true from a version false; ")
}

func TestWrongGuessesPauseForLongerEachTime(t *testing.T) {
	t.Parallel()
	var recent store.RowCache
	check(t, "trusted at first", recent.Trusted(), true)
	for _, want := range []int{2, 4, 8, 16, 32, 64, 64} {
		recent.Learn(false)
		got := 0
		for !recent.Trusted() {
			got++
		}
		check(t, "the pause", got, want)
	}
	recent.Learn(true)
	recent.Learn(false)
	check(t, "trusted after a wrong one", recent.Trusted(), false)
	check(t, "trusted after a short pause", !recent.Trusted() && recent.Trusted(), true)
}
