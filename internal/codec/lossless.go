package codec

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// checkLossless returns an error if v, which was decoded from stored, lacks a non-zero part of it.
// It encodes v again and compares, which also covers custom marshalers and narrowed numbers.
func checkLossless(stored []byte, v any) error {
	again, err := json.Marshal(v)
	if err != nil || bytes.Equal(stored, again) {
		return err
	}

	var before, after any
	if err := unmarshal(stored, &before, true); err != nil {
		return err
	}
	if err := unmarshal(again, &after, true); err != nil {
		return err
	}

	if path, lost := firstLoss(before, after); lost {
		return fmt.Errorf("type %s cannot hold the stored value of $%s", strings.TrimPrefix(fmt.Sprintf("%T", v), "*"), path)
	}
	return nil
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
	return "", before != after && (!isZero(before) || !isZero(after))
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
