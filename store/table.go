package store

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Schema describes a table to a driver. [NewTable] creates it.
type Schema struct {
	Name    string
	Columns []Column
	Indexes []Index

	// Key is the number of leading columns that form the primary key. They are never NULL.
	Key int

	// Fixed is the number of leading columns that are immutable: they keep the values with which the
	// row was inserted. See also [Schema.Versioned].
	Fixed int

	// RarelyChanges reports that few rows are ever updated, so a driver should not reserve free space
	// for updates (in PostgreSQL, with a lower fillfactor).
	RarelyChanges bool

	// Sums reports whether the non-key columns are counters, updated with [Table.Add].
	Sums bool

	// Sequence is the name of the key column that records the order of inserts, if the table declares
	// one with [Columns.Sequence].
	Sequence string

	// Expiry is the retention policy, or nil if rows are kept forever.
	Expiry *Expiry
}

// Column describes a column. String columns are never NULL.
type Column struct {
	Name string
	Kind Kind
}

// Index is a secondary index, sorted by the columns in By and then by primary key. It omits rows
// whose first indexed column is NULL.
type Index struct {
	Name string
	By   []string
}

// Versioned reports whether the last column is a version that increases with every write. That is
// true of tables with mutable columns, except counter tables ([Columns.Sums]).
func (s *Schema) Versioned() bool { return s.Fixed < len(s.Columns) && !s.Sums }

// version returns the version of a row in a versioned table.
func (s *Schema) version(r Row) int64 { return r[len(r)-1].Int }

