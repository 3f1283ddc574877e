package store

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Tx is what a decision sees of the database: the rows as they were read, with its own changes.
// It is used through tables, and only while the decision runs.
type Tx struct {
	cells   map[Key]*cell
	changed []*cell
	undo    []saved
	// refused is why the changes cannot be written.
	refused error
	on      *Instance
	// newest is the newest version or position that was read or given, and the time.
	newest int64
	// hopeful takes rows that are expected to be absent for absent; the insert finds out.
	hopeful bool
	// assumed are the rows that were taken for absent and used since.
	assumed []*cell
	// guess, when set, stands for the database: what this process has written lately.
	guess func(Key) Row
	// guessed are the rows that a decision has used on its word.
	guessed []*cell
}

// cell is one row.
type cell struct {
	key Key
	state
}

// state is what becomes of a row.
type state struct {
	// known: was is what the database has. A row that is only added to never is.
	known    bool
	assumed  bool // absent, as far as anybody has looked
	dirty    bool
	was, now Row
	add      Row
}

type saved struct {
	c      *cell
	before state
}

// missing ends a decision that asks for rows which were not read yet.
type missing []Key

// Instance is what a driver's open database knows: its id, and the last stamp, so that each is
// greater than the one before.
type Instance struct {
	id   core.InstallationID
	last atomic.Int64
}

// ID is DB's.
func (i *Instance) ID() core.InstallationID { return i.id }

// SetID is called once, before anybody asks for the ID.
func (i *Instance) SetID(id core.InstallationID) { i.id = id }

// Start moves the stamps on. Where several processes share a database each starts at the present
// time: a row that is deleted and inserted again must not get an old version, or a write that
// rests on the old row could land.
func (i *Instance) Start(now time.Time) { i.after(now.UnixMicro()) }

func (i *Instance) after(newest int64) int64 {
	for {
		last := i.last.Load()
		if next := max(last, newest) + 1; i.last.CompareAndSwap(last, next) {
			return next
		}
	}
}

// Installation is the id of the database.
func (tx *Tx) Installation() core.InstallationID { return tx.on.id }

// Stamp is a new position for lists, in microseconds: the time of the operation, raised above
// the version of every row that was read. So what is written by somebody who has seen a row
// comes after that row's last change, whatever the clocks say.
func (tx *Tx) Stamp() int64 {
	tx.newest = tx.on.after(tx.newest)
	return tx.newest
}

func (tx *Tx) get(k Key) Row { return tx.cell(k).now }

func (tx *Tx) fresh(k Key) Row {
	if tx.cells[k] == nil && tx.hopeful && k.exists() && (tx.guess == nil || tx.guess(k) == nil) {
		tx.cells[k] = &cell{key: k, state: state{known: true, assumed: true}}
	}
	return tx.get(k)
}

// cell gives a row that is known, or asks for it.
func (tx *Tx) cell(k Key) *cell {
	c := tx.cells[k]
	if c == nil || !c.known {
		var row Row
		if k.exists() {
			if tx.guess != nil {
				row = tx.guess(k)
			}
			if row == nil {
				panic(missing{k})
			}
		}
		c = tx.found(k, row)
	}
	if tx.guess != nil {
		tx.guessed = append(tx.guessed, c)
	}
	if c.assumed {
		tx.assumed = append(tx.assumed, c)
	}
	return c
}

// at gives the cell of a key, whether its row is known or not.
func (tx *Tx) at(k Key) *cell {
	c := tx.cells[k]
	if c == nil {
		c = &cell{key: k}
		tx.cells[k] = c
	}
	return c
}

// found notes what the database has.
func (tx *Tx) found(k Key, row Row) *cell {
	if row != nil && k.Table.Versioned() {
		tx.newest = max(tx.newest, k.Table.version(row))
	}
	c := tx.at(k)
	c.known, c.assumed, c.was, c.now = true, false, row, row
	return c
}

// ErrRemade refuses a row that takes the place of one which the same commit removes: a write cannot say
// that the columns which never change are others now. In a commit of its own the row is welcome.
var ErrRemade = Invalid("a row is removed and made anew in one commit")

func (tx *Tx) put(k Key, row Row) {
	if tx.refuses(k, row) {
		return
	}
	c := tx.cell(k)
	if row == nil && c.now == nil {
		return
	}
	if fixed := k.Table.Fixed; row != nil && c.was != nil {
		if c.now == nil && (len(c.was) == 0 || !slices.Equal(row[:fixed], c.was[:fixed])) {
			tx.refuse(ErrRemade)
		} else {
			copy(row, c.was[:fixed])
		}
	}
	tx.change(c).now = row
}

// insert rests on nothing: when the decision is refused, nobody looks whether the row was absent.
func (tx *Tx) insert(k Key, row Row) {
	if tx.cells[k] != nil {
		tx.put(k, row)
		return
	}
	if !tx.refuses(k, row) {
		tx.cells[k] = &cell{key: k, state: state{known: true, assumed: true}}
		tx.change(tx.cells[k]).now = row
	}
}

