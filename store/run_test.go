package store_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// seat has an immutable name and row number and a mutable guest.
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

// database is a fake driver that records its calls.
type database struct {
	instance store.Instance
	rows     map[store.Key]store.Row
	// races is the number of writes that will lose a race.
	races int
	reads []string
	wrote []store.Write
	ended int
}

func (d *database) update(decide func(*store.Tx) error, reads ...store.Key) error {
	return store.Run(context.Background(), &d.instance, store.Op{Now: time.UnixMicro(1000), Reads: reads, Decide: decide},
		func(context.Context) (store.Session, error) { return d, nil })
}

func (d *database) Read(_ context.Context, keys []store.Key) ([]store.Row, error) {
	out, optIn := make([]store.Row, len(keys)), ""
	for i, k := range keys {
		out[i] = d.rows[k]
		optIn += k.At[0].Text
	}
	d.reads = append(d.reads, optIn)
	return out, nil
}

func (d *database) Write(_ context.Context, writes []store.Write) error {
	d.ended++
	if d.races--; d.races >= 0 {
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
	return "vacant"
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

func TestRun_RerunsAfterReadMiss(t *testing.T) {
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
	check(t, "only the last run is written", d.guest("run1")+d.guest("run2"), "vacant")
	check(t, "the change", d.guest("a"), "Ann")
	check(t, "sessions that ended", d.ended, 1)
}

func TestRun_LimitsReadMisses(t *testing.T) {
	t.Parallel()
	d := &database{}
	n := 0
	err := d.update(func(tx *store.Tx) error { n++; seats.Get(tx, store.S(fmt.Sprint(n))); return nil })
	check(t, "code", retrytype.CodeOf(err), retrytype.CodeInvalid)
	check(t, "sessions that ended", d.ended, 1)
}

func TestRun_PanicAbortsSession(t *testing.T) {
	t.Parallel()
	d := &database{}
	got := func() (got any) {
		defer func() { got = recover() }()
		return d.update(func(*store.Tx) error { panic("mine") })
	}()
	check(t, "panic", got, any("mine"))
	check(t, "sessions that ended", d.ended, 1)
}

func TestRun_RecoveredReadMissCommitsNothingPartial(t *testing.T) {
	t.Parallel()
	d := &database{}
	check(t, "error", d.update(take("a", "Ann")), nil)

	err := d.update(func(tx *store.Tx) error {
		defer func() { _ = recover() }() // as recovery middleware does
		seats.Insert(tx, &seat{name: "b", guest: "Ann"})
		seats.Delete(tx, store.S("a"))
		return nil
	})
	check(t, "error", err, nil)
	check(t, "guests", d.guest("a")+","+d.guest("b"), "vacant,Ann")
}

func TestGetFresh_VerifiedByInsert(t *testing.T) {
	t.Parallel()
	d := &database{}
	check(t, "error", d.update(take("a", "Ann")), nil)
	check(t, "reads of a fresh row", len(d.reads), 0)
	err := d.update(take("a", "Bob"))
	check(t, "error", fmt.Sprint(err), "taken by Ann")
	check(t, "the guest", d.guest("a"), "Ann")
}

func TestGetFresh_VerifiedByRead(t *testing.T) {
	t.Parallel()
	d := &database{}
	check(t, "error", d.update(take("a", "Ann")), nil)
	free := false
	err := d.update(func(tx *store.Tx) error { // No insert verifies the assumption.
		free = seats.GetFresh(tx, store.S("a")) == nil
		return nil
	})
	check(t, "error", err, nil)
	check(t, "free", free, false)
}

func TestGetFresh_VerifiedWhenInsertIsUndone(t *testing.T) {
	t.Parallel()
	d := &database{}
	check(t, "error", d.update(take("a", "Ann")), nil)

	err := d.update(func(tx *store.Tx) error {
		defer seats.Delete(tx, store.S("a"))
		return take("a", "Bob")(tx)
	})
	check(t, "error", fmt.Sprint(err), "taken by Ann")
}

// unconfirmed is a session whose resent commit lost a race against its own first attempt.
type unconfirmed struct{ store.Session }

func (unconfirmed) Write(context.Context, []store.Write) error {
	return store.Unconfirmed(store.ErrRaced)
}

func TestRun_NeverRetriesUnknown(t *testing.T) {
	t.Parallel()
	d := &database{}
	err := store.Run(t.Context(), &d.instance, store.Op{Decide: take("a", "Ann")}, func(context.Context) (store.Session, error) {
		return unconfirmed{d}, nil
	})
	check(t, "code", retrytype.CodeOf(err), retrytype.CodeUnknown)
}

func TestInsert_FailureNeedsNoRead(t *testing.T) {
	t.Parallel()
	d := &database{}
	err := d.update(func(tx *store.Tx) error {
		seats.Insert(tx, &seat{name: fmt.Sprint(tx.Stamp())}) // A new key on every run.
		return errors.New("no")
	})
	check(t, "error", fmt.Sprint(err), "no")
	check(t, "reads", len(d.reads), 0)
}

func TestRun_RetriesRacesThenConflicts(t *testing.T) {
	t.Parallel()
	d := &database{races: 3}
	check(t, "error after three tries", d.update(take("a", "Ann")), nil)
	check(t, "the guest", d.guest("a"), "Ann")
	d.races, d.ended = 4, 0
	err := d.update(take("b", "Bob"))
	check(t, "code", retrytype.CodeOf(err), retrytype.CodeConflict)
	check(t, "outcome", retrytype.OutcomeOf(err), retrytype.NotDone)
	check(t, "the guest", d.guest("b"), "vacant")
	check(t, "sessions that ended", d.ended, 4)
}

func TestPut_KeepsImmutableColumnsAndIncrementsVersion(t *testing.T) {
	t.Parallel()
	d := &database{}
	last := int64(0)
	for i, guest := range []string{"Ann", "Bob", "Cid"} {
		err := d.update(func(tx *store.Tx) error { seats.Put(tx, &seat{name: "a", row: i + 7, guest: guest}); return nil })
		check(t, "error", err, nil)
		w := d.wrote[0]
		check(t, "the row number", seats.Decode("", w.Row).row, 7)
		check(t, "old version", w.OldVersion(), last)
		now := w.Row[len(w.Row)-1].Int
		check(t, "the version is greater", now > max(last, 1000), true)
		last = now
	}
}

func TestStamp_ExceedsVersionsRead(t *testing.T) {
	t.Parallel()
	ahead, behind := &database{}, &database{}
	ahead.instance.Start(time.UnixMicro(5_000_000))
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

func TestApply_DetectsOverflow(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		a, b int64
		want bool
	}{
		{1, 2, true},
		{math.MaxInt64, 0, true},
		{math.MaxInt64, 1, false},
		{math.MinInt64, -1, false},
		{math.MinInt64, math.MaxInt64, true},
		{math.MinInt64, 0, true},
		{-1, math.MinInt64, false},
	} {
		add := store.Write{Key: tallies.At(store.S("n")), Row: tallies.Encode(&tally{"n", c.b}), Add: true}
		sum, err := add.Apply(tallies.Encode(&tally{"n", c.a}))
		check(t, fmt.Sprint(c.a, " + ", c.b, " fits"), err == nil, c.want)
		if err == nil {
			check(t, "the sum", tallies.Decode("", sum).n, c.a+c.b)
		}
	}
}

func TestReadSorted_PreservesKeyOrder(t *testing.T) {
	t.Parallel()
	var keys []store.Key
	for _, name := range []string{"b", "\xff", "a", "b"} {
		keys = append(keys, seats.At(store.S(name)))
	}
	rows, err := store.ReadSorted(keys, func(sorted []store.Key) (out []store.Row, _ error) {
		check(t, "keys are valid, unique and sorted", slices.Equal(sorted, []store.Key{keys[2], keys[0]}), true)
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
