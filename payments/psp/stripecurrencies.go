package psp

import "strings"

// Stripe's currencies, from docs.stripe.com/currencies. They are defined here so that the
// emulator can apply the same limits without importing stripe-go.
const (
	// stripeSupported lists every supported currency. Amounts have two decimal places and up to eight
	// digits, unless another list in this file overrides that.
	stripeSupported = `
AED AFN ALL AMD ANG AOA ARS AUD AWG AZN BAM BBD BDT BGN BHD BIF BMD BND BOB BRL BSD BWP BYN BZD CAD CDF CHF CLP CNY
COP CRC CVE CZK DJF DKK DOP DZD EGP ETB EUR FJD FKP GBP GEL GIP GMD GNF GTQ GYD HKD HNL HTG HUF IDR ILS INR ISK JMD
JOD JPY KES KGS KHR KMF KRW KWD KYD KZT LAK LBP LKR LRD LSL MAD MDL MGA MKD MMK MNT MOP MUR MVR MWK MXN MYR MZN NAD
NGN NIO NOK NPR NZD OMR PAB PEN PGK PHP PKR PLN PYG QAR RON RSD RUB RWF SAR SBD SCR SEK SGD SHP SLE SOS SRD STD SZL
THB TJS TND TOP TRY TTD TWD TZS UAH UGX USD UYU UZS VND VUV WST XAF XCD XOF XPF YER ZAR ZMW`
	stripeZeroDecimal = "BIF CLP DJF GNF JPY KMF KRW MGA PYG RWF VND VUV XAF XOF XPF"
	// stripeThreeDecimal lists the currencies with three decimal places, of which the last must be 0.
	stripeThreeDecimal = "BHD JOD KWD OMR TND"
	// stripeWholeUnits lists the currencies whose amounts have two decimal places but must end in 00.
	// HUF and TWD are not listed, because they have this rule only for payouts.
	stripeWholeUnits = "ISK UGX"
)

// stripeMaximums lists the maximum charge, in minor units, for the currencies that allow more than
// the usual eight digits. Some cards have a lower limit, which Stripe enforces.
var stripeMaximums = map[string]int64{
	"IDR": 999_999_999_999,
	"LBP": 999_999_999_999,
	"COP": 9_999_999_999,
	"HUF": 9_999_999_999,
	"JPY": 9_999_999_999,
	"INR": 999_999_999,
}

// stripeMinimums lists Stripe's minimum charge in each currency that an account can be paid out in
// (its settlement currency). A charge in another currency is converted and must meet the settlement
// currency's minimum, which only Stripe can check.
var stripeMinimums = map[string]int64{
	"USD": 50,
	"AED": 200,
	"AUD": 50,
	"BRL": 50,
	"CAD": 50,
	"CHF": 50,
	"CZK": 15_00,
	"DKK": 250,
	"EUR": 50,
	"GBP": 30,
	"HKD": 400,
	"HUF": 175_00,
	"INR": 50,
	"JPY": 50,
	"MXN": 10_00,
	"MYR": 200,
	"NOK": 300,
	"NZD": 50,
	"PLN": 200,
	"RON": 200,
	"SEK": 300,
	"SGD": 50,
	"THB": 10_00,
}

// StripeCurrencies returns the currencies that Stripe supports, with their units and limits.
func StripeCurrencies() Currencies {
	out := Currencies{}
	for _, code := range strings.Fields(stripeSupported) {
		c := Currency{Decimals: 2, Step: 1, Max: 99_999_999}
		switch {
		case strings.Contains(stripeZeroDecimal, code):
			c.Decimals = 0
		case strings.Contains(stripeThreeDecimal, code):
			c.Decimals, c.Step = 3, 10
		case strings.Contains(stripeWholeUnits, code):
			c.Step = 100
		}
		if limit := stripeMaximums[code]; limit > 0 {
			c.Max = limit
		}
		c.Min, c.Max = max(c.Step, stripeMinimums[code]), c.Max-c.Max%c.Step
		out[code] = c
	}
	return out
}
