package main

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// cardCharge has all that the call sends, because Stripe rejects a repeated call that differs.
type cardCharge struct {
	OrderID   string
	Cents     int64
	Customer  string
	Card      string
	ReturnURL string
}

// acceptSavedCards adds the route that charges a saved card. That call may only return a challenge,
// but it can also move money, so it is an operation.
func (s *shop) acceptSavedCards(mux *http.ServeMux, keys *idempotency.Keys[*sql.Tx]) (err error) {
	s.charge, err = retryproof.Define(s.client, "charge", retryproof.Operation[*sql.Tx, cardCharge, payment, nextPage]{
		Prepare:   prepareCharge,
		Call:      s.createCharge,
		Repeat:    retryproof.Within(10 * time.Minute), // after that, the buyer has left
		Lookup:    s.findCharge,
		SearchLag: time.Hour, // Stripe's search shows a payment within an hour
		Reference: func(p payment) string { return p.ID },
		Commit:    s.commitCharge,
		Abort:     abortCharge,
	})
	if err != nil {
		return err
	}
	if s.savedCards != nil {
		mux.Handle("POST /orders/{id}/charge", idempotency.Serve(keys, s.charge, s.readCharge))
	}
	return nil
}

type chargeRequest struct {
	Card string `json:"card"` // the ID of a PaymentMethod
}

func (s *shop) readCharge(r *http.Request, _ retryproof.Scope, body chargeRequest) (cardCharge, error) {
	o, err := s.buyersOrder(r)
	if err != nil {
		return cardCharge{}, err
	}

	// Stripe also charges a card that belongs to no customer, so any buyer could test stolen cards here.
	customer, cards, err := s.savedCards(r.Context(), o.Buyer)
	if err != nil {
		return cardCharge{}, unavailable(err)
	}
	if !slices.Contains(cards, body.Card) {
		return cardCharge{}, retryproof.Invalid("that is not one of your saved cards")
	}

	// The buyer may have paid in another tab.
	if err := s.settle(r.Context(), o.ID); err != nil {
		return cardCharge{}, unavailable(err)
	}

	return cardCharge{
		OrderID:   o.ID,
		Cents:     o.Cents,
		Customer:  customer,
		Card:      body.Card,
		ReturnURL: s.orderURL(o.ID),
	}, nil
}

// prepareCharge makes the order busy, so that a click with a new idempotency key cannot charge again.
func prepareCharge(ctx context.Context, tx *sql.Tx, in cardCharge) error {
	o, err := lockOrder(ctx, tx, in.OrderID)
	if err != nil {
		return err
	}
	if err := o.checkOpen(); err != nil {
		return err
	}
	if len(o.Unfinished) >= maxUnfinished {
		return errTooMany
	}
	if err := saveFailure(ctx, tx, o.ID, noFailure); err != nil {
		return err
	}

	attempt, _ := retryproof.AttemptFromContext(ctx)
	return saveScope(ctx, tx, o.ID, attempt.Scope)
}

func (s *shop) createCharge(ctx context.Context, key string, in cardCharge) (payment, error) {
	params := &stripe.PaymentIntentCreateParams{
		Amount:             &in.Cents,
		Currency:           new(currency),
		Customer:           &in.Customer,
		PaymentMethod:      &in.Card,
		PaymentMethodTypes: []*string{new("card")},
		Confirm:            new(true),
		ReturnURL:          &in.ReturnURL,
		Metadata:           map[string]string{orderField: in.OrderID, "key": key},
	}
	params.SetIdempotencyKey(key)

	intent, err := s.stripe.V1PaymentIntents.Create(ctx, params)
	if err != nil {
		return payment{}, classify(err)
	}

	// Stripe replays its first response, but the payment may have been refunded since.
	attempt, _ := retryproof.AttemptFromContext(ctx)
	if attempt.Repeat {
		return s.currentOutcome(ctx, intent.ID)
	}
	return chargeOutcome(paymentOf(intent))
}

func (s *shop) findCharge(ctx context.Context, key string, _ cardCharge) (payment, error) {
	params := &stripe.PaymentIntentSearchParams{}
	params.Query = fmt.Sprintf("metadata['key']:'%s'", key)

	for intent, err := range s.stripe.V1PaymentIntents.Search(ctx, params).All(ctx) {
		if err != nil {
			return payment{}, err
		}
		if intent.Metadata["key"] == key { // the search ignores case
			return s.currentOutcome(ctx, intent.ID)
		}
	}
	return payment{}, retryproof.ErrNotAtProvider
}

