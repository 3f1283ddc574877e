package apptest

import (
	"fmt"
	"strconv"
	"strings"
)

// Decimal has the marshal methods of github.com/shopspring/decimal. Each panics on a nil pointer.
type Decimal struct{ units int64 }

// NewDecimal returns a Decimal with the given value.
func NewDecimal(units int64) *Decimal { return &Decimal{units} }

func (d Decimal) String() string { return strconv.FormatInt(d.units, 10) }

// MarshalText implements encoding.TextMarshaler.
func (d Decimal) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// MarshalJSON implements json.Marshaler.
func (d Decimal) MarshalJSON() ([]byte, error) { return fmt.Appendf(nil, "%q", d), nil }

// MarshalBinary implements encoding.BinaryMarshaler.
func (d Decimal) MarshalBinary() ([]byte, error) { return d.MarshalText() }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Decimal) UnmarshalText(text []byte) (err error) {
	d.units, err = strconv.ParseInt(string(text), 10, 64)
	return err
}

// UnmarshalJSON implements json.Unmarshaler.
func (d *Decimal) UnmarshalJSON(data []byte) error {
	return d.UnmarshalText([]byte(strings.Trim(string(data), `"`)))
}

// UnmarshalBinary implements encoding.BinaryUnmarshaler.
func (d *Decimal) UnmarshalBinary(data []byte) error { return d.UnmarshalText(data) }

// Money declares its JSON methods, and inherits binary ones that would drop the currency.
type Money struct {
	*Decimal
	Currency string
}

// MarshalJSON implements json.Marshaler.
func (m Money) MarshalJSON() ([]byte, error) {
	return fmt.Appendf(nil, "%q", m.String()+" "+m.Currency), nil
}

// UnmarshalJSON implements json.Unmarshaler.
func (m *Money) UnmarshalJSON(data []byte) error {
	units, currency, _ := strings.Cut(strings.Trim(string(data), `"`), " ")
	m.Decimal, m.Currency = new(Decimal), currency
	return m.UnmarshalText([]byte(units))
}

// WriteOnlyMoney declares only MarshalJSON, so decoding calls UnmarshalJSON on its nil Decimal.
type WriteOnlyMoney struct {
	*Decimal
	Currency string
}

// MarshalJSON implements json.Marshaler.
func (m WriteOnlyMoney) MarshalJSON() ([]byte, error) { return Money(m).MarshalJSON() }
