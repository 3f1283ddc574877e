package emulator

import (
	"context"
	"errors"
	"strings"
	"time"
)

// defaultDecline is the decline code used when none is specified.
const defaultDecline = "generic_decline"

// card is the behavior of a payment method. The zero value approves every charge.
type card struct {
	decline   string // the issuer's decline code, or "" to approve charges
	challenge bool   // the card requires 3-D Secure; if it also declines, it does so after authentication
	dispute   string // if set, each charge is disputed with this reason
	inquiry   bool   // the card's disputes are inquiries, which move no money
	refunds   Action // how refunds behave: Processing (pending at first), FailLater, or "" (succeed)
}

// cardRefundDelay is how long after its creation a refund changes status, for the test cards whose
// refunds stay pending or fail later.
const cardRefundDelay = 2 * time.Second

// cards lists the built-in payment methods, other than numbered ones such as pm_1. Those that start
// with pm_card_ are Stripe's test cards (docs.stripe.com/testing). Stripe's other test cards are
// rejected, because simply approving one would mislead a test that expects its special behavior.
var cards = map[string]card{
	"pm_declined":           {decline: defaultDecline},
	"pm_insufficient_funds": {decline: "insufficient_funds"},

	"pm_card_visa":          {},
	"pm_card_visa_debit":    {},
	"pm_card_mastercard":    {},
	"pm_card_amex":          {},
	"pm_card_discover":      {},
	"pm_card_bypassPending": {},

	"pm_card_chargeDeclined":                       {decline: defaultDecline},
	"pm_card_visa_chargeDeclined":                  {decline: defaultDecline},
	"pm_card_chargeDeclinedInsufficientFunds":      {decline: "insufficient_funds"},
	"pm_card_visa_chargeDeclinedInsufficientFunds": {decline: "insufficient_funds"},
	"pm_card_visa_chargeDeclinedLostCard":          {decline: "lost_card"},
	"pm_card_visa_chargeDeclinedStolenCard":        {decline: "stolen_card"},
	"pm_card_chargeDeclinedExpiredCard":            {decline: "expired_card"},
	"pm_card_chargeDeclinedIncorrectCvc":           {decline: "incorrect_cvc"},
	"pm_card_chargeDeclinedProcessingError":        {decline: "processing_error"},
	"pm_card_chargeDeclinedFraudulent":             {decline: "fraudulent"},

	"pm_card_authenticationRequired":             {challenge: true},
	"pm_card_threeDSecure2Required":              {challenge: true},
	"pm_card_threeDSecureRequiredChargeDeclined": {challenge: true, decline: defaultDecline},

	"pm_card_createDispute":                   {dispute: "fraudulent"},
	"pm_card_createDisputeProductNotReceived": {dispute: "product_not_received"},
	"pm_card_createDisputeInquiry":            {dispute: "fraudulent", inquiry: true},

	"pm_card_pendingRefund": {refunds: Processing},
	"pm_card_refundFail":    {refunds: FailLater},
}

// lookupMethod returns the behavior of a payment method, and whether the method exists. Numbered
// methods such as pm_1 always exist and approve every charge. [Core.SetMethod] overrides the
// built-in behavior. c.mu must be held.
func (c *Core) lookupMethod(method string) (card, bool) {
	if code, ok := c.methods[method]; ok {
		return card{decline: code}, true
	}
	if known, ok := cards[method]; ok {
		return known, true
	}
	number, ok := strings.CutPrefix(method, "pm_")
	return card{}, ok && number != "" && strings.Trim(number, "0123456789") == ""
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
	case "expired_card", "incorrect_cvc", "processing_error", "authentication_required":
		code = reason
	}
	return &decline{Code: code, DeclineCode: reason, Method: method}
}
