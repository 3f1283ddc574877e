package psp_test

import (
	"testing"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// The examples and special cases come from docs.stripe.com/currencies.
func TestFormat_UsesStripeUnits(t *testing.T) {
	t.Parallel()
	money := psp.StripeCurrencies()
	for _, c := range []struct {
		amount         int64
		currency, want string
	}{
		{1000, "USD", "USD 10.00"}, {5, "EUR", "EUR 0.05"}, {-250, "USD", "USD -2.50"}, {0, "USD", "USD 0.00"},
		{10, "JPY", "JPY 10"}, {3000, "MGA", "MGA 3000"}, {500, "ISK", "ISK 5.00"}, {500, "UGX", "UGX 5.00"}, {5120, "KWD", "KWD 5.120"},
		{999_999_999_999, "IDR", "IDR 9999999999.99"}, {17_500, "HUF", "HUF 175.00"}, {3000, "ZZZ", "ZZZ 3000 (in the card processor's minor units)"}, {0, "", ""},
	} {
		if got := money.Format(c.amount, c.currency); got != c.want {
			t.Errorf("%d %s: got %q, want %q", c.amount, c.currency, got, c.want)
		}
	}
}

func TestCheckCharge_EnforcesCurrencyLimits(t *testing.T) {
	t.Parallel()
	for name, all := range map[string]psp.Currencies{"Stripe": psp.StripeCurrencies(), "common": psp.CommonCurrencies()} {
		for code, c := range all {
			if c.Step < 1 || c.Min < c.Step || c.Max < c.Min || c.Min%c.Step != 0 || c.Max%c.Step != 0 {
				t.Errorf("%s, %s: inconsistent limits %+v", name, code, c)
			}
			for amount, ok := range map[int64]bool{
				c.Min - 1: false, c.Min: true, c.Min + 1: c.Step == 1, c.Min + c.Step: true,
				c.Max - 1: c.Step == 1, c.Max: true, c.Max + 1: false, c.Max + c.Step: false, 0: false, -c.Min: false,
			} {
				err := all.CheckCharge(amount, code)
				if (err == nil) != ok || err != nil && (retrytype.CodeOf(err) != retrytype.CodeInvalid || retrytype.OutcomeOf(err) != retrytype.NotDone) {
					t.Errorf("%s, %d %s: got %v, want accepted = %v", name, amount, code, err, ok)
				}
			}
		}
	}

	money := psp.StripeCurrencies()
	for _, code := range []string{"ZZZ", "usd", "", "US", "XAU"} {
		if money.CheckCharge(3000, code) == nil {
			t.Errorf("%q was accepted", code)
		}
	}
	if err := money.CheckCharge(150_000_000, "IDR"); err != nil { // about 90 USD
		t.Error(err)
	}
}

// A refund may be below the minimum charge but must be a multiple of the currency's step.
func TestCheckRefund_EnforcesStepButNotMinimum(t *testing.T) {
	t.Parallel()
	money := psp.StripeCurrencies()
	for _, c := range []struct {
		amount   int64
		currency string
		ok       bool
	}{{1, "USD", true}, {0, "USD", false}, {-1, "USD", false}, {100_000_000, "USD", false}, {100, "ISK", true}, {150, "ISK", false}, {10, "KWD", true}, {5, "KWD", false}, {7, "DEM", true}} {
		if err := money.CheckRefund(c.amount, c.currency); (err == nil) != c.ok {
			t.Errorf("%d %s: got %v, want accepted = %v", c.amount, c.currency, err, c.ok)
		}
	}
}

func TestParseDecimal_NeverRoundsOrGuesses(t *testing.T) {
	t.Parallel()
	const rejected = 0
	for text, want := range map[string]int64{
		"30": 3000, " 30.5 ": 3050, "0.07": 7,
		"": rejected, ".": rejected, "1.005": rejected, "1,50": rejected, "-1": rejected, "1.-1": rejected,
		"1e2": rejected, "99999999999999999": rejected,
	} {
		got, err := psp.CommonCurrencies().ParseDecimal(text, "USD")
		if got != want || (err != nil) != (want == rejected) {
			t.Errorf("%q: got %d, %v, want %d", text, got, err, want)
		}
	}
}

func FuzzParseDecimal(f *testing.F) {
	f.Add("30.5", uint8(3))
	f.Add("3000", uint8(0))
	f.Fuzz(func(t *testing.T, text string, decimals uint8) {
		all := psp.Currencies{"XTS": {Decimals: int(decimals % 4)}}
		amount, err := all.ParseDecimal(text, "XTS")
		if err != nil {
			return
		}
		if again, err := all.ParseDecimal(all.Decimal(amount, "XTS"), "XTS"); err != nil || again != amount {
			t.Errorf("%q: got %d, then %d, %v", text, amount, again, err)
		}
	})
}
