package retrytest

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
)

const (
	sampleText = "some text" // not valid base64, a number or a time

	// maxDepth ends a recursion without structs, such as that of type Tree []Tree.
	maxDepth = 64

	// maxStructs is the number of structs after which a sample stops expanding types that it already
	// contains. The types of a provider's SDK can refer to each other in exponentially many ways.
	maxStructs = 500
)

// fixedSamples holds the samples of types whose structure does not show which values are valid.
var fixedSamples = map[reflect.Type]any{
	reflect.TypeFor[time.Time]():       time.Date(2001, 2, 3, 4, 5, 6, 123456789, time.UTC),
	reflect.TypeFor[json.Number]():     json.Number("-12345678901234567890.123"),
	reflect.TypeFor[json.RawMessage](): json.RawMessage(`["any",{"value":1}]`),
	reflect.TypeFor[any]():             []any{"any", map[string]any{"value": 1}},
}

// sampler builds the value of a type that is hardest for another type to hold: every field is set,
// and every number is at the edge of its range or precision. The result must stay the same across
// releases of this package, or golden files would gain lines.
type sampler struct {
	examples map[reflect.Type]reflect.Value // valid values of types that encode themselves
	path     []reflect.Type
	seen     map[reflect.Type]bool
	structs  int
	err      error
}

// sampleOf returns the stored form of the sample of type t.
func sampleOf(t reflect.Type, examples map[reflect.Type]reflect.Value) ([]byte, error) {
	if err := codec.CheckType(t); err != nil {
		return nil, err
	}

	s, v := &sampler{examples: examples, seen: map[reflect.Type]bool{}}, reflect.New(t).Elem()
	s.fill(v, false)
	data, err := roundTrip(v)
	return data, cmp.Or(s.err, err)
}

// roundTrip encodes v and checks that the result can be decoded.
func roundTrip(v reflect.Value) (data []byte, err error) {
	defer func() {
		if value := recover(); value != nil { // a marshaler need not expect a made-up value
			err = fmt.Errorf("encoding a %v panicked: %v", v.Type(), value)
		}
	}()

	if data, err = codec.EncodeFrom(v.Addr().Interface()); err != nil {
		return nil, err
	}
	return data, codec.DecodeInto(data, reflect.New(v.Type()).Interface())
}

// fill sets v to the sample of its type, and reports whether it did. If shallow is set, it leaves
// out structs, because an enclosing or earlier value of the same type has covered them.
func (s *sampler) fill(v reflect.Value, shallow bool) bool {
	t := v.Type()
	if fixed, ok := fixedSamples[t]; ok {
		v.Set(reflect.ValueOf(fixed))
		return true
	}
	if shallow && t.Kind() == reflect.Struct || len(s.path) == maxDepth {
		return false
	}

	// Keep the sample finite and small. A struct is filled without its nested structs if it is inside
	// a value of its own type, or if that type has occurred before and the sample exceeds maxStructs.
	repeat := slices.Contains(s.path, t) || s.seen[t] && s.structs > maxStructs
	s.path, s.seen[t] = append(s.path, t), true
	shallow = shallow || repeat && t.Kind() == reflect.Struct
	filled := s.fillKind(v, shallow)
	s.path = s.path[:len(s.path)-1]

	if !v.CanSet() || !encodesItself(v) {
		return filled
	}
	// A type that encodes itself may reject the made-up value. It then needs the user's example.
	if _, err := roundTrip(v); err == nil && (!v.IsZero() || t.Size() == 0) {
		return true
	}
	if example, ok := s.examples[t]; ok {
		v.Set(example)
		return true
	}
	if !shallow {
		s.err = cmp.Or(s.err, hinted(fmt.Errorf("cannot make up a valid %v", t), "add a non-zero value of that type to others"))
	}
	v.SetZero()
	return false
}

func encodesItself(v reflect.Value) bool {
	switch v.Addr().Interface().(type) {
	case json.Marshaler, json.Unmarshaler, encoding.TextMarshaler, encoding.TextUnmarshaler, encoding.BinaryMarshaler:
		return true
	}
	return false
}

// fillKind sets v to the sample for its kind, such as the largest value of an unsigned integer. It
// reports false if there is none, as for a function.
func (s *sampler) fillKind(v reflect.Value, shallow bool) bool {
	t := v.Type()
	switch kind := t.Kind(); {
	case kind == reflect.Bool:
		v.SetBool(true)
	case kind == reflect.String:
		v.SetString(sampleText)
	case v.CanInt():
		v.SetInt(-(math.MaxInt64 >> (64 - t.Bits())))
	case v.CanUint():
		v.SetUint(math.MaxUint64 >> (64 - t.Bits()))
	case v.CanFloat():
		v.SetFloat(-1.2345678901234567)
	case kind == reflect.Struct:
		s.structs++
		for field, value := range v.Fields() {
			promoted := field.Anonymous && field.Type.Kind() == reflect.Struct
			if (field.IsExported() || promoted) && field.Tag.Get("json") != "-" {
				s.fill(value, shallow)
			}
		}
	case kind == reflect.Array:
		for _, element := range v.Seq2() {
			s.fill(element, shallow)
		}
	case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Map:
		return s.fillContainer(v, shallow)
	default:
		return false
	}
	return true
}

// fillContainer gives one element to v, which is a pointer, slice or map.
func (s *sampler) fillContainer(v reflect.Value, shallow bool) bool {
	t := v.Type()
	element := reflect.New(t.Elem()).Elem()
	if !s.fill(element, shallow) {
		return false
	}

	switch t.Kind() {
	case reflect.Pointer:
		v.Set(element.Addr())
	case reflect.Slice:
		v.Set(reflect.Append(v, element))
	default:
		key := reflect.New(t.Key()).Elem()
		s.fill(key, false)
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(key, element)
	}
	return true
}
