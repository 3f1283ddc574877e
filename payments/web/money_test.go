package web_test

import (
	"encoding/json"
	"testing"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/web"
)

// static/currencies.js must match psp.StripeCurrencies. On failure, the test prints the
// expected contents of the file.
func TestCurrencies_MatchStripe(t *testing.T) {
	t.Parallel()
	decimals := map[string]int{}
	money := psp.StripeCurrencies()
	for code, c := range money {
		if c.Decimals != 2 {
			decimals[code] = c.Decimals
		}
	}

	text := func(v any) string {
		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}

	want := "// Made from psp.StripeCurrencies by money_test.go. Currencies that are not listed have two decimals.\n" +
		"export const decimals = " + text(decimals) + ";\nexport const dollar = " + text(money["USD"]) + ";\n"
	if _, got := request(t, web.Handler(), "GET", "/currencies.js", nil); got != want {
		t.Errorf("static/currencies.js is\n%s\nand must be\n%s", got, want)
	}
}
