package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// checkLossless returns an error if v, which was decoded from stored, lacks a non-zero part of it.
// It encodes v again and compares, which also covers custom marshalers and narrowed numbers.
func checkLossless(stored []byte, v any, marshal func() ([]byte, error)) error {
	again, err := marshal()
	if err != nil {
		return err
	}
	if bytes.Equal(stored, again) || !json.Valid(again) {
		return nil
	}

	var before, after any
	if err := unmarshal(stored, &before, true); err != nil {
		return err
	}
	if err := unmarshal(again, &after, true); err != nil {
		return err
	}

	if path, lost := firstLoss(before, after); lost {
		return lossError(v, path)
	}
	return nil
}

func lossError(pointer any, path string) error {
	return fmt.Errorf("type %v cannot hold the stored value of $%s", reflect.TypeOf(pointer).Elem(), path)
}

// firstLoss returns the path of the first value in before that after lacks or has changed.
func firstLoss(before, after any) (path string, lost bool) {
	switch before := before.(type) {
	case map[string]any:
		kept, _ := after.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(before)) {
			if path, lost := firstLoss(before[name], member(kept, name)); lost {
				return "." + name + path, true
			}
		}
		return "", false

	case []any:
		kept, _ := after.([]any)
		for i, element := range before {
			if i == len(kept) {
				return fmt.Sprintf("[%d]", i), true
			}
			if path, lost := firstLoss(element, kept[i]); lost {
				return fmt.Sprintf("[%d]%s", i, path), true
			}
		}
		return "", false
	}
	bothZero := isZero(before) && isZero(after)
	return "", before != after && !bothZero
}

// member finds a member as encoding/json finds a field: by its exact name, or else ignoring case.
func member(object map[string]any, name string) any {
	if value, ok := object[name]; ok {
		return value
	}
	for _, other := range slices.Sorted(maps.Keys(object)) {
		if strings.EqualFold(other, name) {
			return object[other]
		}
	}
	return nil
}

// isZero reports whether v is the JSON form of a zero value.
func isZero(v any) bool {
	switch v := v.(type) {
	case map[string]any:
		_, lost := firstLoss(v, nil)
		return !lost
	case []any:
		return len(v) == 0
	}
	return v == nil || v == false || v == "" || v == json.Number("0") || v == "0001-01-01T00:00:00Z"
}

// Restores reports whether decoding data, the encoding of v, gives a value that behaves like v.
func Restores[T any](data []byte, v T) bool {
	restored, err := Decode[T](data)
	if err != nil {
		return false
	}
	if implements[binary](reflect.TypeFor[T]()) {
		return Check[T]() == nil
	}
	return same(reflect.ValueOf(&v).Elem(), reflect.ValueOf(&restored).Elem())
}

// same is like reflect.DeepEqual, but trusts marshalers and treats nil as empty.
func same(a, b reflect.Value) bool {
	if !a.IsValid() || !b.IsValid() {
		return !a.IsValid() && !b.IsValid()
	}
	if a.Type() != b.Type() {
		return false
	}
	if t := a.Type(); implements[json.Marshaler](t) || implements[encoding.TextMarshaler](t) {
		return CheckType(t) == nil && a.IsZero() == b.IsZero()
	}

	equal := true
	switch a.Kind() {
	case reflect.Pointer, reflect.Interface:
		return same(a.Elem(), b.Elem())
	case reflect.Struct:
		for i := range a.NumField() {
			equal = equal && same(a.Field(i), b.Field(i))
		}
	case reflect.Slice, reflect.Array:
		equal = a.Len() == b.Len()
		for i := range a.Len() {
			equal = equal && same(a.Index(i), b.Index(i))
		}
	case reflect.Map:
		equal = a.Len() == b.Len()
		for i := a.MapRange(); equal && i.Next(); {
			equal = same(i.Value(), b.MapIndex(i.Key()))
		}
	case reflect.Func:
		return a.IsNil()
	default:
		return a.Equal(b)
	}
	return equal
}
