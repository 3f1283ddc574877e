package store

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/retryproof/retryproof/internal/core"
)

// Kind is what a column holds.
type Kind uint8

// The kinds of columns, and Null for a value that is not there. Databases may hold these numbers, so
// they never change.
const (
	Null Kind = iota
	Integer
	String
	Blob
)

// Value is one column of one row. The zero Value is NULL. Values of one kind are equal when ==
// says so.
type Value struct {
	Kind Kind
	// Int is the value of an Integer, 64 bits.
	Int int64
	// Text is the value of a String, or the bytes of a Blob.
	Text string
}

// S is the value of a text, N that of a number: for keys and positions.
func S[T ~string](text T) Value { return Value{Kind: String, Text: string(text)} }

// N is the value of a number.
func N[T ~int | ~int64](number T) Value { return Value{Kind: Integer, Int: int64(number)} }

// Compare orders values of one column: NULL first, then numbers by size and texts by their bytes.
func Compare(a, b Value) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Int, b.Int), strings.Compare(a.Text, b.Text))
}

// Row is the values of a table's columns, in their order. Nobody changes a row that was handed
// over.
type Row []Value

// Pick gives the values of some columns: with those of an order, the row's position there.
func (r Row) Pick(columns []int) []Value {
	out := make([]Value, len(columns))
	for i, c := range columns {
		out[i] = r[c]
	}
	return out
}

// By orders rows by some columns, such as those of Schema.Order.
func By(order []int) func(a, b Row) int {
	return func(a, b Row) int {
		for _, i := range order {
			if c := Compare(a[i], b[i]); c != 0 {
				return c
			}
		}
		return 0
	}
}

// ComparePart orders a row and a position, which has values of the first columns of the order.
func ComparePart(row Row, part []Value, order []int) int {
	for i, v := range part {
		if c := Compare(row[order[i]], v); c != 0 {
			return c
		}
	}
	return 0
}

// MaxKey is how many columns a primary key has at most.
const MaxKey = 4

// Key names a row of a table.
type Key struct {
	Table *Schema
	At    [MaxKey]Value
}

// Values are the columns of the key.
func (k Key) Values() []Value { return k.At[:k.Table.Key] }

// CompareKeys orders keys by table and value. Everybody takes locks in this order.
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

// storable reports whether every driver can hold the value.
func (v Value) storable() bool { return v.Kind != String || core.IsText(v.Text) }

// exists reports whether a row with this key is possible at all.
func (k Key) exists() bool {
	return !slices.ContainsFunc(k.Values(), func(v Value) bool { return !v.storable() })
}

// storablePart is the text up to what no driver can hold.
func storablePart(text string) string {
	for i, c := range text {
		if _, n := utf8.DecodeRuneInString(text[i:]); c == 0 || c == utf8.RuneError && n == 1 {
			return text[:i]
		}
	}
	return text
}
