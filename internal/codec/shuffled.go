package codec

// This file recognizes a marshaler that ranges over a map, as a set's often does. Two encodings of a small
// map usually have the same order, so two are no evidence that the order is fixed. Without more of them, one
// input would get different fingerprints at random.

import (
	"reflect"
	"sync"
)

// orderTrials is how many encodings must agree. A map with two entries gives its usual order seven times
// in eight, so it passes once in 10^11 trials.
const orderTrials = 200

// orderTrial identifies the values of a marshaler that have the same chance to vary.
type orderTrial struct {
	marshaler reflect.Type
	sets      int // with more than one member
}

var passedTrials sync.Map //nolint:forbidigo // orderTrial to bool; never iterated

func orderTrialOf(v reflect.Value) orderTrial {
	if v = reflect.Indirect(v); !v.IsValid() {
		return orderTrial{}
	}
	return orderTrial{v.Type(), countSets(v)}
}

// encodings returns how many further encodings of size bytes to compare with the first.
func (t orderTrial) encodings(size int, reordered bool) int {
	trusted := t.sets == 0
	if passed, tried := passedTrials.Load(t); tried {
		trusted = passed.(bool)
	}
	if trusted && !reordered {
		return 1
	}
	return min(orderTrials, 1+MaxBytes/(size+1))
}

// pass records that the encodings have agreed, so that a process pays for them once.
func (t orderTrial) pass() {
	if t.sets > 0 {
		passedTrials.LoadOrStore(t, true)
	}
}

// fail records that an order has varied, also if countSets has not found the cause. No later value then passes
// without its own trials.
func (t orderTrial) fail() { passedTrials.Store(t, false) }

// countSets returns how many sets in v have more than one member. It reads no other map in a field, and no
// private slice, because those may be caches, which goroutines share.
func countSets(v reflect.Value) (n int) {
	switch v.Kind() {
	case reflect.Map:
		if v.Len() > 1 {
			return 1
		}
	case reflect.Struct:
		for i := range v.NumField() {
			field := v.Field(i)
			isPublicList := field.Kind() == reflect.Slice && field.CanInterface()
			if isPublicList || isStructOrSet(field.Type()) {
				n += countSets(reflect.Indirect(field))
			}
		}
	case reflect.Slice:
		if !isStructOrSet(v.Type().Elem()) {
			return 0
		}
		for i := range v.Len() {
			n += countSets(reflect.Indirect(v.Index(i)))
		}
	}
	return n
}

func isStructOrSet(t reflect.Type) bool { return t.Kind() == reflect.Struct || isSet(indirect(t)) }

func isSet(t reflect.Type) bool {
	return t.Kind() == reflect.Map && (t.Elem().Size() == 0 || t.Elem().Kind() == reflect.Bool)
}

// haveSameBytes reports whether a and b differ in their order at most. Two ciphertexts never do.
func haveSameBytes(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}

	var surplus [256]int
	for i := range a {
		surplus[a[i]]++
		surplus[b[i]]--
	}
	return surplus == [256]int{}
}
