package codec_test

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
)

type packed struct{ text string }

func (p *packed) MarshalBinary() ([]byte, error) { return []byte(p.text), nil }

func (p *packed) UnmarshalBinary(data []byte) error {
	p.text = string(data)
	return nil
}

type node struct {
	Next *node
	At   time.Time `json:",omitzero"`
	Skip func()    `json:"-"`
}

func roundTrip[T any](t *testing.T, v T, want string) {
	t.Helper()
	data, encodeErr := codec.Encode(v)
	got, decodeErr := codec.Decode[T](data)
	err := errors.Join(codec.Check[T](), encodeErr, decodeErr)
	if err != nil || string(data) != want || !reflect.DeepEqual(got, v) {
		t.Errorf("%T: got %q, %v, %v; want %q, %v", v, data, got, err, want, v)
	}
}

func TestEncode_RoundTrips(t *testing.T) {
	t.Parallel()
	roundTrip(t, []byte{0, 0xff}, "\x00\xff")
	roundTrip(t, packed{"raw"}, "raw")
	roundTrip(t, int64(1<<53+1), "9007199254740993")
	roundTrip(t, node{Next: &node{}}, `{"Next":{"Next":null}}`)
}

func TestEncode_EmptyIsNotAbsent(t *testing.T) {
	t.Parallel()
	if data, err := codec.Encode([]byte(nil)); data == nil || err != nil {
		t.Errorf("got %#v, %v; want an empty slice", data, err)
	}
}

func TestCheck_RejectsLossyTypes(t *testing.T) {
	t.Parallel()
	for name, err := range map[string]error{
		"nested unexported field": codec.Check[map[string][]*packed](),
		"channel":                 codec.Check[struct{ C chan int }](),
		"interface":               codec.Check[error](),
	} {
		if err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}
