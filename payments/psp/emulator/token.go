package emulator

import (
	"cmp"
	"regexp"
)

// tokenPattern matches a confirmation token, which ends in its payment method: ctoken_7_pm_card_visa.
var tokenPattern = regexp.MustCompile(`^ctoken_[[:alnum:]]+_(pm_.+)$`)

func tokenMethod(token string) string {
	if match := tokenPattern.FindStringSubmatch(token); match != nil {
		return match[1]
	}
	return ""
}

// method returns the payment method to charge. As at Stripe, an explicit one overrides the token's.
func (f *form) method() string {
	return cmp.Or(f.values["payment_method"], tokenMethod(f.values["confirmation_token"]))
}

// checkToken rejects a confirmation token that is unknown or used. c.mu must be held.
func (c *Core) checkToken(f *form) *failure {
	const name = "confirmation_token"
	token, given := f.values[name]
	if !given {
		return nil
	}
	if tokenMethod(token) == "" {
		return &failure{400, missing(name, token, name).errorJSON}
	}
	for _, n := range c.intentOrder {
		if c.intents[n.id].Token == token {
			return invalid("", name, "The confirmation token has been used before.")
		}
	}
	return nil
}
