package store

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/retryproof/retryproof/retrytype"
)

// Kind is the type of a column or value.
type Kind uint8

// The types of a column value. Drivers may persist these numbers, so they must not change.
const (
	Null Kind = iota
	Integer
	String
	Blob
)

// Value is the content of one column. Values are comparable with ==. The zero Value is NULL.
type Value struct {
	Kind Kind
	// Int holds the number if Kind is Integer.
	Int int64
	// Text holds the string if Kind is String, or the bytes if Kind is Blob.
	Text string
}

// S returns a String value, for use in keys and cursors.
func S[T ~string](text T) Value { return Value{Kind: String, Text: string(text)} }

// N returns an Integer value, for use in keys and cursors.
func N[T ~int | ~int64](number T) Value { return Value{Kind: Integer, Int: int64(number)} }

// Compare orders values of one column: NULL first, integers numerically, strings bytewise.
func Compare(a, b Value) int {
	switch {
	case a.Kind != b.Kind:
		return cmp.Compare(a.Kind, b.Kind)
	case a.Int != b.Int:
		return cmp.Compare(a.Int, b.Int)
	}
	return strings.Compare(a.Text, b.Text)
}

// Row holds one value per column. A row passed to or returned by a driver must not be modified.
type Row []Value

// Pick returns the values at the given column positions. With the positions from [Schema.Order],
// the result is a cursor for [List.After].
func (r Row) Pick(columns []int) []Value {
	out := make([]Value, len(columns))
	for i, c := range columns {
		out[i] = r[c]
	}
	return out
}

// maxKeyColumns is the maximum number of primary key columns.
const maxKeyColumns = 5

// Key identifies a row. It is comparable. Create one with [Schema.At].
type Key struct {
	Table *Schema
	At    [maxKeyColumns]Value
}

// Values returns the values of the primary key columns.
func (k Key) Values() []Value { return k.At[:k.Table.Key] }

// CompareKeys orders keys by table name, then by value. Locking in this order avoids deadlocks.
func CompareKeys(a, b Key) int {
	if a.Table != b.Table {
		return strings.Compare(a.Table.Name, b.Table.Name)
	}
	for i := range a.Table.Key {
		if c := Compare(a.At[i], b.At[i]); c != 0 {
			return c
		}
	}
	return 0
}

// storable reports whether every driver can store v. Only a String with a NUL byte or invalid UTF-8
// cannot be stored.
func (v Value) storable() bool {
	return v.Kind != String || v.Text == "" || retrytype.CheckText("", v.Text) == nil
}

// valid reports whether a row with this key could be stored, that is, whether the key's String
// values are valid UTF-8 without NUL bytes.
func (k Key) valid() bool {
	return !slices.ContainsFunc(k.Values(), func(v Value) bool { return !v.storable() })
}

// storablePart returns text up to its first NUL byte or invalid UTF-8 sequence.
func storablePart(text string) string {
	for i, c := range text {
		_, size := utf8.DecodeRuneInString(text[i:])
		malformed := c == utf8.RuneError && size == 1
		if c == 0 || malformed {
			return text[:i]
		}
	}
	return text
}
