package codec

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
)

// DecodeStrict decodes hand-written JSON. It rejects null and unknown fields, which would otherwise
// leave zero values in v.
func DecodeStrict(data []byte, v any) error {
	if !json.Valid(data) || string(bytes.TrimSpace(data)) == "null" {
		return errors.New("the input is null or not valid JSON; provide exactly one non-null JSON value")
	}

	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	return decoder.Decode(v)
}

// Template returns the JSON form of T's zero value, for a person to fill in, or nil if it has none.
func Template[T any]() []byte {
	text, _ := json.Marshal(new(T))
	return text
}

// IsPlaceholder reports whether T can hold content and v, which was decoded from a [Template] or
// other hand-written JSON, has none.
func IsPlaceholder[T any](v T) bool {
	t := reflect.TypeFor[T]()
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	text, _ := json.Marshal(&v)
	var generic any
	return t.Size() > 0 && (bytes.Equal(text, Template[T]()) || unmarshal(text, &generic, true) == nil && isZero(generic))
}
