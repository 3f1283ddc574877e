package psp

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof"
)

// Currency is how a PSP counts the money of one currency. The unit of an amount is the
// PSP's, which is not always ISO 4217's minor unit.
type Currency struct {
	// Decimals is how many of an amount's digits stand behind the point: with 2, 3000 is
	// 30.00.
	Decimals int `json:"decimals"`
	// Step divides every amount: 100 where the PSP counts in hundredths and takes whole
	// units only. At least 1.
	Step int64 `json:"step"`
	// Min and Max are the smallest and the largest charge.
	Min int64 `json:"min"`
	Max int64 `json:"max"`
}

// Currencies is everything that a PSP takes, by ISO 4217 code in capital letters. It is the
// one place that says what an amount is: what is sent, what is shown and what is refused
// come from it.
type Currencies map[string]Currency

// CommonCurrencies are those that every PSP counts in hundredths, as far as is known. They
// are safe to use when nobody has said who the PSP is.
func CommonCurrencies() Currencies {
	out := Currencies{}
	for _, code := range strings.Fields("AUD CAD CHF DKK EUR GBP HKD NOK NZD PLN SEK SGD USD") {
		out[code] = Currency{Decimals: 2, Step: 1, Min: 1, Max: 99_999_999}
	}
	return out
}

// CheckCharge says why the PSP would not take a charge; nil when it would. The error is
// NotDone with the code invalid.
func (all Currencies) CheckCharge(amount int64, currency string) error {
	c, ok := all[currency]
	switch {
	case !ok:
		return refused(fmt.Sprintf("currency %q is not one that the card processor takes: it must be three capital letters (ISO 4217), such as USD", currency))
	case amount < c.Min || amount > c.Max:
		return refused(fmt.Sprintf("amount must be %d to %d, which is %s to %s", c.Min, c.Max, all.Show(c.Min, currency), all.Show(c.Max, currency)))
	}
	return c.checkStep(amount, currency)
}

// CheckRefund is CheckCharge for a part of a charge that was made: it may be smaller than any
// charge, and of a currency that is no longer taken.
func (all Currencies) CheckRefund(amount int64, currency string) error {
	c, ok := all[currency]
	if amount <= 0 || ok && amount > c.Max {
		return refused("amount must be positive, and no more than was paid")
	}
	return c.checkStep(amount, currency)
}

func (c Currency) checkStep(amount int64, currency string) error {
	if c.Step > 1 && amount%c.Step != 0 {
		return refused(fmt.Sprintf("amount must be a multiple of %d in %s: the card processor takes no smaller part", c.Step, currency))
	}
	return nil
}

func refused(why string) error { return retryproof.Reject(retryproof.CodeInvalid, why, nil) }

// Show writes an amount as people read it: USD 30.00, JPY 3000, KWD 3.000. One of a currency
// that is not known is written as it is, and says so; one without a currency is empty.
func (all Currencies) Show(amount int64, currency string) string {
	c, ok := all[currency]
	switch {
	case currency == "":
		return ""
	case !ok:
		return fmt.Sprintf("%s %d (in the card processor's unit)", currency, amount)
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
