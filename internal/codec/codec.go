// Package codec encodes and decodes the operation inputs and results that retryproof stores in the
// database.
//
// A type that implements both encoding.BinaryMarshaler and encoding.BinaryUnmarshaler encodes
// itself, a []byte is stored as it is, and everything else is JSON.
package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"reflect"
)

type binary interface {
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}

// Encode returns the bytes to store for v. They are never nil on success, because a stored nil
// means that there is no value.
func Encode[T any](v T) ([]byte, error) { return EncodeFrom(&v) }

// EncodeFrom is [Encode] for the value that pointer points to.
func EncodeFrom(pointer any) (data []byte, err error) {
	switch p := pointer.(type) {
	case binary:
		data, err = p.MarshalBinary()
	case *[]byte:
		data = bytes.Clone(*p)
	default:
		data, err = json.Marshal(p)
		if err != nil {
			return data, err
		}
		if t := reflect.TypeOf(p).Elem(); shapeOf(t).optional || isMarked(data) {
			data, err = mark(data, t)
		}
	}
	if err != nil {
		return data, err
	}
	if data == nil {
		return []byte{}, nil
	}
	return data, nil
}

// Decode reverses [Encode]. Stored data outlives the type that wrote it, so Decode fails if T cannot
// hold all of it, other than fields that had their type's zero value. A pointer to zero is not one.
func Decode[T any](data []byte) (v T, err error) {
	err = DecodeInto(data, &v)
	return v, err
}

// DecodeInto is [Decode] into the zero value that pointer points to.
func DecodeInto(data []byte, pointer any) error {
	switch p := pointer.(type) {
	case binary:
		if err := p.UnmarshalBinary(data); err != nil {
			return err
		}
		if !json.Valid(data) {
			return nil // other formats define their own compatibility
		}
		return checkLossless(data, p, p.MarshalBinary)
	case *[]byte:
		*p = bytes.Clone(data)
		return nil
	default:
		if isMarked(data) {
			return decodeMarked(data, p)
		}
		return decodeJSON(data, p)
	}
}

func decodeJSON(data []byte, pointer any) error {
	if err := unmarshal(data, pointer, shapeOf(reflect.TypeOf(pointer).Elem()).untyped); err != nil {
		return err
	}
	return checkLossless(data, pointer, func() ([]byte, error) { return json.Marshal(pointer) })
}

// unmarshal decodes JSON into v. If untyped is set, numbers in fields of type any become
// json.Number, because a float64 would round large integers.
func unmarshal(data []byte, v any, untyped bool) error {
	if !untyped {
		return json.Unmarshal(data, v)
	}
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	return d.Decode(v)
}

// Response is implemented by the stored HTTP response, a result that can be a final failure.
type Response interface {
	// Redacted returns what remains after the caller's data is erased, and whether it is a failure.
	Redacted() (data []byte, failed bool)
}
