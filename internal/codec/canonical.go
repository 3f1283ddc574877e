package codec

import (
	"cmp"
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/retryproof/retryproof/internal/strictjson"
)

// Canonical returns the bytes that identify v across releases. They are like those of [Encode], but
// depend neither on the order of a struct's fields nor on fields with a zero value. A pointer to
// zero and a map entry that is zero still differ from absence. Times are compared as instants, and
// embedded JSON as by [strictjson.Canonical]. v must be encodable.
//
// The result contains the plaintext of values that encrypt themselves, so it must never be stored.
func Canonical[T any](v T) ([]byte, error) { return CanonicalFrom(&v) }

// CanonicalFrom is [Canonical] for the value that pointer points to.
func CanonicalFrom(pointer any) (_ []byte, err error) {
	defer recoverMethod(&err)
	var c canonicalizer
	v := reflect.ValueOf(pointer).Elem()

	switch p := pointer.(type) {
	case *time.Time:
		return Encode(p.UTC())
	case binary:
		data, varies, err := encodeAndCompare(v, marshalBinary)
		if varies == steady {
			return data, err
		}
		return c.encode(c.plaintext(v))
	}
	if _, ok := binaryEnvelope(pointer); ok {
		return c.encode(c.plaintext(v))
	}
	return c.encode(c.value(v))
}

// maxPlaintextDepth ends a cycle among fields that encoding/json has not visited.
const maxPlaintextDepth = 1000

// canonicalizer copies a value, with each struct replaced by a map, whose keys encoding/json sorts.
type canonicalizer struct {
	onlyPlaintext bool // replace with null whatever is outside the values with a random encoding

	found int // how many such values have been copied
	depth int // levels below the outermost such value, or 0 outside one
	err   error
}

// encode returns the canonical JSON of copied, a result of c's other methods, or the error that
// they have recorded.
func (c *canonicalizer) encode(copied any) ([]byte, error) {
	if c.err != nil {
		return nil, c.err
	}
	data, err := marshal(copied)
	if err != nil { // as for a set of structs, whose map has no JSON
		return nil, errors.Join(err, errNotData)
	}
	if normalized, err := strictjson.Canonical(data); err == nil {
		return normalized, nil
	}
	return data, nil // ambiguous JSON, as with a repeated member, equals only itself
}

// value returns the copy of v from which its canonical JSON is made. A value with a marshal method
// is represented by that method's output, unless the output is random, as with encryption. Its
// fields in memory are then copied instead. An error is recorded in c.err.
func (c *canonicalizer) value(v reflect.Value) any {
	if c.err != nil {
		return nil
	}
	if !marshalsItself(v) {
		return c.contents(v)
	}

	data, varies, err := encodeAndCompare(v, marshal)
	if err != nil {
		c.err = err
		return nil
	}
	if varies == shuffled && c.skipsLeaves() {
		return nil
	}
	if varies != steady {
		return c.plaintext(v)
	}
	// Inside an encrypted value (c.depth > 0), do not trust a marshal method that has no matching
	// unmarshal method. It may only print a mask for logs, which is not the data that is encrypted.
	if c.depth > 0 && !isUnmarshaler(v.Type()) {
		return c.plaintext(v)
	}
	return c.leaf(inUTC(data))
}

// plaintext returns what identifies a value whose encoding differs each time, as with encryption:
// the result of its Fingerprint method, or else a copy of its fields in memory.
func (c *canonicalizer) plaintext(v reflect.Value) any {
	c.found++
	if custom, ok := pointerToCopy(v).Interface().(fingerprinter); ok {
		return custom.Fingerprint()
	}
	if !isData(v.Type(), map[reflect.Type]bool{}) {
		c.err = errNotData
		return nil
	}

	c.depth++
	defer func() { c.depth-- }()
	return c.contents(v)
}

