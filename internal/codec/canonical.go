package codec

import (
	"cmp"
	"encoding"
	"encoding/json"
	"maps"
	"reflect"
	"strings"
)

// Canonical returns the bytes that identify v across releases. They are like those of [Encode], but
// depend neither on the order of a struct's fields nor on fields with a zero value. A pointer to
// zero and a map entry that is zero still differ from absence. v must be encodable.
func Canonical[T any](v T) ([]byte, error) {
	if _, ok := any(&v).(binary); ok {
		return Encode(v)
	}
	return json.Marshal(canonical(reflect.ValueOf(&v).Elem()))
}

// canonical returns v with each struct replaced by a map, whose keys encoding/json sorts.
func canonical(v reflect.Value) any {
	switch t := v.Type(); {
	case implements[json.Marshaler](t), implements[encoding.TextMarshaler](t):
		addressable := reflect.New(t) // the method may have a pointer receiver
		addressable.Elem().Set(v)
		return addressable.Interface()

	case t.Kind() == reflect.Struct:
		return canonicalFields(v)

	case t.Kind() == reflect.Pointer, t.Kind() == reflect.Interface:
		if v.IsNil() {
			return nil
		}
		return canonical(v.Elem())

	case t.Kind() == reflect.Map:
		entries := reflect.MakeMap(reflect.MapOf(t.Key(), reflect.TypeFor[any]()))
		for key, value := range v.Seq2() {
			entries.SetMapIndex(key, reflect.ValueOf(new(canonical(value))))
		}
		return entries.Interface()

	case t.Kind() == reflect.Array, t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.Uint8:
		elements := make([]any, v.Len())
		for i := range elements {
			elements[i] = canonical(v.Index(i))
		}
		return elements
	}
	return v.Interface()
}

func canonicalFields(v reflect.Value) map[string]any {
	promoted, own := map[string]any{}, map[string]any{}
	for _, field := range storedFields(v.Type()) {
		value := v.Field(field.Index[0])
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")

		switch kind := value.Kind(); {
		case !field.IsExported() && !field.Anonymous:
		case value.IsZero(), (kind == reflect.Slice || kind == reflect.Map) && value.Len() == 0:
		case field.Anonymous && name == "" && reflect.Indirect(value).Kind() == reflect.Struct:
			maps.Copy(promoted, canonicalFields(reflect.Indirect(value)))
		case kind == reflect.Struct && !field.IsExported(): // embedded under a JSON name
			own[name] = canonicalFields(value)
		default:
			own[cmp.Or(name, field.Name)] = canonical(value)
		}
	}

	maps.Copy(promoted, own)
	return promoted
}
