package store_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// seat is a row: a name and a row number that never change, and a guest who does.
type seat struct {
	name  string
	row   int
	guest string
}

var seats = store.NewTable("seats", func(s *seat, c *store.Columns) {
	store.Text(c, "name", &s.name)
	c.Key()
	store.Int(c, "row", &s.row)
	c.Changes()
	store.Text(c, "guest", &s.guest)
})

type tally struct {
	name string
	n    int64
}

var tallies = store.NewTable("tallies", func(t *tally, c *store.Columns) {
	store.Text(c, "name", &t.name)
	c.Key()
	c.Sums()
	store.Int(c, "n", &t.n)
})

// database is a driver that does what it is told, and notes what it was asked for.
type database struct {
	on   store.Instance
	rows map[store.Key]store.Row
	// late is how many writes come after somebody else's.
	late  int
	reads []string
	wrote []store.Write
	ended int
}

func (d *database) update(decide func(*store.Tx) error, reads ...store.Key) error {
	return store.Run(context.Background(), &d.on, store.Op{Now: time.UnixMicro(1000), Reads: reads, Decide: decide},
		func(context.Context) (store.Session, error) { return d, nil })
}

func (d *database) Read(_ context.Context, keys []store.Key) ([]store.Row, error) {
	out, asked := make([]store.Row, len(keys)), ""
	for i, k := range keys {
		out[i] = d.rows[k]
		asked += k.At[0].Text
	}
	d.reads = append(d.reads, asked)
	return out, nil
}

func (d *database) Write(_ context.Context, writes []store.Write) error {
	d.ended++
	if d.late--; d.late >= 0 {
		return store.ErrRaced
	}
	for _, w := range writes {
		if w.Insert && d.rows[w.Key] != nil {
			return store.ErrRaced
		}
	}
	d.keep(writes)
	return nil
}

func (d *database) keep(writes []store.Write) {
	if d.wrote = writes; d.rows == nil {
		d.rows = map[store.Key]store.Row{}
	}
	for _, w := range writes {
		d.rows[w.Key] = w.Row
	}
}

func (d *database) Abort(context.Context) { d.ended++ }

func (d *database) guest(name string) string {
	if s := seats.Decode("", d.rows[seats.At(store.S(name))]); s != nil {
		return s.guest
	}
	return "nobody"
}