// Order returns the positions of the columns that an index sorts by, including the primary key
// columns that break ties. An empty name selects the primary key.
func (s *Schema) Order(index string) []int {
	out := make([]int, 0, maxKeyColumns)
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

// Of returns the primary key of r.
func (s *Schema) Of(r Row) Key { return s.At(r[:s.Key]...) }

// At returns the key with the given values. It panics unless there is one per primary key column.
func (s *Schema) At(values ...Value) Key {
	if len(values) != s.Key {
		panic(fmt.Sprintf("store: the primary key of table %s has %d columns, got %d values", s.Name, s.Key, len(values)))
	}
	k := Key{Table: s}
	copy(k.At[:], values)
	return k
}

// Table maps values of type T to rows. Declare it once, as a package-level variable.
type Table[T any] struct {
	*Schema
	columns func(*T, *Columns)
}

// NewTable declares a table. The columns function binds each column to a field of T. It is called
// for every row that is encoded or decoded and must always bind the same columns in the same order.
//
// NewTable panics if the primary key has more than five columns or an index uses an unknown column.
func NewTable[T any](name string, columns func(*T, *Columns), indexes ...Index) *Table[T] {
	s := &Schema{Name: name, Indexes: indexes}
	columns(new(T), &Columns{declare: s})
	switch {
	case s.Key == 0: // Columns.Key was not called, so every column is part of the key.
		s.Key = len(s.Columns)
		s.Fixed = s.Key
	case s.Fixed == 0: // Columns.Changes was not called, so every column is immutable.
		s.Fixed = len(s.Columns)
	case !s.Sums: // Counters are added to without a read, so they need no version.
		s.Columns = append(s.Columns, Column{Name: "row_version", Kind: Integer})
	}

	if s.Key > maxKeyColumns {
		panic(fmt.Sprintf("store: table %s has %d key columns; the limit is %d", name, s.Key, maxKeyColumns))
	}
	for _, ix := range indexes {
		if slices.Contains(s.Order(ix.Name), -1) {
			panic(fmt.Sprintf("store: index %s of table %s uses an unknown column", ix.Name, name))
		}
	}
	return &Table[T]{s, columns}
}

// Decode converts the row r to a T, or returns nil if r is nil. id identifies the database that r
// came from. It is copied to the field of T that [Columns.Installation] designates, if any.
func (t *Table[T]) Decode(id retrytype.InstallationID, r Row) *T {
	if r == nil {
		return nil
	}
	v := new(T)
	t.mapRow(v, Columns{read: r, id: id})
	return v
}

// DecodeInto is like [Table.Decode], but overwrites *v, so that a scan can reuse one value. r must not
// be nil.
func (t *Table[T]) DecodeInto(v *T, id retrytype.InstallationID, r Row) {
	*v = *new(T)
	t.mapRow(v, Columns{read: r, id: id})
}

// Find reads one row without locking it. It returns nil if the row does not exist.
func (t *Table[T]) Find(ctx context.Context, db DB, key ...Value) (*T, error) {
	got, err := db.Read(ctx, t.At(key...))
	if err != nil {
		return nil, err
	}
	return t.Decode(db.ID(), got[0]), nil
}

// Encode converts v to a row. The version, if any, is zero until the row is written.
func (t *Table[T]) Encode(v *T) Row {
	row := t.mapRow(v, Columns{write: make(Row, 0, len(t.Columns))})
	if t.Versioned() {
		row = append(row, N(0))
	}
	return row
}

// columnsPool reuses Columns values. Each is passed to a table's columns function and so escapes to
// the heap, which would otherwise cost an allocation per row.
var columnsPool = sync.Pool{New: func() any { return new(Columns) }}

// mapRow converts between v and a row by calling the columns function that was passed to
// [NewTable]. If start.read is set, it decodes that row into v. If start.write is set, it encodes v
// and returns the row.
func (t *Table[T]) mapRow(v *T, start Columns) Row {
	c := columnsPool.Get().(*Columns)
	defer columnsPool.Put(c)

	*c = start
	t.columns(v, c)
	return c.write
}

// Get returns a copy of the row, or nil if it does not exist. If the row has not been fetched yet,
// Get does not return: it unwinds [Op.Decide], which runs again once the row has been fetched.
func (t *Table[T]) Get(tx *Tx, key ...Value) *T {
	return t.Decode(tx.instance.id, tx.get(t.At(key...)))
}

// GetFresh is like [Table.Get] for a row that is probably absent and about to be inserted. It saves
// a round trip by assuming that the row is absent and letting the insert verify that. If the update
// does not insert the row, the row is fetched and [Op.Decide] runs again.
func (t *Table[T]) GetFresh(tx *Tx, key ...Value) *T {
	return t.Decode(tx.instance.id, tx.fresh(t.At(key...)))
}

// Put inserts or replaces the row with v's key. Immutable columns keep their stored values.
func (t *Table[T]) Put(tx *Tx, v *T) {
	r := t.Encode(v)
	tx.put(t.Of(r), r)
}

// Insert inserts v, whose key must be newly generated. Unlike [Table.Put], it does not read the row
// first.
func (t *Table[T]) Insert(tx *Tx, v *T) {
	r := t.Encode(v)
	tx.insert(t.Of(r), r)
}

// Add adds v's counters to the row, creating it if necessary. The row is not read, so concurrent
// additions do not conflict. The table must use [Columns.Sums].
func (t *Table[T]) Add(tx *Tx, v *T) {
	r := t.Encode(v)
	tx.add(t.Of(r), r)
}

// Delete reads the row and deletes it if it exists.
func (t *Table[T]) Delete(tx *Tx, key ...Value) { tx.put(t.At(key...), nil) }

// Drop deletes the row with the given key. Unlike [Table.Delete], it does not read the row first.
// Use it when the update does not depend on the row's contents.
func (t *Table[T]) Drop(tx *Tx, key ...Value) { tx.drop(t.At(key...)) }

// Columns maps a table's columns to struct fields, in the function passed to [NewTable]. That one
// function serves to declare the table, to encode a row and to decode a row.
type Columns struct {
	declare *Schema // nil while a row is encoded or decoded, when the methods that declare do nothing
	read    Row
	write   Row
	at      int
	id      retrytype.InstallationID

	optional bool
}

// Installation sets *p, when a row is decoded, to the ID of the database that the row came from
// (see [DB.ID]). It adds no column to the table.
func (c *Columns) Installation(p *retrytype.InstallationID) {
	if c.read != nil {
		*p = c.id
	}
}

// Key makes the columns declared before this call the primary key. Without a call to Key, all
// columns are part of the primary key.
func (c *Columns) Key() {
	if c.declare != nil {
		c.declare.Key = len(c.declare.Columns)
	}
}

// Changes makes the columns declared after this call mutable. By default, all columns are
// immutable: they keep the values with which the row was inserted.
func (c *Columns) Changes() {
	if c.declare != nil {
		c.declare.Fixed = len(c.declare.Columns)
	}
}

// ChangesRarely makes the columns declared after this call mutable, like [Columns.Changes], and
// tells the driver that few rows are ever updated.
func (c *Columns) ChangesRarely() {
	if c.declare != nil {
		c.Changes()
		c.declare.RarelyChanges = true
	}
}

// Optional makes the [Int] and [Raw] columns declared after this call NULL when they are zero, which
// takes no space. Such columns cannot be part of the primary key.
func (c *Columns) Optional() { c.optional = true }

// ShardKey maps *p to the column shard_key. A sharded database uses that column to keep the row on the
// same shard as the application's rows. Call ShardKey before [Columns.Changes].
//
// If *p is empty in a new row, a driver that shards stores the transaction's shard key instead. With
// other drivers an empty *p is stored as NULL, which takes no space.
func (c *Columns) ShardKey(p *string) {
	defer func(before bool) { c.optional = before }(c.optional)
	c.optional = true
	Raw(c, "shard_key", p)
}

// Sums makes the integer columns declared after this call counters, which [Table.Add] increments
// without reading the row. Call it directly after [Columns.Key].
func (c *Columns) Sums() {
	if c.declare != nil {
		c.Changes() // a counter is a mutable column
		c.declare.Sums = true
	}
}

// column handles one column according to what c is being used for. When declaring a table it adds
// the column to the schema, and when encoding a row it appends v. When decoding a row it returns
// the stored value and true.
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

// orNull returns NULL in place of a zero v if the column is optional; see [Columns.Optional].
func (c *Columns) orNull(v Value) Value {
	if c.optional && v.Int == 0 && v.Text == "" {
		return Value{}
	}
	return v
}

// Text maps the string field *p to a text column. Values must be valid UTF-8 without NUL bytes.
func Text[T ~string](c *Columns, name string, p *T) {
	if v, ok := c.column(name, String, S(*p)); ok {
		*p = T(v.Text)
	}
}

// Raw maps the string field *p to a binary column. Use it for input that may not be valid UTF-8.
func Raw[T ~string](c *Columns, name string, p *T) {
	if v, ok := c.column(name, Blob, c.orNull(Value{Kind: Blob, Text: string(*p)})); ok {
		*p = T(v.Text)
	}
}

// Int maps the field *p to a 64-bit integer column.
func Int[T ~int | ~int64](c *Columns, name string, p *T) {
	if v, ok := c.column(name, Integer, c.orNull(N(*p))); ok {
		*p = T(v.Int)
	}
}

// Sequence maps the field *p to a key column that records the order of inserts. Set the field to
// [Tx.Stamp] before inserting a row.
//
// The PostgreSQL and MySQL drivers replace a positive value with the next number of a database
// sequence, because timestamps from several hosts do not reflect the order in which the
// application's row locks serialize transactions. Use [DB.List] to find the stored key. Zero and
// negative values are stored unchanged.
func (c *Columns) Sequence(name string, p *int64) {
	if c.declare != nil {
		c.declare.Sequence = name
	}
	Int(c, name, p)
}

// Bool maps the boolean field *p to an integer column that holds 0 or 1.
func (c *Columns) Bool(name string, p *bool) {
	n := 0
	if *p {
		n = 1
	}
	// When a row is encoded, Int reads n. When one is decoded, it overwrites n.
	Int(c, name, &n)
	*p = n != 0
}

// Time maps the field *p to a column of Unix microseconds, decoded in UTC. The zero time is NULL.
func (c *Columns) Time(name string, p *time.Time) {
	v := Value{}
	if !p.IsZero() {
		v = N(p.UnixMicro())
	}
	// column stores v when a row is encoded. ok is true only when a row is decoded.
	if v, ok := c.column(name, Integer, v); ok {
		*p = time.Time{}
		if v.Kind != Null {
			*p = time.UnixMicro(v.Int).UTC()
		}
	}
}

// Bytes maps the field *p to a binary column. A nil slice is stored as NULL.
func (c *Columns) Bytes(name string, p *[]byte) {
	v := Value{}
	if *p != nil {
		v = Value{Kind: Blob, Text: string(*p)}
	}
	// column stores v when a row is encoded. ok is true only when a row is decoded.
	if v, ok := c.column(name, Blob, v); ok {
		*p = nil
		if v.Kind != Null {
			*p = append([]byte{}, v.Text...)
		}
	}
}

// rows runs the query on db without passing it strings that have a NUL byte or invalid UTF-8. Such
// a string in l.Prefix matches no rows, and in l.After it is cut off before the first bad byte.
func (l List) rows(ctx context.Context, db DB) ([]Row, error) {
	invalid := func(v Value) bool { return !v.storable() }
	if l.Limit <= 0 || slices.ContainsFunc(l.Prefix, invalid) {
		return nil, nil
	}
	if i := slices.IndexFunc(l.After, invalid); i >= 0 {
		l.After = slices.Clone(l.After[:i+1])
		l.After[i].Text = storablePart(l.After[i].Text)
	}
	return db.List(ctx, l)
}

// Rows returns up to l.Limit rows in index order, so none if l.Limit is zero. l.Table is ignored.
func (t *Table[T]) Rows(ctx context.Context, db DB, l List) ([]*T, error) {
	l.Table = t.Schema
	rows, err := l.rows(ctx, db)
	out := make([]*T, len(rows))
	for i, r := range rows {
		out[i] = t.Decode(db.ID(), r)
	}
	return out, err
}

// Each calls f for each row in index order until f returns false. l.Limit is the page size and
// defaults to 500. Concurrent changes may or may not be visible.
func (t *Table[T]) Each(ctx context.Context, db DB, l List, f func(*T) bool) error {
	l.Table = t.Schema
	l.Limit = cmp.Or(l.Limit, 500)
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
		l.After = rows[len(rows)-1].Pick(t.Order(l.Index))
	}
}

// Count returns the number of rows whose primary key starts with prefix, and their smallest value
// in the named integer column, or NULL if none has a value. SQL drivers run one aggregate query;
// other drivers list the rows.
func (t *Table[T]) Count(ctx context.Context, db DB, column string, prefix ...Value) (int64, Value, error) {
	at := slices.IndexFunc(t.Columns, func(c Column) bool { return c.Name == column })
	if at < 0 || t.Columns[at].Kind != Integer {
		return 0, Value{}, Invalid("store: table " + t.Name + " has no integer column " + column)
	}

	// A driver that can aggregate fills in sum and returns no rows, so the callback never runs.
	// With other drivers the callback computes sum, and MaxBlob avoids fetching binary values.
	sum := &Summary{Column: column}
	err := t.Each(ctx, db, List{Prefix: prefix, MaxBlob: 1, Summary: sum}, func(v *T) bool {
		sum.Rows++
		value := t.Encode(v)[at]
		smallest := sum.Min.Kind == Null || value.Int < sum.Min.Int
		if value.Kind != Null && smallest {
			sum.Min = value
		}
		return true
	})
	return sum.Rows, sum.Min, err
}