func (s *shop) currentOutcome(ctx context.Context, intentID string) (payment, error) {
	p, err := s.retrieveIntent(ctx, intentID)
	if err != nil {
		return payment{}, err
	}
	return chargeOutcome(p)
}

// chargeOutcome treats an unfinished payment as a result too. Once its ID is stored, settle follows it.
func chargeOutcome(p payment) (payment, error) {
	if p.Status == failed {
		return payment{}, declined(p.ID)
	}
	return p, nil
}

// commitCharge pays the order in the transaction that ends its busy time. If it left that to the
// webhook, another click could charge again meanwhile.
func (s *shop) commitCharge(ctx context.Context, tx *sql.Tx, in cardCharge, p payment) (nextPage, error) {
	o, err := lockOrder(ctx, tx, in.OrderID)
	if err != nil {
		return nextPage{}, err
	}
	if err := addPayment(ctx, tx, o, p.ID); err != nil {
		return nextPage{}, err
	}
	if err := s.record(ctx, tx, o, p); err != nil {
		return nextPage{}, err
	}
	if err := saveScope(ctx, tx, o.ID, retryproof.Scope{}); err != nil {
		return nextPage{}, err
	}

	if o.State != orderOpen || p.ChallengeURL == "" {
		return nextPage{URL: in.ReturnURL}, nil
	}
	if err := s.keepOpen(ctx, tx, o); err != nil {
		return nextPage{}, err
	}
	return nextPage{URL: p.ChallengeURL}, nil
}

// abortCharge lets the buyer try another card. They may have got no response, so it stores the reason.
func abortCharge(ctx context.Context, tx *sql.Tx, in cardCharge, cause *retryproof.Failure) error {
	why := wasNotMade
	if cause.Code == declineCode {
		why = wasDeclined
	}
	if err := saveFailure(ctx, tx, in.OrderID, why); err != nil {
		return err
	}
	return saveScope(ctx, tx, in.OrderID, retryproof.Scope{})
}

func saveScope(ctx context.Context, tx *sql.Tx, orderID string, scope retryproof.Scope) error {
	const update = `UPDATE orders SET charge_endpoint = $1, charge_key = $2 WHERE id = $3`
	_, err := tx.ExecContext(ctx, update, scope.Endpoint, scope.Key, orderID)
	return err
}

// stopCharge stops the further calls for an order that has been closed. It must not hold the order's
// lock: Commit locks the charge before the order, and the opposite order could deadlock.
func (s *shop) stopCharge(ctx context.Context, orderID string) error {
	o, err := readOrder(ctx, s.db, orderID)
	if err != nil {
		return err
	}
	if o.Charge.Key == "" {
		return nil
	}

	err = s.client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		return s.charge.GiveUp(ctx, tx, o.Charge)
	})
	switch retrytype.CodeOf(err) {
	case retrytype.CodeNotFound, retrytype.CodeStateChanged:
		return nil // there is nothing to stop; if the charge succeeds, payOrRefund refunds it
	}
	return err
}

// cancelUnwantedChallenge cancels p if it has failed, or still waits for the buyer of a closed order.
// Unlike a link, a PaymentIntent has no expiry. Its buyer could confirm it again with Stripe.js, after
// settle has stopped following it.
func (s *shop) cancelUnwantedChallenge(ctx context.Context, o order, p payment) error {
	if isLink(p.ID) || p.Canceled {
		return nil
	}
	abandoned := p.Status == waiting && o.State != orderOpen
	if p.Status != failed && !abandoned {
		return nil
	}

	callCtx, cancel := context.WithTimeout(ctx, stripeTimeout)
	defer cancel()
	_, cancelErr := s.stripe.V1PaymentIntents.Cancel(callCtx, p.ID, nil)
	if cancelErr == nil {
		return nil
	}

	// Another settle may have canceled it first, but it may also have succeeded.
	current, err := s.retrieve(ctx, p.ID)
	if err != nil {
		return err
	}
	if !current.Canceled {
		return cancelErr
	}
	return nil
}
