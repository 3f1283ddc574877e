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
// an inherited method from a declared one, so it compares the encodings of the zero values. If
// those are random, it rejects the struct in either case.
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
	}
	return nil
}

// newEmbedding returns pointers to a zero struct of type t and to its embedded field. If that field is a
// pointer, newEmbedding allocates it, so that its methods can be called.
func newEmbedding(t reflect.Type, field reflect.StructField) (outer, inner any) {
	whole := reflect.New(t)
	address := whole.Elem().FieldByIndex(field.Index).Addr().UnsafePointer()
	part := reflect.NewAt(field.Type, address) // the field may be unexported
	if field.Type.Kind() == reflect.Pointer {
		part = part.Elem()
		part.Set(reflect.New(field.Type.Elem()))
	}
	return whole.Interface(), part.Interface()
}

// mayShareMethod reports whether outer has the same encoding as inner, or the encoding of inner is random.
func mayShareMethod(encode encoder, outer, inner any) bool {
	try := func(pointer any) (data []byte) {
		defer func() { _ = recover() }() // a marshaler need not expect a made-up value
		data, _ = encode(pointer)
		return data
	}

	data := try(inner)
	random := !bytes.Equal(data, try(inner))
	return random || bytes.Equal(data, try(outer))
}

func marshalJSON(pointer any) ([]byte, error) { return pointer.(json.Marshaler).MarshalJSON() }
func marshalText(pointer any) ([]byte, error) { return pointer.(encoding.TextMarshaler).MarshalText() }
func appendText(pointer any) ([]byte, error)  { return pointer.(encoding.TextAppender).AppendText(nil) }
