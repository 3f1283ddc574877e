package codec_test

import (
	"reflect"
	"strconv"
	"testing"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
)

func euros(units int64) apptest.Money {
	return apptest.Money{Decimal: apptest.NewDecimal(units), Currency: "EUR"}
}

// unprintable has a random encoding, so it is compared by a Fingerprint method, which panics.
type unprintable struct{ calls *int }

func (u unprintable) MarshalBinary() ([]byte, error) {
	*u.calls++
	return []byte(strconv.Itoa(*u.calls)), nil
}

func (u *unprintable) UnmarshalBinary([]byte) error      { u.calls = new(0); return nil }
func (u unprintable) Fingerprint() retrytype.Fingerprint { panic("no fingerprint") }

func TestCodec_ReturnsPanicOfAMethodAsError(t *testing.T) {
	t.Parallel()
	writeOnly := []apptest.WriteOnlyMoney{apptest.WriteOnlyMoney(euros(12))}

	for name, try := range map[string]func() error{
		"MarshalBinary":        func() error { return apptest.ErrOf(codec.Encode(apptest.Money{})) },
		"MarshalJSON":          func() error { return apptest.ErrOf(codec.Encode([]apptest.Money{{}})) },
		"check of an encoding": func() error { return apptest.ErrOf(codec.Encode(writeOnly)) },
		"UnmarshalBinary":      func() error { return decodeErr[apptest.Money](`12`) },
		"UnmarshalJSON":        func() error { return decodeErr[[]apptest.WriteOnlyMoney](`["12"]`) },
		"Fingerprint":          func() error { return apptest.ErrOf(codec.Canonical(unprintable{new(0)})) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if try() == nil {
				t.Error("got no error")
			}
		})
	}
}

// The console calls these functions when an operator enters a reply.
func TestFields_AreUnknownIfZeroValuePanics(t *testing.T) {
	t.Parallel()
	reply := reflect.TypeFor[struct{ Fee apptest.Money }]()

	apptest.Equal(t, "fields", len(codec.Fields(reply)), 0)
	apptest.Equal(t, "missing numbers", len(codec.MissingNumbers(reply, []byte(`{"Fee":"12 EUR"}`))), 0)
}