func (tx *Tx) refuses(k Key, row Row) bool {
	bad := slices.ContainsFunc(row, func(v Value) bool { return !v.storable() })
	if bad {
		tx.refuse(Invalid("a text of " + k.Table.Name + " is no UTF-8 or holds a NUL byte"))
	}
	return bad
}

func (tx *Tx) drop(k Key) {
	c := tx.change(tx.at(k)) // first, so that what follows is undone with the decision
	if !c.known {
		c.known, c.was = true, Row{}
	}
	c.now, c.add = nil, nil
}

func (tx *Tx) add(k Key, row Row) {
	c := tx.change(tx.at(k))
	if c.was != nil && c.now == nil {
		tx.refuse(ErrRemade)
	}
	sum, ok := Sum(k.Table, c.add, row)
	if !ok {
		tx.refuse(Overflow())
	}
	c.add = sum
}

// Sum adds two rows of a table of sums; a may be absent. It reports false when a number needs more than 64 bits.
func Sum(t *Schema, a, b Row) (Row, bool) {
	if a == nil {
		return b, true
	}
	sum := slices.Clone(a)
	for i := t.Key; i < len(sum); i++ {
		x, y := a[i].Int, b[i].Int
		sum[i].Int = x + y
		if (sum[i].Int > x) != (y > 0) && y != 0 {
			return nil, false
		}
	}
	return sum, true
}

func (tx *Tx) refuse(err error) { tx.refused = cmp.Or(tx.refused, err) }

func (tx *Tx) change(c *cell) *cell {
	tx.undo = append(tx.undo, saved{c, c.state})
	if !c.dirty {
		c.dirty = true
		tx.changed = append(tx.changed, c)
	}
	return c
}

// try runs one operation's decision. When it fails, or asks for more rows, what it changed is
// undone, and what others changed before it stays.
func (tx *Tx) try(op Op) (more missing, err error) {
	mark := len(tx.undo)
	tx.assumed, tx.guessed, tx.refused = tx.assumed[:0], tx.guessed[:0], nil
	if !op.Now.IsZero() {
		tx.newest = max(tx.newest, op.Now.UnixMicro())
	}
	defer func() {
		p := recover()
		if asked, ok := p.(missing); ok {
			more = asked
		}
		if p != nil || more != nil || err != nil {
			tx.rollback(mark)
		}
		if p != nil && more == nil {
			panic(p)
		}
	}()
	if err = op.Decide(tx); err == nil {
		err = tx.refused
	}
	for _, c := range tx.assumed {
		if err != nil || !c.dirty { // the insert will not find out whether it was absent
			more = append(more, c.key)
		}
	}
	return more, err
}

func (tx *Tx) rollback(mark int) {
	for _, s := range slices.Backward(tx.undo[mark:]) {
		s.c.state = s.before
	}
	tx.undo = tx.undo[:mark]
	tx.changed = slices.DeleteFunc(tx.changed, func(c *cell) bool { return !c.dirty })
}

// Write is one row to write.
type Write struct {
	Key Key
	// Row is the whole row; nil deletes.
	Row Row
	// Insert: the row was absent. When it is there by now, nothing is written: ErrRaced.
	Insert bool
	// Add: the numbers of Row are added to what is there; an absent row counts as zeros.
	Add bool
	// Old is the row as it was read; nil when it was absent, or when nobody has looked.
	Old Row
}

// Apply is what the write makes of the row that is there, absent as nil. Errors are ErrRaced and Overflow.
func (w Write) Apply(there Row) (Row, error) {
	if w.Insert && there != nil {
		return nil, ErrRaced
	}
	if !w.Add {
		return w.Row, nil
	}
	if sum, ok := Sum(w.Key.Table, there, w.Row); ok {
		return sum, nil
	}
	return nil, Overflow()
}

// Was is the version that the row has; 0 when it has none, or nobody has looked.
func (w Write) OldVersion() int64 {
	if w.Old == nil || !w.Key.Table.Versioned() {
		return 0
	}
	return w.Key.Table.version(w.Old)
}

// writes are the changes, in the order in which everybody takes locks.
func (tx *Tx) writes() []Write {
	out := make([]Write, 0, len(tx.changed))
	version := tx.Stamp()
	for _, c := range tx.changed {
		t := c.key.Table
		switch {
		case c.add != nil:
			out = append(out, Write{Key: c.key, Row: c.add, Add: true})
		case c.now != nil || c.was != nil:
			w := Write{Key: c.key, Row: c.now, Insert: c.was == nil}
			if len(c.was) > 0 {
				w.Old = c.was
			}
			if t.Versioned() && c.now != nil {
				c.now[len(c.now)-1] = N(version)
			}
			out = append(out, w)
		}
	}
	slices.SortFunc(out, func(a, b Write) int { return CompareKeys(a.Key, b.Key) })
	return out
}
