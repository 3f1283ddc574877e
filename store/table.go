package store

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Schema is what a driver must know of a table.
type Schema struct {
	Name    string
	Columns []Column
	// Key is how many columns, from the first, are the primary key; none of them is NULL.
	Key int
	// Fixed is how many columns, from the first, never change after the insert. When there are
	// others, the last column is the row's version, which every write raises; see Versioned.
	Fixed int
	// Sums says that the columns behind the key are numbers that are only added to, by Add.
	Sums    bool
	Indexes []Index
	// Expiry says when rows are not needed any more. Defaults to never.
	Expiry *Expiry
}

// Column is one column of a table. A String is never NULL.
type Column struct {
	Name string
	Kind Kind
}

// Index orders a table by columns, and rows that are equal there by their key. A row whose first
// indexed column is NULL is not in it.
type Index struct {
	Name string
	By   []string
}

// Versioned reports whether rows can change, so that the last column is their version.
func (s *Schema) Versioned() bool { return s.Fixed < len(s.Columns) && !s.Sums }

// version is that of a row of a versioned table.
func (s *Schema) version(r Row) int64 { return r[len(r)-1].Int }

// Order are the positions of the columns that an index sorts by, all of them; those of the key
// when index is empty.
func (s *Schema) Order(index string) []int {
	var out []int
	if i := slices.IndexFunc(s.Indexes, func(ix Index) bool { return ix.Name == index }); i >= 0 {
		for _, name := range s.Indexes[i].By {
			out = append(out, slices.IndexFunc(s.Columns, func(c Column) bool { return c.Name == name }))
		}
	}
	for i := range s.Key {
		if !slices.Contains(out, i) {
			out = append(out, i)
		}
	}
	return out
}

// Of is the key of a row.
func (s *Schema) Of(r Row) Key { return s.At(r[:s.Key]...) }

// At is the key with these values, one for each column of the primary key.
func (s *Schema) At(values ...Value) Key {
	if len(values) != s.Key {
		panic(fmt.Sprintf("store: the key of %s has %d columns, got %d", s.Name, s.Key, len(values)))
	}
	k := Key{Table: s}
	copy(k.At[:], values)
	return k
}

// Table keeps values of T as rows. Declare it once, beside the code that uses it.
type Table[T any] struct {
	*Schema
	columns func(*T, *Columns)
}

// NewTable declares a table. columns maps each column to its place in a T; it runs for every row
// that is read or written, and always names the same columns. Sums makes a table of sums. It
// panics when the declaration is wrong.
func NewTable[T any](name string, columns func(*T, *Columns), indexes ...Index) *Table[T] {
	s := &Schema{Name: name, Indexes: indexes}
	columns(new(T), &Columns{declare: s})
	switch {
	case s.Key == 0:
		s.Key = len(s.Columns)
		s.Fixed = s.Key
	case s.Fixed == 0:
		s.Fixed = len(s.Columns)
	case !s.Sums:
		s.Columns = append(s.Columns, Column{"row_version", Integer})
	}
	if s.Key > MaxKey {
		panic(fmt.Sprintf("store: the key of %s has %d columns, at most %d are possible", name, s.Key, MaxKey))
	}
	for _, ix := range indexes {
		if slices.Contains(s.Order(ix.Name), -1) {
			panic(fmt.Sprintf("store: index %s of %s names a column that is not there", ix.Name, name))
		}
	}
	return &Table[T]{s, columns}
}

// Decode is the value of a row of the database with that id; nil for an absent one.
func (t *Table[T]) Decode(id core.InstallationID, r Row) *T {
	if r == nil {
		return nil
	}
	v := new(T)
	t.columns(v, &Columns{read: r, id: id})
	return v
}

// Find reads one value, without a decision; nil when it is absent.
func (t *Table[T]) Find(ctx context.Context, db DB, key ...Value) (*T, error) {
	got, err := db.Read(ctx, t.At(key...))
	if err != nil {
		return nil, err
	}
	return t.Decode(db.ID(), got[0]), nil
}

// Encode is the row of a value. Where rows have a version, the Tx sets it.
func (t *Table[T]) Encode(v *T) Row {
	c := Columns{write: make(Row, 0, len(t.Columns))}
	t.columns(v, &c)
	if t.Versioned() {
		c.write = append(c.write, N(0))
	}
	return c.write
}

// Get is the row in a decision; nil when it is absent. It is the caller's to change and to Put.
// When the row was not read yet, Get does not return: the decision is made again with it.
func (t *Table[T]) Get(tx *Tx, key ...Value) *T { return t.Decode(tx.on.id, tx.get(t.At(key...))) }

// GetFresh is Get for a row that is most likely absent and is then inserted, which finds out
// whether it is: no trip is spent on looking. Where the decision does not insert it, it is read
// after all.
func (t *Table[T]) GetFresh(tx *Tx, key ...Value) *T {
	return t.Decode(tx.on.id, tx.fresh(t.At(key...)))
}

// Put inserts or replaces the row with v's key. The columns before Changes keep what they had.
func (t *Table[T]) Put(tx *Tx, v *T) {
	r := t.Encode(v)
	tx.put(t.Of(r), r)
}

// Insert is Put for a row whose key has just been made: nobody looks first whether it is there.
func (t *Table[T]) Insert(tx *Tx, v *T) {
	r := t.Encode(v)
	tx.insert(t.Of(r), r)
}

// Add adds the numbers of v to those of the row, or makes it with them. Nobody decides on such a
// row, so it is never read first, and many can add at once.
func (t *Table[T]) Add(tx *Tx, v *T) {
	r := t.Encode(v)
	tx.add(t.Of(r), r)
}