func check[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func take(name, guest string) func(*store.Tx) error {
	return func(tx *store.Tx) error {
		if s := seats.GetFresh(tx, store.S(name)); s != nil {
			return errors.New("taken by " + s.guest)
		}
		seats.Put(tx, &seat{name: name, guest: guest})
		return nil
	}
}

func TestDecisionRunsAgainWithTheRowsThatItAskedFor(t *testing.T) {
	t.Parallel()
	d := &database{}
	runs := 0
	err := d.update(func(tx *store.Tx) error {
		runs++
		seats.Insert(tx, &seat{name: fmt.Sprint("run", runs)})
		if seats.Get(tx, store.S("a")) == nil && seats.Get(tx, store.S("c")) == nil {
			seats.Put(tx, &seat{name: "a", guest: "Ann"})
		}
		return nil
	}, seats.At(store.S("b")), seats.At(store.S("a")))
	check(t, "error", err, nil)
	check(t, "reads", fmt.Sprint(d.reads), "[ab c]")
	check(t, "rows of the run that counts", d.guest("run1")+d.guest("run2"), "nobody")
	check(t, "the change", d.guest("a"), "Ann")
	check(t, "sessions that ended", d.ended, 1)
}

func TestDecisionThatKeepsAskingIsStopped(t *testing.T) {
	t.Parallel()
	d := &database{}
	n := 0
	err := d.update(func(tx *store.Tx) error { n++; seats.Get(tx, store.S(fmt.Sprint(n))); return nil })
	check(t, "code", retryproof.CodeOf(err), retryproof.CodeInvalid)
	check(t, "sessions that ended", d.ended, 1)
}

func TestPanicOfADecisionEndsTheSession(t *testing.T) {
	t.Parallel()
	d := &database{}
	got := func() (got any) {
		defer func() { got = recover() }()
		return d.update(func(*store.Tx) error { panic("mine") })
	}()
	check(t, "panic", got, any("mine"))
	check(t, "sessions that ended", d.ended, 1)
}

func TestRowTakenForAbsentIsFoundByItsInsert(t *testing.T) {
	t.Parallel()
	d := &database{}
	check(t, "error", d.update(take("a", "Ann")), nil)
	check(t, "reads of a fresh row", len(d.reads), 0)
	err := d.update(take("a", "Bob"))
	check(t, "error", fmt.Sprint(err), "taken by Ann")
	check(t, "the guest", d.guest("a"), "Ann")
}

func TestAbsenceThatDecidesIsLookedUp(t *testing.T) {
	t.Parallel()
	d := &database{}
	check(t, "error", d.update(take("a", "Ann")), nil)
	free := false
	err := d.update(func(tx *store.Tx) error { // inserts nothing, so that no insert finds out
		free = seats.GetFresh(tx, store.S("a")) == nil
		return nil
	})
	check(t, "error", err, nil)
	check(t, "free", free, false)
}

func TestRefusalBehindAnInsertLooksForNothing(t *testing.T) {
	t.Parallel()
	d := &database{}
	err := d.update(func(tx *store.Tx) error {
		seats.Insert(tx, &seat{name: fmt.Sprint(tx.Stamp())}) // another name each time
		return errors.New("no")
	})
	check(t, "error", fmt.Sprint(err), "no")
	check(t, "reads", len(d.reads), 0)
}

func TestWhoIsTooLateDecidesAgainAndIsToldInTheEnd(t *testing.T) {
	t.Parallel()
	d := &database{late: 3}
	check(t, "error after three tries", d.update(take("a", "Ann")), nil)
	check(t, "the guest", d.guest("a"), "Ann")
	d.late, d.ended = 4, 0
	err := d.update(take("b", "Bob"))
	check(t, "code", retryproof.CodeOf(err), retryproof.CodeConflict)
	check(t, "outcome", retryproof.OutcomeOf(err), retryproof.NotDone)
	check(t, "the guest", d.guest("b"), "nobody")
	check(t, "sessions that ended", d.ended, 4)
}

func TestWriteKeepsWhatNeverChangesAndRaisesTheVersion(t *testing.T) {
	t.Parallel()
	d := &database{}
	last := int64(0)
	for i, guest := range []string{"Ann", "Bob", "Cid"} {
		err := d.update(func(tx *store.Tx) error { seats.Put(tx, &seat{name: "a", row: i + 7, guest: guest}); return nil })
		check(t, "error", err, nil)
		w := d.wrote[0]
		check(t, "the row number", seats.Decode("", w.Row).row, 7)
		check(t, "the version that it replaces", w.OldVersion(), last)
		now := w.Row[len(w.Row)-1].Int
		check(t, "the version is greater", now > max(last, 1000), true)
		last = now
	}
}

func TestStampComesAfterEveryRowThatWasRead(t *testing.T) {
	t.Parallel()
	ahead, behind := &database{}, &database{}
	ahead.on.Start(time.UnixMicro(5_000_000))
	check(t, "error", ahead.update(take("a", "Ann")), nil)
	behind.rows = ahead.rows // another process, whose clock is slow
	var stamps []int64
	err := behind.update(func(tx *store.Tx) error {
		seats.Get(tx, store.S("a"))
		stamps = append(stamps, tx.Stamp(), tx.Stamp())
		return nil
	})
	check(t, "error", err, nil)
	check(t, "stamps rise above the row", stamps[0] > 5_000_000 && stamps[1] > stamps[0], true)
}

func TestSumKnowsItsLimits(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		a, b int64
		want bool
	}{{1, 2, true}, {math.MaxInt64, 0, true}, {math.MaxInt64, 1, false}, {math.MinInt64, -1, false}, {math.MinInt64, math.MaxInt64, true}, {math.MinInt64, 0, true}, {-1, math.MinInt64, false}} {
		add := store.Write{Key: tallies.At(store.S("n")), Row: tallies.Encode(&tally{"n", c.b}), Add: true}
		sum, err := add.Apply(tallies.Encode(&tally{"n", c.a}))
		check(t, fmt.Sprint(c.a, " + ", c.b, " fits"), err == nil, c.want)
		if err == nil {
			check(t, "the sum", tallies.Decode("", sum).n, c.a+c.b)
		}
	}
}

func TestReadSortedGivesTheOrderOfItsKeys(t *testing.T) {
	t.Parallel()
	var keys []store.Key
	for _, name := range []string{"b", "\xff", "a", "b"} {
		keys = append(keys, seats.At(store.S(name)))
	}
	rows, err := store.ReadSorted(keys, func(sorted []store.Key) (out []store.Row, _ error) {
		check(t, "each possible key once, in order", slices.Equal(sorted, []store.Key{keys[2], keys[0]}), true)
		for _, k := range sorted {
			out = append(out, seats.Encode(&seat{name: k.At[0].Text}))
		}
		return out, nil
	})
	check(t, "error", err, nil)
	got := ""
	for _, r := range rows {
		if r == nil {
			got += "-"
		} else {
			got += seats.Decode("", r).name
		}
	}
	check(t, "rows", got, "b-ab")
}
