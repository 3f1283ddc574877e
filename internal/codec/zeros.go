package codec

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// marked is the stored form of a value that has explicit zeros: zeros that differ from absence, such
// as one behind a pointer or in a map. In JSON they look like the plain zeros that a reader may drop.
type marked struct {
	Zeros []string        `json:"$zeros"`
	Value json.RawMessage `json:"value"`
}

func isMarked(data []byte) bool { return bytes.HasPrefix(data, []byte(`{"$zeros":`)) }

// Plain returns stored JSON without its list of explicit zeros, for a reader that lacks the type.
func Plain(data []byte) []byte {
	var m marked
	if isMarked(data) && json.Unmarshal(data, &m) == nil {
		return m.Value
	}
	return data
}

// mark returns the stored form of data, which is JSON for type t. It fails if data cannot be read back.
func mark(data []byte, t reflect.Type) ([]byte, error) {
	decoded := reflect.New(t).Interface()
	if err := decodeJSON(data, decoded); err != nil {
		return nil, err
	}

	zeros := explicitZeros(decoded)
	if zeros == nil && !isMarked(data) { // a map can have any key
		return data, nil
	}
	return json.Marshal(marked{zeros, data})
}

// decodeMarked reverses mark. It fails if the value that pointer points to lacks an explicit zero.
func decodeMarked(data []byte, pointer any) error {
	var m marked
	if err := json.Unmarshal(data, &m); err != nil {
		return err
	}
	if err := decodeJSON(m.Value, pointer); err != nil {
		return err
	}

	kept := explicitZeros(pointer)
	for _, path := range m.Zeros {
		if _, ok := slices.BinarySearch(kept, path); !ok {
			return lossError(pointer, path)
		}
	}
	return nil
}

// explicitZeros returns the sorted paths of the zero members in a decoded value's canonical form,
// which has no plain zeros. They are in lower case, because encoding/json ignores the case of names.
func explicitZeros(pointer any) []string {
	var generic any
	data, _ := json.Marshal(canonical(reflect.ValueOf(pointer))) // decodeJSON has encoded this value
	_ = unmarshal(data, &generic, true)

	paths := appendZeros(nil, "", generic)
	slices.Sort(paths)
	return paths
}

// maxPathBytes bounds the work and space that a deeply nested value from a client can cause.
const maxPathBytes = 256

func appendZeros(paths []string, path string, v any) []string {
	if len(path) > maxPathBytes {
		return paths
	}

	switch v := v.(type) {
	case map[string]any:
		for name, member := range v { // order: the caller sorts
			inner := path + "." + strings.ToLower(name)
			if isZero(member) {
				paths = append(paths, inner)
			}
			paths = appendZeros(paths, inner, member)
		}
	case []any:
		for i, element := range v {
			paths = appendZeros(paths, fmt.Sprintf("%s[%d]", path, i), element)
		}
	}
	return paths
}
