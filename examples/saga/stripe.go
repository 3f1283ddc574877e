package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof"
)

// cards uses stripe-go with its defaults, which include resending a request that has failed.
type cards struct{ api *stripe.Client }

func newCards(key string, backend *stripe.BackendConfig) cards {
	backends := stripe.NewBackendsWithConfig(backend)
	return cards{stripe.NewClient(key, stripe.WithBackends(backends))}
}

func (c cards) charge(ctx context.Context, key string, order Order) (string, error) {
	params := &stripe.PaymentIntentCreateParams{
		Amount:                &order.Cents,
		Currency:              new("usd"),
		PaymentMethod:         &order.Card,
		PaymentMethodTypes:    []*string{new("card")},
		Confirm:               new(true),
		ErrorOnRequiresAction: new(true), // this shop has no page for 3-D Secure
		Metadata:              metadata(ctx, key, order),
	}
	params.SetIdempotencyKey(key)

	intent, err := c.api.V1PaymentIntents.Create(ctx, params)
	if err != nil {
		return "", classify(err)
	}
	return chargeOutcome(intent)
}

func (c cards) findCharge(ctx context.Context, key string, _ Order) (string, error) {
	params := &stripe.PaymentIntentSearchParams{}
	params.Query = fmt.Sprintf("metadata['key']:'%s'", key)

	var found matches
	for intent, err := range c.api.V1PaymentIntents.Search(ctx, params).All(ctx) {
		if err != nil {
			return "", err
		}
		if intent.Metadata["key"] == key { // the search ignores case
			found.add(chargeOutcome(intent))
		}
	}
	return found.outcome()
}

// matches collects the outcomes of the records that a search has found for one key.
type matches struct {
	succeeded []string
	pending   []error
	failure   error
}

func (m *matches) add(id string, err error) {
	_, failed := errors.AsType[*retryproof.Failure](err)
	switch {
	case err == nil:
		m.succeeded = append(m.succeeded, id)
	case failed:
		m.failure = err
	default:
		m.pending = append(m.pending, err)
	}
}

// outcome returns the result of the lookup. A record that has failed moved no money, so it is no duplicate.
func (m *matches) outcome() (string, error) {
	switch live := len(m.succeeded) + len(m.pending); {
	case live > 1:
		return "", &retryproof.MismatchError{Detail: fmt.Sprintf("Stripe has %d records for this key", live)}
	case len(m.succeeded) == 1:
		return m.succeeded[0], nil
	case len(m.pending) == 1:
		return "", m.pending[0]
	case m.failure != nil:
		return "", m.failure
	}
	return "", retryproof.ErrNotAtProvider
}

// chargeOutcome returns a plain error for a pending payment, as refundOutcome does, so that Lookup reads its
// current status. After a WaitError, the call would only be repeated, and Stripe would replay the old status.
func chargeOutcome(intent *stripe.PaymentIntent) (string, error) {
	switch intent.Status {
	case stripe.PaymentIntentStatusSucceeded:
		return intent.ID, nil
	case stripe.PaymentIntentStatusCanceled:
		return "", declined(intent)
	case stripe.PaymentIntentStatusRequiresPaymentMethod:
		if intent.LastPaymentError != nil { // otherwise Stripe has yet to try the card
			return "", declined(intent)
		}
	}
	return "", fmt.Errorf("the payment is %s", intent.Status)
}

func declined(intent *stripe.PaymentIntent) error {
	return &retryproof.Failure{Code: "card_declined", Message: "the card was declined", Reference: intent.ID}
}

func (c cards) refund(ctx context.Context, key string, order Order) (string, error) {
	params := &stripe.RefundCreateParams{PaymentIntent: &order.Payment, Metadata: metadata(ctx, key, order)}
	params.SetIdempotencyKey(key)

	refund, err := c.api.V1Refunds.Create(ctx, params)
	if err != nil {
		return "", classify(err)
	}
	return refundOutcome(refund)
}

func (c cards) findRefund(ctx context.Context, key string, order Order) (string, error) {
	params := &stripe.RefundListParams{PaymentIntent: &order.Payment}

	var found matches
	for refund, err := range c.api.V1Refunds.List(ctx, params).All(ctx) {
		if err != nil {
			return "", err
		}
		if refund.Metadata["key"] == key {
			found.add(refundOutcome(refund))
		}
	}
	return found.outcome()
}

func refundOutcome(refund *stripe.Refund) (string, error) {
	switch refund.Status {
	case stripe.RefundStatusSucceeded:
		return refund.ID, nil
	case stripe.RefundStatusFailed, stripe.RefundStatusCanceled:
		return "", &retryproof.Failure{Code: "refund_failed", Reference: refund.ID}
	default:
		return "", fmt.Errorf("the refund is %s", refund.Status)
	}
}

// classify returns a Failure if Stripe has rejected a request for good. Any other error leaves the
// outcome unknown, so the call is repeated with the same key. Never pass it the error of a read.
func classify(err error) error {
	rejection, ok := errors.AsType[*stripe.Error](err)
	if !ok {
		return err
	}
	if rejection.Type == stripe.ErrorTypeCard && rejection.PaymentIntent != nil {
		return declined(rejection.PaymentIntent)
	}

	// An earlier call with this key may have caused these.
	if rejection.Type == stripe.ErrorTypeIdempotency || rejection.Code == stripe.ErrorCodeChargeAlreadyRefunded {
		return err
	}

	switch rejection.HTTPStatusCode {
	case http.StatusBadRequest, http.StatusPaymentRequired, http.StatusNotFound, http.StatusUnprocessableEntity:
		return &retryproof.Failure{Code: string(rejection.Code), Message: "Stripe rejected the request"}
	}
	return err
}

// receivedSince lists Stripe's recent payments and refunds, for the check after a restore.
func (c cards) receivedSince(ctx context.Context, since time.Time) ([]received, error) {
	recent := &stripe.RangeQueryParams{GreaterThanOrEqual: since.Unix()}
	var calls []received

	intents := c.api.V1PaymentIntents.List(ctx, &stripe.PaymentIntentListParams{CreatedRange: recent})
	for intent, err := range intents.All(ctx) {
		if err != nil {
			return nil, err
		}
		calls = append(calls, received{time.Unix(intent.Created, 0), intent.Metadata})
	}

	refunds := c.api.V1Refunds.List(ctx, &stripe.RefundListParams{CreatedRange: recent})
	for refund, err := range refunds.All(ctx) {
		if err != nil {
			return nil, err
		}
		calls = append(calls, received{time.Unix(refund.Created, 0), refund.Metadata})
	}
	return calls, nil
}
