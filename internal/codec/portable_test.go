package codec_test

import (
	"encoding/json"
	"errors"
	"math/big"
	"net/netip"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
)

// appended is encoded as text by Go 1.27, and as an empty object by Go 1.26.
type appended struct {
	Cents int `json:"-"`
}

func (a appended) AppendText(text []byte) ([]byte, error) {
	return strconv.AppendInt(text, int64(a.Cents), 10), nil
}

// date overrides MarshalText, but as a map key Go 1.27 encodes it with the AppendText of time.Time.
type date struct{ time.Time }

func (d date) MarshalText() ([]byte, error) { return []byte(d.Format(time.DateOnly)), nil }

// endpoint adds its port to the text of its address, but Go 1.27 calls the AppendText of netip.Addr.
type endpoint struct {
	netip.Addr
	Port int `json:"-"`
}

func (e endpoint) MarshalText() ([]byte, error) {
	if e.Port == 0 {
		return e.Addr.MarshalText()
	}
	return []byte(e.String() + " " + strconv.Itoa(e.Port)), nil
}

type optional struct{ Cents int }

func (o optional) IsZero() bool { return o.Cents == 0 }

// withTag returns a struct with one field. go vet would report some of the tags in a declaration.
func withTag(tag string) reflect.Type {
	field := reflect.StructField{
		Name: "Price",
		Type: reflect.TypeFor[struct{ Cents int }](),
		Tag:  reflect.StructTag("json:" + strconv.Quote(tag)),
	}
	return reflect.StructOf([]reflect.StructField{field})
}

func TestCheck_RejectsWhatGoReleasesEncodeDifferently(t *testing.T) {
	t.Parallel()
	for name, err := range map[string]error{
		"only AppendText":                  codec.Check[struct{ Amount appended }](),
		"as a map key":                     codec.Check[map[appended]string](),
		"inherited AppendText":             codec.Check[map[date]string](),
		"AppendText of an inner embedding": codec.Check[[]struct{ endpoint }](),
		"MarshalText that agrees at zero":  codec.Check[[]endpoint](),
		"float key":                        codec.Check[map[float64]int](),
		"untyped key":                      codec.Check[map[any]int](),
		"unexported with a method": codec.Check[struct {
			optional `json:"amount,omitzero"`
		}](),
		"option embed":        codec.CheckType(withTag(",embed")),
		"embed among options": codec.CheckType(withTag(",omitzero,embed")),
		"option format":       codec.CheckType(withTag("price,format:units")),
		"symbol in the name":  codec.CheckType(withTag("price€")),
		"quote in the name":   codec.CheckType(withTag("buyer's")),
	} {
		if err == nil {
			t.Errorf("%s was accepted", name)
		}
	}

	for _, tag := range []string{"", "embed", "format:x", "-,", "prix_été.2", "$ref,omitempty", ",inline"} {
		if err := codec.CheckType(withTag(tag)); err != nil {
			t.Errorf("tag %q: %v", tag, err)
		}
	}
}

// day is a date that also declares AppendText, as the error for a map key advises.
type day struct{ time.Time }

func (d day) MarshalText() ([]byte, error) { return d.AppendText(nil) }

func (d day) AppendText(text []byte) ([]byte, error) { return d.AppendFormat(text, time.DateOnly), nil }

func (d *day) UnmarshalText(text []byte) (err error) {
	d.Time, err = time.Parse(time.DateOnly, string(text))
	return err
}

// Go 1.26 decodes a key with UnmarshalJSON if it has one, and day would inherit that of time.Time.
func (d *day) UnmarshalJSON(data []byte) error {
	return d.UnmarshalText([]byte(strings.Trim(string(data), `"`)))
}

func TestCheck_AcceptsMapKeyThatDeclaresAppendText(t *testing.T) {
	t.Parallel()
	first := day{time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)}
	roundTrip(t, map[day]int{first: 1}, `{"2026-03-01":1}`)
}

// money declares its encoding, which is that of its embedded pointer while the scale is zero.
type money struct {
	*big.Int
	Scale int
}

func (m money) MarshalJSON() ([]byte, error) {
	return []byte(m.String() + strings.Repeat("0", m.Scale)), nil
}

// wei inherits its encoding, and allocates its embedded pointer for decoding.
type wei struct{ *big.Int }

func (w *wei) UnmarshalJSON(data []byte) error {
	w.Int = new(big.Int)
	return w.Int.UnmarshalJSON(data)
}

func TestCheck_FollowsInheritedMethods(t *testing.T) {
	t.Parallel()
	type payout struct {
		*big.Int
		To string
	}
	type reminder struct {
		time.Time
		To string
	}

	for name, err := range map[string]error{
		"through a pointer":        codec.Check[payout](),
		"through two structs":      codec.Check[[]struct{ reminder }](),
		"binary through two":       codec.Check[struct{ reminder }](),
		"decoder of a nil pointer": codec.Check[struct{ *big.Int }](),
	} {
		if err == nil {
			t.Errorf("%s was accepted", name)
		}
	}

	if err := errors.Join(codec.Check[money](), codec.Check[wei]()); err != nil {
		t.Error(err)
	}
}

// The expected bytes are those of Go 1.26. A retry must still match its record after an upgrade of Go.
func TestEncode_IsTheSameOnEveryGoRelease(t *testing.T) {
	t.Parallel()
	type wrapped struct{ netip.Addr }
	type order struct {
		Number  json.Number
		Raw     json.RawMessage
		At      time.Time
		Big     *big.Int
		Address wrapped
		Keyed   map[netip.Addr]float32
		Quoted  int64 `json:",string"`
		Timeout time.Duration
		Digest  [2]byte
		Text    string
	}
	address := netip.MustParseAddr("192.0.2.1")
	in := order{
		Number:  "12.50",
		Raw:     json.RawMessage(`{"b":1.0,"a":"\u003c"}`),
		At:      time.Date(2026, 3, 1, 20, 0, 0, 0, time.UTC),
		Big:     big.NewInt(90000),
		Address: wrapped{address},
		Keyed:   map[netip.Addr]float32{address: 0.1},
		Quoted:  7,
		Timeout: time.Second,
		Digest:  [2]byte{1, 2},
		Text:    "<é\u2028\b>",
	}
	roundTrip(t, in, `{"Number":12.50,"Raw":{"b":1.0,"a":"\u003c"},"At":"2026-03-01T20:00:00Z","Big":90000,`+
		`"Address":"192.0.2.1","Keyed":{"192.0.2.1":0.1},"Quoted":"7","Timeout":1000000000,"Digest":[1,2],`+
		`"Text":"<é\u2028\b>"}`)

	in.Text = "<\xff>"
	const want = `{"Address":"192.0.2.1","At":"2026-03-01T20:00:00Z","Big":9e4,"Digest":[1,2],` +
		`"Keyed":{"192.0.2.1":1e-1},"Number":125e-1,"Quoted":7,"Raw":{"a":"<","b":1},"Text":"<` + "\ufffd" + `>","Timeout":1e9}`
	if got, err := codec.Canonical(in); err != nil || string(got) != want {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
}

// cardNumber shows only its last digits in a log.
type cardNumber string

func (n cardNumber) AppendText(text []byte) ([]byte, error) {
	return append(text, n[max(len(n)-4, 0):]...), nil
}

func TestCanonical_IgnoresMaskInsideEncryptedValue(t *testing.T) {
	t.Parallel()
	first := Sealed[cardNumber]{"4000000000004242"}
	second := Sealed[cardNumber]{"5500000000004242"}
	wantSameCanonical(t, first, second, false)
}