// Delete removes the row if it is there.
func (t *Table[T]) Delete(tx *Tx, key ...Value) { tx.put(t.At(key...), nil) }

// Drop is Delete for a row that nobody decides on, so that it is not read first.
func (t *Table[T]) Drop(tx *Tx, key ...Value) { tx.drop(t.At(key...)) }

// Columns maps the columns of a row to the fields of a value, in either direction.
type Columns struct {
	declare *Schema
	read    Row
	write   Row
	at      int
	id      core.InstallationID
}

// Installation gives the id of the database that holds the row. It takes no column.
func (c *Columns) Installation(p *core.InstallationID) {
	if c.read != nil {
		*p = c.id
	}
}

// Key ends the primary key: the columns so far. Without it all columns are.
func (c *Columns) Key() {
	if c.declare != nil {
		c.declare.Key = len(c.declare.Columns)
	}
}

// Changes begins the columns that may change after the insert. Without it none does.
func (c *Columns) Changes() {
	if c.declare != nil {
		c.declare.Fixed = len(c.declare.Columns)
	}
}

// Sums begins numbers that are only added to; see Table.Add.
func (c *Columns) Sums() {
	if c.declare != nil {
		c.Changes()
		c.declare.Sums = true
	}
}

// column gives the value to read, or takes that to write.
func (c *Columns) column(name string, kind Kind, v Value) (Value, bool) {
	switch {
	case c.declare != nil:
		c.declare.Columns = append(c.declare.Columns, Column{name, kind})
		return v, false
	case c.read != nil:
		c.at++
		return c.read[c.at-1], true
	}
	c.write = append(c.write, v)
	return v, false
}

// Text maps a text column.
func Text[T ~string](c *Columns, name string, p *T) {
	if v, ok := c.column(name, String, S(*p)); ok {
		*p = T(v.Text)
	}
}

// Raw maps a text that may be no UTF-8, such as what came from outside, as bytes.
func Raw[T ~string](c *Columns, name string, p *T) {
	if v, ok := c.column(name, Blob, Value{Kind: Blob, Text: string(*p)}); ok {
		*p = T(v.Text)
	}
}

// Int maps a number column.
func Int[T ~int | ~int64](c *Columns, name string, p *T) {
	if v, ok := c.column(name, Integer, N(*p)); ok {
		*p = T(v.Int)
	}
}

// Bool maps a column that is 1 or 0.
func (c *Columns) Bool(name string, p *bool) {
	n := 0
	if *p {
		n = 1
	}
	Int(c, name, &n)
	*p = n != 0
}

// Time maps a time in microseconds since 1970; the zero time is NULL.
func (c *Columns) Time(name string, p *time.Time) {
	v := Value{}
	if !p.IsZero() {
		v = N(p.UnixMicro())
	}
	if v, ok := c.column(name, Integer, v); ok {
		*p = time.Time{}
		if v.Kind != Null {
			*p = time.UnixMicro(v.Int).UTC()
		}
	}
}

// Bytes maps a column of bytes; nil is NULL.
func (c *Columns) Bytes(name string, p *[]byte) {
	v := Value{}
	if *p != nil {
		v = Value{Kind: Blob, Text: string(*p)}
	}
	if v, ok := c.column(name, Blob, v); ok {
		*p = nil
		if v.Kind != Null {
			*p = append([]byte{}, v.Text...)
		}
	}
}

// rows asks the driver for what it can answer. No row begins with a text that none can have; a
// position may.
func (l List) rows(ctx context.Context, db DB) ([]Row, error) {
	impossible := func(v Value) bool { return !v.storable() }
	if l.Limit <= 0 || slices.ContainsFunc(l.Prefix, impossible) {
		return nil, nil
	}
	if i := slices.IndexFunc(l.After, impossible); i >= 0 {
		l.After = slices.Clone(l.After[:i+1])
		l.After[i].Text = storablePart(l.After[i].Text)
	}
	return db.List(ctx, l)
}

// Rows lists values. It sets l.Table.
func (t *Table[T]) Rows(ctx context.Context, db DB, l List) ([]*T, error) {
	l.Table = t.Schema
	rows, err := l.rows(ctx, db)
	out := make([]*T, len(rows))
	for i, r := range rows {
		out[i] = t.Decode(db.ID(), r)
	}
	return out, err
}

// Each reads values in the order of l's index, page by page, until f returns false or none is
// left. l.Limit is the size of a page. What changes meanwhile may be seen or not.
func (t *Table[T]) Each(ctx context.Context, db DB, l List, f func(*T) bool) error {
	l.Table = t.Schema
	l.Limit = cmp.Or(l.Limit, 500)
	order := t.Order(l.Index)
	for {
		rows, err := l.rows(ctx, db)
		if err != nil {
			return err
		}
		for _, r := range rows {
			if !f(t.Decode(db.ID(), r)) {
				return nil
			}
		}
		if len(rows) < l.Limit {
			return nil
		}
		l.After = rows[len(rows)-1].Pick(order)
	}
}

// Count counts rows and gives the least value of a column, NULL when there is none.
func (t *Table[T]) Count(ctx context.Context, db DB, column string) (n int64, least Value, err error) {
	at := slices.IndexFunc(t.Columns, func(c Column) bool { return c.Name == column })
	err = t.Each(ctx, db, List{}, func(v *T) bool {
		n++
		if value := t.Encode(v)[at]; value.Kind != Null && (least.Kind == Null || Compare(value, least) < 0) {
			least = value
		}
		return true
	})
	return n, least, err
}
