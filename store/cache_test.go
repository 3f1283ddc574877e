package store

import (
	"fmt"
	"strings"
	"testing"
)

type note struct{ name, text string }

var notes = NewTable("notes", func(n *note, c *Columns) {
	Text(c, "name", &n.name)
	c.Key()
	c.Changes()
	Text(c, "text", &n.text)
})

// commit caches a row as a committed update does. A nil row is a deletion.
func (r *rowCache) commit(key Key, row Row) {
	tx := newTx(new(Instance))
	tx.reusesRows = true
	if row != nil {
		row = append(tx.newRow(len(row))[:0], row...)
	}
	tx.changed = append(tx.changed, &cell{key: key, state: state{current: row}})
	r.keep(tx)
	clear(row) // the next transaction reuses this memory
}

func (r *rowCache) write(name, text string) {
	r.commit(notes.At(S(name)), notes.Encode(&note{name, text}))
}

func (r *rowCache) fill(prefix string, rows int) {
	for i := range rows {
		r.write(fmt.Sprint(prefix, i), "filler")
	}
}

func wantCached(t *testing.T, r *rowCache, name, want string) {
	t.Helper()
	got := "absent"
	if row := r.row(notes.At(S(name)), newTx(new(Instance))); row != nil {
		got = notes.Decode("", row).text
	}
	if got != want {
		t.Errorf("ownsRows is %v: the row %s is %.20q, want %.20q", r.ownsRows, name, got, want)
	}
}

func eachCache(test func(*rowCache)) {
	test(&rowCache{})
	test(&rowCache{ownsRows: true})
}

// An update that saw a later version in place of the one it has read would overwrite that version.
func TestRowCache_RowThatWasReadStaysTheSame(t *testing.T) {
	t.Parallel()
	eachCache(func(r *rowCache) {
		r.write("a", "first")
		read := r.row(notes.At(S("a")), newTx(new(Instance)))

		r.write("a", "second")
		wantCached(t, r, "a", "second")
		r.fill("other", 2*recentRows)
		if got := notes.Decode("", read); *got != (note{"a", "first"}) {
			t.Errorf("ownsRows is %v: the row has become %v", r.ownsRows, *got)
		}
	})
}

func TestRowCache_HidesOlderVersionsOfARow(t *testing.T) {
	t.Parallel()
	eachCache(func(r *rowCache) {
		r.write("changed", "first")
		r.write("deleted", "first")
		r.fill("other", recentRows)

		r.write("changed", "second")
		r.commit(notes.At(S("deleted")), nil)
		wantCached(t, r, "changed", "second")
		wantCached(t, r, "deleted", "absent")

		r.write("deleted", "again")
		wantCached(t, r, "deleted", "again")
	})
}

func TestRowCache_KeepsTwoGenerations(t *testing.T) {
	t.Parallel()
	eachCache(func(r *rowCache) {
		r.write("large", strings.Repeat("x", recentBytes))
		r.write("a", "first")
		r.fill("second", 2*recentRows-1)
		wantCached(t, r, "large", "absent")
		wantCached(t, r, "a", "first")

		r.write("b", "last")
		wantCached(t, r, "a", "absent")
		wantCached(t, r, "b", "last")
	})
}

func TestRowCache_MemoryIsBounded(t *testing.T) {
	t.Parallel()
	key := notes.At(S("a"))
	row := notes.Encode(&note{name: "a"})
	fullAfter := recentBytes / (valueBytes * len(row))

	r := &rowCache{ownsRows: true}
	for range fullAfter * 5 / 2 {
		r.commit(key, row)
		r.commit(key, nil)
	}

	for _, g := range []generation{r.fresh, r.older} {
		if bytes := len(g.memory.chunks) * chunkValues * valueBytes; bytes > recentBytes*11/10 {
			t.Errorf("a generation with one row has %d bytes", bytes)
		}
	}
}

func TestRowCache_OmitsRowsThatAWriteCannotVerify(t *testing.T) {
	t.Parallel()
	immutable := NewTable("immutable", func(name *string, c *Columns) {
		Text(c, "name", name)
		c.Key()
	})
	renumbered := NewTable("renumbered", func(seq *int64, c *Columns) {
		c.Sequence("seq", seq)
		c.Key()
		c.Changes()
	})

	for key, row := range map[Key]Row{
		immutable.At(S("a")): immutable.Encode(new("a")),
		renumbered.At(N(1)):  renumbered.Encode(new(int64(1))),
	} {
		var r rowCache
		if r.commit(key, row); r.row(key, nil) != nil {
			t.Errorf("a row of %s is cached", key.Table.Name)
		}
	}
}
