package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
)

// checkEmbedded rejects a struct with several fields that inherits its marshal method from an
// embedded one, such as time.Time, because the other fields would be lost. Reflection cannot tell
// an inherited method from a declared one, so it compares the encodings of a made-up struct and of its
// field. If those are random, it rejects the struct in either case.
//
// hasMethod reports whether a type has the method, and encode calls it. If the method is one that only
// Go 1.27 calls, older calls the one that Go 1.26 uses instead. Otherwise older is encode.
func checkEmbedded(t reflect.Type, hasMethod func(reflect.Type) bool, encode, older encoder) error {
	if t.Kind() != reflect.Struct {
		return nil
	}

	for field := range t.Fields() {
		if !field.Anonymous || !hasMethod(indirect(field.Type)) {
			continue
		}
		outer, inner := newEmbedding(t, field)
		if !mayShareMethod(encode, outer, inner) {
			continue
		}

		if len(storedFields(t)) > 1 {
			return fmt.Errorf("type %v inherits the marshal method of its embedded field %s, which would drop its "+
				"other fields; give that field a name", t, field.Name)
		}
		if !mayShareMethod(older, outer, inner) {
			return fmt.Errorf("type %v inherits a method of its embedded field %s, which Go 1.27 calls instead of "+
				"its own marshal method; give that field a name", t, field.Name)
		}
		if field.Type.Kind() == reflect.Pointer && decodingPanics(outer) {
			return fmt.Errorf("type %v cannot be decoded while its embedded pointer %s is nil; give that field a name", t, field.Name)
		}

		// t only wraps the field, which may itself have inherited the method.
		return checkEmbedded(indirect(field.Type), hasMethod, encode, older)
	}
	return nil
}

// newEmbedding returns pointers to a zero struct of type t and to its embedded field. If that field is a
// pointer, newEmbedding allocates it, so that its methods can be called.
func newEmbedding(t reflect.Type, field reflect.StructField) (outer, inner any) {
	whole := reflect.New(t)
	part := writable(whole.Elem().FieldByIndex(field.Index))
	if part.Kind() != reflect.Pointer {
		return whole.Interface(), part.Addr().Interface()
	}
	part.Set(reflect.New(field.Type.Elem()))
	return whole.Interface(), part.Interface()
}

// withScalarsSet returns a copy of the struct that pointer points to, whose own scalar fields are not zero.
func withScalarsSet(pointer any) any {
	copied := pointerToCopy(reflect.ValueOf(pointer).Elem())
	for field, value := range copied.Elem().Fields() {
		switch {
		case field.Anonymous:
		case value.Kind() == reflect.String:
			writable(value).SetString("text")
		case value.Kind() == reflect.Bool:
			writable(value).SetBool(true)
		case value.CanInt(), value.CanUint():
			writable(value).Set(reflect.ValueOf(1).Convert(field.Type))
		}
	}
	return copied.Interface()
}

// decodingPanics reports whether decoding the JSON of the value that pointer points to panics.
func decodingPanics(pointer any) (panics bool) {
	defer func() { panics = recover() != nil }()

	data, _ := marshal(pointer) // after an error, the decoder rejects the empty data
	_ = json.Unmarshal(data, reflect.New(reflect.TypeOf(pointer).Elem()).Interface())
	return false
}

// mayShareMethod reports whether outer has the same encoding as inner, or the encoding of inner is random.
func mayShareMethod(encode encoder, outer, inner any) bool {
	try := func(pointer any) (data []byte) {
		defer func() { _ = recover() }() // a marshaler need not expect a made-up value
		data, _ = encode(pointer)
		return data
	}

	data := try(inner)
	if random := !bytes.Equal(data, try(inner)); random {
		return true
	}
	// A declared method may add the other fields only if they are set, or only if they are not.
	return bytes.Equal(data, try(outer)) && bytes.Equal(data, try(withScalarsSet(outer)))
}

func marshalJSON(pointer any) ([]byte, error) { return pointer.(json.Marshaler).MarshalJSON() }
func marshalText(pointer any) ([]byte, error) { return pointer.(encoding.TextMarshaler).MarshalText() }
func appendText(pointer any) ([]byte, error)  { return pointer.(encoding.TextAppender).AppendText(nil) }
