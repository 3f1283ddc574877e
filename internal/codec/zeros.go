package codec

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// marked is the stored form of a value that has explicit zeros: fields that are set although their
// JSON is zero, such as a pointer to 0. [Decode] lets a later release drop a stored field that is
// zero, because that normally means "not set". An explicit zero carries information, but its JSON
// looks the same, so it is listed separately.
//
// Zeros is a tree of the names of those fields, such as {"lines":{"discount":0}}. It has neither
// indexes nor map keys, which a client could choose, and so is no larger than the value.
type marked struct {
	Zeros any             `json:"$zeros"`
	Value json.RawMessage `json:"value"`
}

func isMarked(data []byte) bool { return bytes.HasPrefix(data, []byte(`{"$zeros":`)) }

// Plain returns stored JSON without the names of its explicit zeros, for a reader that lacks the type.
func Plain(data []byte) []byte {
	var m marked
	if isMarked(data) && json.Unmarshal(data, &m) == nil {
		return m.Value
	}
	return data
}

// mark returns the stored form of the JSON data. decoded points to the value that data decodes to.
//
// The stored form is normally data itself. If the value has explicit zeros, such as a pointer to 0,
// mark wraps data in a [marked] that lists them. In JSON they look like unset fields, which [Decode]
// may drop. The list makes Decode fail instead, if a later release's type cannot hold them.
func mark(data []byte, decoded any) ([]byte, error) {
	var fields fieldTree
	fields.add(reflect.ValueOf(decoded))
	// data may itself begin like a marked value, if it is a map with the key "$zeros". It must then be
	// wrapped even without explicit zeros, or Decode would mistake it for the wrapper.
	if !fields.hasZero && !isMarked(data) {
		return data, nil
	}
	return marshal(marked{Zeros: fields.zeros(), Value: data})
}

// decodeMarked reverses mark, and decodes the wrapped JSON into pointer. It fails if the decoded value
// has lost one of the listed explicit zeros, as when that field has been removed from the type.
func decodeMarked(data []byte, pointer any) error {
	var m marked
	if err := json.Unmarshal(data, &m); err != nil {
		return err
	}
	if err := decodeJSON(m.Value, pointer); err != nil {
		return err
	}

	var fields fieldTree
	fields.add(reflect.ValueOf(pointer))
	if path := fields.firstMissing(m.Zeros); path != nil {
		return lossError(pointer, path)
	}
	return nil
}

// fieldTree holds the fields that are set in a decoded value. All elements of a slice or map share
// one node.
type fieldTree struct {
	fields map[string]*fieldTree // by lower-case name, because encoding/json ignores case

	hasZero bool // this field, or one below it, is an explicit zero
	open    bool // its type declares no fields, and keeps whatever it is given
}

// add adds the fields that are set in v to the tree n, and notes which of them are explicit zeros,
// such as a pointer to 0. It reports whether the JSON of v is a zero value.
func (n *fieldTree) add(v reflect.Value) (zero bool) {
	if marshalsItself(v) {
		return n.addMarshaler(v)
	}

	zero = true
	switch v.Kind() {
	case reflect.Pointer:
		return v.IsNil() || n.add(v.Elem())

	case reflect.Interface:
		n.open = true
		return isZero(v.Interface())

	case reflect.Struct:
		eachField(v, func(name string, value reflect.Value) {
			if !isUnset(value) {
				field := n.field(name)
				zero = n.note(field, field.add(value)) && zero
			}
		})
		return zero

	case reflect.Map:
		n.open = n.open || isScalar(v.Type().Elem())
		for _, element := range v.Seq2() {
			zero = n.add(element) && zero
		}
		return zero

	case reflect.Slice, reflect.Array:
		if !isScalar(v.Type().Elem()) {
			for i := range v.Len() {
				n.add(v.Index(i))
			}
		}
		return v.Len() == 0
	}
	return v.IsZero() || isZero(v.Interface()) // the latter for a json.Number
}

// addMarshaler is [fieldTree.add] for a value with its own marshal method. Its Go fields may differ
// from its JSON, so the fields are read from the method's output. If that output is random, as with
// encryption, or the type declares no fields, n is marked as open: it accepts any explicit zero.
func (n *fieldTree) addMarshaler(v reflect.Value) (zero bool) {
	data, varies, _ := encodeAndCompare(v, marshal) // decodeJSON has encoded this value
	if varies != steady {
		n.open = true
		return false
	}

	var generic any
	_ = unmarshal(data, &generic, true)
	if isScalar(v.Type()) || holdsAnyJSON(v.Type()) {
		n.open = true
		return isZero(generic)
	}
	return n.addJSON(generic)
}

// addJSON is [fieldTree.add] for generic JSON, in which every member of an object counts as set.
func (n *fieldTree) addJSON(v any) (zero bool) {
	switch v := v.(type) {
	case map[string]any:
		zero = true
		for name, member := range v { // order: irrelevant to a set
			field := n.field(name)
			zero = n.note(field, field.addJSON(member)) && zero
		}
		return zero
	case []any:
		for _, element := range v {
			n.addJSON(element)
		}
	}
	return isZero(v)
}

func (n *fieldTree) field(name string) *fieldTree {
	if n.fields == nil {
		n.fields = map[string]*fieldTree{}
	}
	name = strings.ToLower(name)
	if n.fields[name] == nil {
		n.fields[name] = new(fieldTree)
	}
	return n.fields[name]
}

// note records that field, a child of n, is set. If its JSON is zero, the field is an explicit zero.
// n.hasZero is set if there is an explicit zero in or below field. note returns zero unchanged.
func (n *fieldTree) note(field *fieldTree, zero bool) bool {
	field.hasZero = field.hasZero || zero
	n.hasZero = n.hasZero || field.hasZero
	return zero
}

// zeros returns the value for marked.Zeros: nested maps of the names of the fields that lead to an
// explicit zero, with 0 at each leaf.
func (n *fieldTree) zeros() any {
	names := map[string]any{}
	for name, field := range n.fields { // order: encoding/json sorts
		if field.hasZero {
			names[name] = field.zeros()
		}
	}
	if len(names) == 0 {
		return 0
	}
	return names
}

// firstMissing returns the path of the first explicit zero in zeros, a stored marked.Zeros, that
// the decoded value n has not kept. It returns nil if it has kept all.
func (n *fieldTree) firstMissing(zeros any) jsonPath {
	if n.open {
		return nil
	}

	names, _ := zeros.(map[string]any)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		field := n.field(name)
		if path := field.firstMissing(names[name]); path != nil {
			return append(path, "."+name)
		}

		_, hasFields := names[name].(map[string]any)
		if !hasFields && !field.hasZero && !field.open {
			return jsonPath{"." + name}
		}
	}
	return nil
}

// isScalar reports whether t is a boolean, a number or a string.
func isScalar(t reflect.Type) bool {
	return t.Kind() <= reflect.Complex128 || t.Kind() == reflect.String
}

// holdsAnyJSON reports whether t is like json.RawMessage or map[string]any.
func holdsAnyJSON(t reflect.Type) bool {
	if t.Kind() != reflect.Slice && t.Kind() != reflect.Map {
		return false
	}
	return isScalar(t.Elem()) || t.Elem().Kind() == reflect.Interface
}