// contents copies v without calling its own marshal method.
func (c *canonicalizer) contents(v reflect.Value) any {
	if c.depth > maxPlaintextDepth {
		c.err = errNotData
		return nil
	}
	if c.depth > 0 {
		c.depth++
		defer func() { c.depth-- }()
	}

	switch t := v.Type(); t.Kind() {
	case reflect.Struct:
		return c.fields(v)

	case reflect.Pointer, reflect.Interface:
		if v.IsNil() {
			return nil
		}
		return c.value(v.Elem())

	case reflect.Map:
		entries := reflect.MakeMap(reflect.MapOf(t.Key(), reflect.TypeFor[any]()))
		for key, value := range v.Seq2() {
			entries.SetMapIndex(key, reflect.ValueOf(new(c.value(value))).Elem())
		}
		return entries.Interface()

	case reflect.Slice, reflect.Array:
		if t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8 {
			break
		}
		elements, before := make([]any, v.Len()), c.found
		for i := range elements {
			elements[i] = c.value(v.Index(i))
		}
		if c.found == before { // in an interface, it may stand for a marshaler, which is a leaf
			return c.leaf(elements)
		}
		return elements

	case reflect.String:
		// JSON replaces invalid bytes, but a ciphertext keeps them.
		if c.depth > 0 && !utf8.ValidString(v.String()) {
			return []any{[]byte(v.String())}
		}
	}
	return c.leaf(withoutMarshaler(v))
}

// fields copies the non-zero fields of the struct v to a map. Inside a value with a random encoding
// (c.depth > 0), that includes the fields that JSON omits.
func (c *canonicalizer) fields(v reflect.Value) map[string]any {
	each := eachField
	if c.depth > 0 {
		each = eachFieldInMemory
	}

	members := map[string]any{}
	each(v, func(name string, value reflect.Value) {
		if !isUnset(value) {
			members[name] = c.value(value)
		}
	})
	return members
}

// leaf returns the copy of a value that is not taken apart any further. That is v itself, or nil if
// only plaintext is wanted and v is outside every value with a random encoding.
func (c *canonicalizer) leaf(v any) any {
	if c.skipsLeaves() {
		return nil
	}
	return v
}

func (c *canonicalizer) skipsLeaves() bool { return c.onlyPlaintext && c.depth == 0 }

// withoutMarshaler returns a scalar or a slice of bytes in a type that has no marshal method.
func withoutMarshaler(v reflect.Value) any {
	switch {
	case !isMarshaler(v.Type()) && checkNewMethods(v.Type()) == nil:
	case v.Kind() == reflect.String:
		return v.String()
	case v.Kind() == reflect.Slice:
		return v.Bytes()
	case v.Kind() == reflect.Bool:
		return v.Bool()
	case v.CanInt():
		return v.Int()
	case v.CanUint():
		return v.Uint()
	case v.CanFloat():
		return v.Float()
	}
	return v.Interface()
}

// inUTC returns data, the JSON from a marshaler, unchanged unless it is a timestamp. A timestamp is
// converted to UTC, so that equal instants compare equal. Going by the encoding covers wrappers
// such as pgtype.Timestamptz, and leaves alone those that encode a local date.
func inUTC(data []byte) any {
	var t time.Time
	if data[0] != '"' || t.UnmarshalJSON(data) != nil {
		return json.RawMessage(data)
	}
	return t.UTC().Format(time.RFC3339Nano)
}

// isUnset reports whether a field with the value v counts as absent.
func isUnset(v reflect.Value) bool {
	if v.Kind() == reflect.Slice || v.Kind() == reflect.Map {
		return v.Len() == 0
	}
	if v.Type() == reflect.TypeFor[time.Time]() && v.CanInterface() {
		return v.Interface().(time.Time).IsZero() // in any zone
	}
	return v.IsZero()
}

// eachField visits the fields of the struct v that encoding/json stores, including promoted ones.
func eachField(v reflect.Value, visit func(name string, value reflect.Value)) {
	for i := range v.NumField() {
		field, value := v.Type().Field(i), v.Field(i)
		tag := field.Tag.Get("json")
		name, _, _ := strings.Cut(tag, ",")
		embedded := field.Anonymous && reflect.Indirect(value).Kind() == reflect.Struct

		switch {
		case tag == "-":
		case embedded && name == "":
			eachField(reflect.Indirect(value), visit)
		case embedded, field.IsExported():
			visit(cmp.Or(name, field.Name), value)
		}
	}
}

// eachFieldInMemory visits all fields of the struct v. A type that hides its plaintext often keeps it in
// one that is unexported or tagged "-". Without that field, different requests would look the same.
func eachFieldInMemory(v reflect.Value, visit func(name string, value reflect.Value)) {
	for field, value := range pointerToCopy(v).Elem().Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if name == "" || name == "-" {
			name = field.Name
		}
		visit(name, writable(value))
	}
}

// writable returns the field of an addressable struct in a form that can be used even if it is unexported.
func writable(field reflect.Value) reflect.Value {
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
}
