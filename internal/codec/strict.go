package codec

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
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

// zeroObject returns the JSON object for an empty t, or nil if t is not encoded as an object.
func zeroObject(t reflect.Type) map[string]any {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	var object map[string]any
	text, _ := probe(t, marshal)
	_ = json.Unmarshal(text, &object) // after either error, there are no fields
	return object
}

// Fields returns the sorted names that the JSON form of a t always has.
func Fields(t reflect.Type) []string { return slices.Sorted(maps.Keys(zeroObject(t))) }

// MissingNumbers returns those [Fields] of t that are numbers, and are absent or null in data.
func MissingNumbers(t reflect.Type, data []byte) (missing []string) {
	var object map[string]any
	_ = json.Unmarshal(data, &object) // anything else lacks every field

	given := map[string]bool{}
	for name, value := range object { // order: irrelevant to a set
		if value != nil {
			given[strings.ToLower(name)] = true // decoding ignores case too
		}
	}

	zero := zeroObject(t)
	for _, name := range Fields(t) {
		if _, isNumber := zero[name].(float64); isNumber && !given[strings.ToLower(name)] {
			missing = append(missing, name)
		}
	}
	return missing
}
