package stripe

import (
	"context"
	"errors"

	stripesdk "github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof/payments/psp"
)

// Cancel cancels a PaymentIntent so that it can never succeed, and returns its current state. If it
// is too late, that state is Succeeded or Processing and the error is nil. reason may be empty.
// Errors have the outcome Unknown; repeat the call.
//
// It sends no idempotency key of its own: canceling twice is harmless, and a replayed response
// would hide the current state (docs.stripe.com/api/payment_intents/cancel).
func (c *Client) Cancel(ctx context.Context, id string, reason psp.CancelReason) (psp.Charge, error) {
	if err := checkLookup(ctx, id, "charge ID is required"); err != nil {
		return psp.Charge{}, err
	}

	p := &stripesdk.PaymentIntentCancelParams{CancellationReason: optional(string(reason))}
	intent, err := c.api.V1PaymentIntents.Cancel(ctx, id, p)
	if err == nil {
		return chargeOf(intent), nil
	}

	if e, ok := errors.AsType[*stripesdk.Error](err); ok && e.Code == stripesdk.ErrorCodePaymentIntentUnexpectedState {
		return c.Retrieve(ctx, id)
	}
	return psp.Charge{}, lookupError(ctx, err)
}
