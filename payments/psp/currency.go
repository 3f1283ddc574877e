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
	_, ok := all[currency]
	switch {
	case currency == "":
		return ""
	case !ok:
		return fmt.Sprintf("%s %d (in the card processor's minor units)", currency, amount)
	}
	return currency + " " + all.Decimal(amount, currency)
}

// Decimal formats an amount without its currency, such as 30.00. An unsupported currency has no
// decimal places.
func (all Currencies) Decimal(amount int64, currency string) string {
	c := all[currency]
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
	return sign + digits
}

// ParseDecimal converts text such as "30" or "30.50" to minor units. It returns [retrytype.CodeInvalid]
// for a sign, a comma, or more decimal places than the currency has.
func (all Currencies) ParseDecimal(text, currency string) (int64, error) {
	whole, fraction, _ := strings.Cut(strings.TrimSpace(text), ".")
	missing := all[currency].Decimals - len(fraction)
	amount, err := strconv.ParseUint(whole+fraction+strings.Repeat("0", max(0, missing)), 10, 63)
	if err != nil || whole == "" || missing < 0 {
		return 0, invalidf("the amount must be a number such as %s", all.Decimal(3000, currency))
	}
	return int64(amount), nil
}
