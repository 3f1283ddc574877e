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

	"github.com/retryproof/retryproof/internal/clip"
)

// MaxBytes is the size of the largest value that may be stored. Callers must reject a longer encoding.
const MaxBytes = 16 << 20

type binary interface {
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}

// Envelope is implemented by a pointer to a struct of the library that holds an application's value
// in a field. It lets that value keep its binary encoding, which encoding/json would ignore.
type Envelope interface {
	// Content returns a pointer to the application's value.
	Content() any

	// Wrap returns the stored form of the envelope, given that of its content.
	Wrap(content []byte) ([]byte, error)

	// Unwrap reverses Wrap. It sets everything but the content.
	Unwrap(data []byte) (content []byte, err error)
}

// binaryEnvelope reports whether pointer is an [Envelope] whose content has a binary encoding.
func binaryEnvelope(pointer any) (Envelope, bool) {
	envelope, ok := pointer.(Envelope)
	if ok {
		_, ok = envelope.Content().(binary)
	}
	return envelope, ok
}

// Encode returns the bytes to store for v. They are never nil on success, because a stored nil
// means that there is no value.
func Encode[T any](v T) ([]byte, error) { return EncodeFrom(&v) }

// EncodeFrom is [Encode] for the value that pointer points to.
func EncodeFrom(pointer any) (data []byte, err error) {
	defer recoverMethod(&err)
	if envelope, ok := binaryEnvelope(pointer); ok {
		content, err := EncodeFrom(envelope.Content())
		if err != nil {
			return nil, err
		}
		return envelope.Wrap(content)
	}

	switch p := pointer.(type) {
	case binary:
		data, err = p.MarshalBinary()
	case *[]byte:
		data = bytes.Clone(*p)
	default:
		data, err = encodeJSON(p)
	}
	if err != nil {
		return data, err
	}
	if data == nil {
		return []byte{}, nil
	}
	return data, nil
}

// recoverMethod turns a panic in a method of the application's type into an error. For example, an
// unmarshal method panics if it is inherited from an embedded pointer, which starts as nil.
func recoverMethod(err *error) {
	if value := recover(); value != nil {
		*err = clip.PanicError(clip.Panic(value))
	}
}

// encodeJSON returns the stored JSON for the value that pointer points to. Some types, such as those
// with pointers or marshal methods, may not survive a round trip. For those, encodeJSON decodes the
// JSON again as a check, and lists any fields that are explicitly zero, such as a pointer to 0; see
// [marked].
func encodeJSON(pointer any) ([]byte, error) {
	data, err := marshal(pointer)
	if err != nil {
		return nil, err
	}
	// The caller rejects data of this size. Skip the checks below, which would take several times as
	// much memory.
	if len(data) > MaxBytes {
		return data, nil
	}

	t := reflect.TypeOf(pointer).Elem()
	s := shapeOf(t)
	if !s.optional && !isMarked(data) {
		return data, nil
	}

	decoded := reflect.New(t).Interface()
	if err := decodeJSON(data, decoded); err != nil {
		return nil, err
	}
	if s.marshalers || s.untyped {
		if err := checkPlaintext(data, pointer, decoded); err != nil {
			return nil, err
		}
	}
	return mark(data, decoded)
}

// marshal is json.Marshal without the escapes for HTML, which make a "<" six times as long.
func marshal(v any) ([]byte, error) {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return nil, err
	}
	return bytes.TrimSuffix(out.Bytes(), []byte("\n")), nil
}

// Decode reverses [Encode]. Stored data outlives the type that wrote it, so Decode fails if T cannot
// hold all of the data. It may drop only the fields that had their type's zero value. A pointer to
// zero is not a zero value, so it must be kept.
func Decode[T any](data []byte) (v T, err error) {
	err = DecodeInto(data, &v)
	return v, err
}

// DecodeInto is [Decode] into the zero value that pointer points to.
func DecodeInto(data []byte, pointer any) (err error) {
	defer recoverMethod(&err)
	if envelope, ok := binaryEnvelope(pointer); ok {
		content, err := envelope.Unwrap(data)
		if err != nil {
			return err
		}
		return DecodeInto(content, envelope.Content())
	}

	switch p := pointer.(type) {
	case binary:
		if err := p.UnmarshalBinary(data); err != nil {
			return err
		}
		if !json.Valid(data) {
			return nil // other formats define their own compatibility
		}
		again, varies, err := encodeAndCompare(reflect.ValueOf(p).Elem(), marshalBinary)
		if err != nil || varies != steady {
			return err
		}
		return checkLossless(data, again, p)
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

// decodeJSON decodes data into pointer, and fails if that has dropped or changed a non-zero value,
// which it detects by encoding the result again.
func decodeJSON(data []byte, pointer any) error {
	if err := unmarshal(data, pointer, shapeOf(reflect.TypeOf(pointer).Elem()).untyped); err != nil {
		return err
	}
	again, err := marshal(pointer)
	if err != nil {
		return err
	}
	return checkLossless(data, again, pointer)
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
