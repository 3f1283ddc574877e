package emulator

import (
	"context"
	"errors"
	"strings"
)

// defaultDecline is the decline code used when none is specified.
const defaultDecline = "generic_decline"

// declineSuffixes maps Stripe's test card suffixes to decline codes: pm_card_chargeDeclined,
// pm_card_visa_chargeDeclinedInsufficientFunds and so on.
var declineSuffixes = []struct{ suffix, code string }{
	{"chargeDeclined", defaultDecline},
	{"chargeDeclinedInsufficientFunds", "insufficient_funds"},
	{"chargeDeclinedLostCard", "lost_card"},
	{"chargeDeclinedStolenCard", "stolen_card"},
	{"chargeDeclinedExpiredCard", "expired_card"},
	{"chargeDeclinedIncorrectCvc", "incorrect_cvc"},
	{"chargeDeclinedProcessingError", "processing_error"},
	{"chargeDeclinedFraudulent", "fraudulent"},
}

// lookupMethod reports whether the payment method exists and returns its decline code, or "" if
// charges succeed. [Core.SetMethod] overrides the built-in methods. c.mu must be held.
func (c *Core) lookupMethod(method string) (known bool, declineCode string) {
	if code, ok := c.methods[method]; ok {
		return true, code
	}
	switch method {
	case "pm_declined":
		return true, defaultDecline
	case "pm_insufficient_funds":
		return true, "insufficient_funds"
	}
	if card, ok := strings.CutPrefix(method, "pm_card_"); ok && card != "" {
		for _, d := range declineSuffixes {
			if strings.HasSuffix(card, d.suffix) {
				return true, d.code
			}
		}
		return !strings.Contains(card, "Declined"), ""
	}
	number, ok := strings.CutPrefix(method, "pm_")
	return ok && number != "" && strings.Trim(number, "0123456789") == "", ""
}

// SetMethod makes future charges to a payment method fail with declineCode, or succeed if it is
// empty. Stored responses are unaffected. The setting is journaled; on error nothing changes.
func (c *Core) SetMethod(ctx context.Context, method, declineCode string) error {
	if method == "" {
		return errors.New("emulator: payment method is required")
	}
	return c.commit(ctx, record{At: c.clock.Now(), Method: &methodRecord{method, declineCode}})
}

// declineOf maps an issuer's reason to Stripe's code and decline_code fields.
func declineOf(method, reason string) *decline {
	code := "card_declined"
	switch reason {
	case "expired_card", "incorrect_cvc", "processing_error":
		code = reason
	}
	return &decline{Code: code, DeclineCode: reason, Method: method}
}
