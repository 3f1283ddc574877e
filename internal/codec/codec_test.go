package codec_test

import (
	"encoding/json"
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
	roundTrip(t, node{}, `{"Next":null}`)
	roundTrip(t, node{Next: &node{}}, `{"$zeros":{"next":0},"value":{"Next":{"Next":null}}}`)
	roundTrip(t, map[string]int{"$zeros": 1}, `{"$zeros":0,"value":{"$zeros":1}}`)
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

func decodeErr[T any](stored string) error {
	_, err := codec.Decode[T]([]byte(stored))
	return err
}

// currency maps every code that it does not know to USD.
type currency bool

func (c currency) MarshalText() ([]byte, error) {
	return []byte(map[currency]string{false: "USD", true: "EUR"}[c]), nil
}

func (c *currency) UnmarshalText(text []byte) error {
	*c = string(text) == "EUR"
	return nil
}

func TestDecode_RejectsOnlyLoss(t *testing.T) {
	t.Parallel()
	type line struct{ Quantity int }
	type order struct {
		Lines    []line
		Currency currency
	}

	for name, err := range map[string]error{
		"unknown field":    decodeErr[order](`{"Coupon":"x"}`),
		"nested field":     decodeErr[order](`{"Lines":[{"Quantity":1},{"Count":2}]}`),
		"unknown constant": decodeErr[order](`{"Currency":"JPY"}`),
		"shorter array":    decodeErr[[1]int](`[1,0]`),
		"rounded number":   decodeErr[float64](`9007199254740993`),
	} {
		if err == nil {
			t.Errorf("%s was accepted", name)
		}
	}

	for _, stored := range []string{
		`{}`,
		`{"lines":[{"quantity":1}],"Currency":"EUR"}`,
		`{"A":0,"B":"","C":null,"D":false,"E":[],"F":{"G":0},"H":"0001-01-01T00:00:00Z"}`,
	} {
		if err := decodeErr[order](stored); err != nil {
			t.Errorf("%s: %v", stored, err)
		}
	}
}

func FuzzDecode_AcceptsItsOwnEncoding(f *testing.F) {
	f.Add([]byte(`{"a":[1,2.50,{"A":null,"a":"\u003c"}]}`))
	f.Fuzz(func(t *testing.T, stored []byte) {
		v, err := codec.Decode[any](stored)
		if err != nil {
			return
		}
		data, err := codec.Encode(v)
		if err = errors.Join(err, decodeErr[any](string(data))); err != nil {
			t.Errorf("%s: %v", stored, err)
		}
	})
}

// discount encodes itself, so only its output shows that a zero differs from absence.
type discount struct{ percent *int }

func (d discount) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct{ Percent *int }{d.percent})
}

func (d *discount) UnmarshalJSON(data []byte) error {
	var fields struct{ Percent *int }
	err := json.Unmarshal(data, &fields)
	d.percent = fields.Percent
	return err
}

func TestDecode_KeepsZeroInsideMarshaler(t *testing.T) {
	t.Parallel()
	type order struct{ Discount discount }
	data, err := codec.Encode(order{discount{new(0)}})
	if err = errors.Join(err, decodeErr[order](string(data))); err != nil {
		t.Fatal(err)
	}

	if decodeErr[struct{ Discount struct{ Rate *int } }](string(data)) == nil {
		t.Errorf("a type without the field decoded %s", data)
	}
}

func TestDecode_KeepsZeroInsideElements(t *testing.T) {
	t.Parallel()
	type line struct{ Tax *int }
	type order struct{ Lines map[string][]line }
	const stored = `{"$zeros":{"lines":{"tax":0}},"value":{"Lines":{"a":[{"Tax":0},{"Tax":null},{"Tax":0}]}}}`
	roundTrip(t, order{map[string][]line{"a": {{new(0)}, {}, {new(0)}}}}, stored)

	if decodeErr[struct{ Lines map[string][]struct{} }](stored) == nil {
		t.Error("a type without the field was accepted")
	}
	if decodeErr[struct {
		Lines map[string][]struct{ Tax int }
	}](stored) == nil {
		t.Error("a type that takes zero for absence was accepted")
	}
	if err := errors.Join(decodeErr[struct{ Lines json.RawMessage }](stored), decodeErr[map[string]any](stored)); err != nil {
		t.Error(err)
	}
}
