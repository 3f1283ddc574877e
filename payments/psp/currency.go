package psp

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// Currency describes how a PSP represents amounts in one currency. Amounts use the PSP's
// smallest unit, which is not always the ISO 4217 minor unit.
type Currency struct {
	// Decimals is the number of decimal places. With 2, the amount 3000 means 30.00.
	Decimals int `json:"decimals"`
	// Step is the number that every amount must be a multiple of, at least 1. It is 100 if the PSP
	// counts in hundredths but accepts only whole units.
	Step int64 `json:"step"`
	// Min and Max are the inclusive limits on a charge.
	Min int64 `json:"min"`
	Max int64 `json:"max"`
}

// Currencies maps upper-case ISO 4217 codes to the currencies a PSP supports. Requests,
// validation and display all use this table, so they agree on the unit of an amount.
type Currencies map[string]Currency

// CommonCurrencies returns currencies that, to our knowledge, have two decimal places at every
// PSP. They are a safe default when the PSP is not specified.
func CommonCurrencies() Currencies {
	out := Currencies{}
	for _, code := range strings.Fields("AUD CAD CHF DKK EUR GBP HKD NOK NZD PLN SEK SGD USD") {
		out[code] = Currency{Decimals: 2, Step: 1, Min: 1, Max: 99_999_999}
	}
	return out
}

// CheckCharge returns an error (NotDone, [retrytype.CodeInvalid]) if the PSP does not accept
// charges in this amount and currency.
func (all Currencies) CheckCharge(amount int64, currency string) error {
	c, ok := all[currency]
	switch {
	case !ok:
		return invalidf("currency %q is not supported: use an upper-case ISO 4217 code such as USD", currency)
	case amount < c.Min || amount > c.Max:
		return invalidf("amount must be from %d to %d in minor units (%s to %s)",
			c.Min, c.Max, all.Format(c.Min, currency), all.Format(c.Max, currency))
	}
	return c.checkStep(amount, currency)
}

// CheckRefund is like [Currencies.CheckCharge] for a refund, which may be below the minimum
// charge or in a currency that is no longer supported.
func (all Currencies) CheckRefund(amount int64, currency string) error {
	c, ok := all[currency]
	if amount <= 0 || ok && amount > c.Max {
		return invalidf("amount must be positive and must not exceed the amount paid")
	}
	return c.checkStep(amount, currency)
}

func (c Currency) checkStep(amount int64, currency string) error {
	if c.Step > 1 && amount%c.Step != 0 {
		return invalidf("amount must be a multiple of %d in the currency %s", c.Step, currency)
	}
	return nil
}

func invalidf(format string, args ...any) error {
	return retrytype.Reject(retrytype.CodeInvalid, fmt.Sprintf(format, args...), nil)
}

// Format formats an amount for display: USD 30.00, JPY 3000, KWD 3.000. For an unsupported
// currency it returns the raw amount with a note, and for an empty currency it returns "".
func (all Currencies) Format(amount int64, currency string) string {
	c, ok := all[currency]
	switch {
	case currency == "":
		return ""
	case !ok:
		return fmt.Sprintf("%s %d (in the card processor's minor units)", currency, amount)
	}

	sign, digits := "", strconv.FormatInt(amount, 10)
	if amount < 0 {
		sign, digits = digits[:1], digits[1:]
	}
	if missing := c.Decimals + 1 - len(digits); missing > 0 {
		digits = strings.Repeat("0", missing) + digits
	}
	if whole := len(digits) - c.Decimals; c.Decimals > 0 {
		digits = digits[:whole] + "." + digits[whole:]
	}
	return currency + " " + sign + digits
}
