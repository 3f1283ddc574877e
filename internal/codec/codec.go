// Package codec encodes the inputs and results that the client stores.
//
// A type that implements both encoding.BinaryMarshaler and encoding.BinaryUnmarshaler encodes
// itself, a []byte is stored as it is, and everything else is JSON.
package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"sync"
)

type binary interface {
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}

// Encode returns the stored form of v. It is never nil on success, because nil means absent.
func Encode[T any](v T) (data []byte, err error) {
	switch p := any(&v).(type) {
	case binary:
		data, err = p.MarshalBinary()
	case *[]byte:
		data = bytes.Clone(*p)
	default:
		data, err = json.Marshal(p)
	}
	if err == nil && data == nil {
		data = []byte{}
	}
	return data, err
}

// Decode reverses [Encode].
func Decode[T any](data []byte) (v T, err error) {
	switch p := any(&v).(type) {
	case binary:
		err = p.UnmarshalBinary(data)
	case *[]byte:
		*p = bytes.Clone(data)
	default:
		err = json.Unmarshal(data, p)
	}
	return v, err
}

var checked sync.Map // reflect.Type to error

// Check returns an error if encoding a T would silently drop a field, or could not be reversed.
func Check[T any]() error {
	if _, ok := any((*T)(nil)).(binary); ok {
		return nil
	}

	t := reflect.TypeFor[T]()
	result, ok := checked.Load(t)
	if !ok {
		result = checkJSON(t, map[reflect.Type]bool{})
		checked.Store(t, result)
	}
	err, _ := result.(error)
	return err
}

func checkJSON(t reflect.Type, visited map[reflect.Type]bool) error {
	p := reflect.PointerTo(t)
	if visited[t] || p.Implements(reflect.TypeFor[json.Marshaler]()) || p.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return nil
	}
	visited[t] = true

	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return checkJSON(t.Elem(), visited)
	case reflect.Struct:
		return checkFields(t, visited)
	case reflect.Chan, reflect.Func, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer:
		return fmt.Errorf("%v cannot be encoded as JSON", t)
	case reflect.Interface:
		if t.NumMethod() > 0 {
			return fmt.Errorf("interface %v cannot be decoded from JSON; use a concrete type", t)
		}
	}
	return nil
}

func checkFields(t reflect.Type, visited map[reflect.Type]bool) error {
	for field := range t.Fields() {
		if field.Tag.Get("json") == "-" || field.Name == "_" {
			continue
		}
		promoted := field.Anonymous && field.Type.Kind() == reflect.Struct
		if !field.IsExported() && !promoted {
			return fmt.Errorf("field %v.%s would be lost; export it or tag it `json:\"-\"`", t, field.Name)
		}
		if err := checkJSON(field.Type, visited); err != nil {
			return err
		}
	}
	return nil
}
