package httpapi

import (
	"net/http"
	"strconv"
	"testing"
	"unicode/utf8"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// An accepted amount is within the limits, and every error is CodeInvalid.
func FuzzParseRefund(f *testing.F) {
	for _, s := range []string{`{"amount":1000}`, `{"amount":1e3}`, `{"amount":-0}`, `{"amount":1,"amount":2}`, `{"amount":99999999}`, `{"amount":100000000}`, "[]", "", "\xff", `{"x":{"amount":1}}`} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, body []byte) {
		amount, err := parseRefund(body, psp.CommonCurrencies(), "USD")
		switch {
		case err == nil && (amount < 1 || amount > 99_999_999 || !utf8.Valid(body)):
			t.Errorf("%q: got %d", body, amount)
		case err != nil && (retrytype.CodeOf(err) != retrytype.CodeInvalid || retrytype.OutcomeOf(err) != retrytype.NotDone):
			t.Errorf("%q: got %v, want it rejected", body, err)
		}
	})
}

// An accepted action number is in canonical form, and every error is CodeInvalid.
func FuzzReadDevice(f *testing.F) {
	for _, s := range [][2]string{{"d1", "41"}, {"d1", "0"}, {"d 1", "1"}, {"", "1"}, {"d1", "+1"}, {"d1", "01"}, {"d1", "9223372036854775808"}, {"\xff", "1"}} {
		f.Add(s[0], s[1])
	}

	f.Fuzz(func(t *testing.T, device, number string) {
		got, err := readDevice(http.Header{HeaderDevice: {device}, HeaderDeviceAction: {number}})
		switch {
		case err == nil && (got.device != device || device == "" || len(device) > maxDevice || got.number < 1 || strconv.FormatInt(got.number, 10) != number):
			t.Errorf("%q %q: got %+v", device, number, got)
		case err != nil && (retrytype.CodeOf(err) != retrytype.CodeInvalid || retrytype.OutcomeOf(err) != retrytype.NotDone):
			t.Errorf("%q %q: got %v, want it rejected", device, number, err)
		}
	})
}
