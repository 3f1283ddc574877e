package main

import (
	"context"
	"database/sql"
	"net/http"

	"github.com/stripe/stripe-go/v85"
)

// payByLink responds with a link to Stripe's hosted Checkout. It needs no idempotency key and no
// operation, because a link that the buyer never sees cannot be paid.
func (s *shop) payByLink(w http.ResponseWriter, r *http.Request) error {
	o, err := s.freshOrder(r)
	if err != nil {
		return err
	}
	if err := o.checkOpen(); err != nil {
		return err
	}

	session, err := s.createSession(r.Context(), o)
	if err != nil {
		return unavailable(err)
	}

	// Store the ID before the buyer can pay, so that settle finds the payment without a webhook.
	err = s.withOrder(r.Context(), o.ID, func(ctx context.Context, tx *sql.Tx, o order) error {
		if err := o.checkOpen(); err != nil { // the order may have changed during the call
			return err
		}
		if err := s.keepOpen(ctx, tx, o); err != nil {
			return err
		}
		return addPayment(ctx, tx, o, session.ID)
	})
	if err != nil {
		return err
	}
	return respond(w, nextPage{URL: session.URL})
}

func (s *shop) createSession(ctx context.Context, o order) (*stripe.CheckoutSession, error) {
	ctx, cancel := context.WithTimeout(ctx, stripeTimeout)
	defer cancel()

	price := &stripe.CheckoutSessionCreateLineItemPriceDataParams{
		UnitAmount:  &o.Cents,
		Currency:    new("usd"),
		ProductData: &stripe.CheckoutSessionCreateLineItemPriceDataProductDataParams{Name: &o.Item},
	}
	item := &stripe.CheckoutSessionCreateLineItemParams{PriceData: price, Quantity: stripe.Int64(1)}
	returnURL := s.orderURL(o.ID)
	expiresAt := s.now().Add(timeToPay).Unix()

	return s.stripe.V1CheckoutSessions.Create(ctx, &stripe.CheckoutSessionCreateParams{
		Mode:       new("payment"),
		LineItems:  []*stripe.CheckoutSessionCreateLineItemParams{item},
		SuccessURL: &returnURL,
		CancelURL:  &returnURL,
		ExpiresAt:  &expiresAt,

		// The session's own metadata would not reach the PaymentIntent or its webhooks.
		PaymentIntentData: &stripe.CheckoutSessionCreatePaymentIntentDataParams{
			Metadata: map[string]string{orderField: o.ID},
		},
	})
}

// retrieveLink returns the payment behind a Checkout Session. A session is complete as soon as its
// form is submitted, so only its PaymentIntent shows whether the money has arrived.
func (s *shop) retrieveLink(ctx context.Context, id string) (payment, error) {
	params := &stripe.CheckoutSessionRetrieveParams{}
	params.AddExpand("payment_intent.latest_charge")

	session, err := s.stripe.V1CheckoutSessions.Retrieve(ctx, id, params)
	if err != nil {
		return payment{}, err
	}

	p := payment{ID: id, Status: waiting}
	if session.PaymentIntent != nil {
		p.IntentID = session.PaymentIntent.ID
		p.Status = statusOf(session.PaymentIntent)
	}

	switch {
	case session.Status == stripe.CheckoutSessionStatusOpen && p.Status == failed:
		p.Status = waiting // the buyer can try another card on the same page
	case session.Status == stripe.CheckoutSessionStatusComplete && p.Status == waiting:
		p.Status = processing // as while a bank account is being verified
	case session.Status == stripe.CheckoutSessionStatusExpired && p.Status == waiting:
		p.Status = failed
	}
	return p, nil
}
