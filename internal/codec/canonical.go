package codec

import (
	"cmp"
	"encoding"
	"encoding/json"
	"maps"
	"reflect"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/strictjson"
)

// Canonical returns the bytes that identify v across releases. They are like those of [Encode], but
// depend neither on the order of a struct's fields nor on fields with a zero value. A pointer to
// zero and a map entry that is zero still differ from absence. Times are compared as instants, and
// embedded JSON as by [strictjson.Canonical]. v must be encodable.
func Canonical[T any](v T) ([]byte, error) {
	if t, ok := any(&v).(*time.Time); ok {
		return Encode(t.UTC())
	}
	if _, ok := any(&v).(binary); ok {
		return Encode(v)
	}

	data, err := json.Marshal(canonical(reflect.ValueOf(&v).Elem()))
	if err != nil {
		return nil, err
	}
	if normalized, err := strictjson.Canonical(data); err == nil {
		return normalized, nil
	}
	return data, nil // ambiguous JSON, as with a repeated member, equals only itself
}

// inUTC returns the instant that a marshaler encodes, or else the marshaler. Going by the encoding
// covers wrappers such as pgtype.Timestamptz, and leaves alone those that encode a local date.
func inUTC(marshaler any) any {
	data, err := json.Marshal(marshaler)
	if err != nil {
		return marshaler
	}

	var t time.Time
	if data[0] != '"' || t.UnmarshalJSON(data) != nil {
		return json.RawMessage(data)
	}
	return t.UTC().Format(time.RFC3339Nano)
}

// isZeroTime reports whether v is the zero time.Time, in any zone.
func isZeroTime(v reflect.Value) bool {
	return v.Type() == reflect.TypeFor[time.Time]() && v.CanInterface() && v.Interface().(time.Time).IsZero()
}

// canonical returns v with each struct replaced by a map, whose keys encoding/json sorts.
func canonical(v reflect.Value) any {
	switch t := v.Type(); {
	case implements[json.Marshaler](t), implements[encoding.TextMarshaler](t):
		addressable := reflect.New(t) // the method may have a pointer receiver
		addressable.Elem().Set(v)
		return inUTC(addressable.Interface())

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
		case value.IsZero(), isZeroTime(value):
		case (kind == reflect.Slice || kind == reflect.Map) && value.Len() == 0:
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
