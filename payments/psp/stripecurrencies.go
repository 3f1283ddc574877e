package psp

import "strings"

// What Stripe takes, from docs.stripe.com/currencies. It is here and not in psp/stripe
// since the emulator, which plays Stripe, has to refuse the same without Stripe's client.
const (
	// Amounts are hundredths, of up to eight digits, unless a list below says otherwise.
	stripeTakes = `
AED AFN ALL AMD ANG AOA ARS AUD AWG AZN BAM BBD BDT BGN BHD BIF BMD BND BOB BRL BSD BWP BYN BZD CAD CDF CHF CLP CNY
COP CRC CVE CZK DJF DKK DOP DZD EGP ETB EUR FJD FKP GBP GEL GIP GMD GNF GTQ GYD HKD HNL HTG HUF IDR ILS INR ISK JMD
JOD JPY KES KGS KHR KMF KRW KWD KYD KZT LAK LBP LKR LRD LSL MAD MDL MGA MKD MMK MNT MOP MUR MVR MWK MXN MYR MZN NAD
NGN NIO NOK NPR NZD OMR PAB PEN PGK PHP PKR PLN PYG QAR RON RSD RUB RWF SAR SBD SCR SEK SGD SHP SLE SOS SRD STD SZL
THB TJS TND TOP TRY TTD TWD TZS UAH UGX USD UYU UZS VND VUV WST XAF XCD XOF XPF YER ZAR ZMW`
	stripeWhole = "BIF CLP DJF GNF JPY KMF KRW MGA PYG RWF VND VUV XAF XOF XPF"
	// Thousandths, of which the last digit must be 0.
	stripeThousandths = "BHD JOD KWD OMR TND"
	// Hundredths, which must end in 00. (HUF and TWD must do so in payouts only.)
	stripeWholeHundredths = "ISK UGX"
)

// stripeMost are the largest amounts of more than eight digits. Some cards take less, and
// then Stripe refuses the charge.
var stripeMost = map[string]int64{
	"IDR": 999_999_999_999, "LBP": 999_999_999_999, "COP": 9_999_999_999, "HUF": 9_999_999_999, "JPY": 9_999_999_999, "INR": 999_999_999,
}

// stripeLeast are the smallest charges of an account that is paid out in their currency. What
// is converted has the minimum of the account's currency, which only Stripe can judge.
var stripeLeast = map[string]int64{
	"USD": 50, "AED": 200, "AUD": 50, "BRL": 50, "CAD": 50, "CHF": 50, "CZK": 15_00, "DKK": 250, "EUR": 50, "GBP": 30, "HKD": 400, "HUF": 175_00,
	"INR": 50, "JPY": 50, "MXN": 10_00, "MYR": 200, "NOK": 300, "NZD": 50, "PLN": 200, "RON": 200, "SEK": 300, "SGD": 50, "THB": 10_00,
}

// StripeCurrencies are what Stripe takes and how it counts it.
func StripeCurrencies() Currencies {
	out := Currencies{}
	for _, code := range strings.Fields(stripeTakes) {
		c := Currency{Decimals: 2, Step: 1, Max: 99_999_999}
		switch {
		case strings.Contains(stripeWhole, code):
			c.Decimals = 0
		case strings.Contains(stripeThousandths, code):
			c.Decimals, c.Step = 3, 10
		case strings.Contains(stripeWholeHundredths, code):
			c.Step = 100
		}
		if most := stripeMost[code]; most > 0 {
			c.Max = most
		}
		c.Min, c.Max = max(c.Step, stripeLeast[code]), c.Max-c.Max%c.Step
		out[code] = c
	}
	return out
}
