package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof"
)

// refundRequest names the order too, so that the console's search finds the ID that a buyer quotes.
type refundRequest struct {
	OrderID  string
	IntentID string
}

// UnmarshalJSON also reads an input from before OrderID was added, which is only the PaymentIntent's ID.
func (r *refundRequest) UnmarshalJSON(data []byte) error {
	if json.Unmarshal(data, &r.IntentID) == nil {
		return nil
	}
	type fields refundRequest // without this method
	return json.Unmarshal(data, (*fields)(r))
}

// defineRefund defines the operation that refunds a PaymentIntent in full. It has no Abort, so the
// console lists a failed refund for an operator.
func (s *shop) defineRefund() (err error) {
	s.refund, err = retryproof.Define(s.client, "refund", retryproof.Operation[*sql.Tx, refundRequest, string, string]{
		Call:      s.createRefund,
		Repeat:    retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours
		Lookup:    s.findRefund,
		SearchLag: time.Hour,
		Reference: func(id string) string { return id },
	})
	return err
}

func (s *shop) createRefund(ctx context.Context, key string, in refundRequest) (string, error) {
	params := &stripe.RefundCreateParams{PaymentIntent: &in.IntentID}
	params.SetIdempotencyKey(key)
	params.AddMetadata("key", key) // for findRefund

	refund, err := s.stripe.V1Refunds.Create(ctx, params)
	if alreadyRefunded(err) {
		return in.IntentID, nil // as by support; there is nothing left to return
	}
	if err != nil {
		return "", classify(err)
	}
	return refundOutcome(ctx, refund)
}

func alreadyRefunded(err error) bool {
	rejection, ok := errors.AsType[*stripe.Error](err)
	return ok && rejection.Code == stripe.ErrorCodeChargeAlreadyRefunded
}

func (s *shop) findRefund(ctx context.Context, key string, in refundRequest) (string, error) {
	params := &stripe.RefundListParams{PaymentIntent: &in.IntentID}
	for refund, err := range s.stripe.V1Refunds.List(ctx, params).All(ctx) {
		if err != nil {
			return "", err
		}
		if refund.Metadata["key"] == key {
			return refundOutcome(ctx, refund)
		}
	}
	return "", retryproof.ErrNotAtProvider
}

func refundOutcome(ctx context.Context, refund *stripe.Refund) (string, error) {
	switch refund.Status {
	case stripe.RefundStatusSucceeded:
		return refund.ID, nil
	case stripe.RefundStatusFailed, stripe.RefundStatusCanceled:
		return "", &retryproof.Failure{Code: "refund_failed", Reference: refund.ID}
	case stripe.RefundStatusPending, stripe.RefundStatusRequiresAction:
		// A repeated call replays this status. After the 23 hours, findRefund reads the current one.
		attempt, _ := retryproof.AttemptFromContext(ctx)
		return "", &retryproof.WaitError{For: "the bank", Until: attempt.FirstCallAt.AddDate(0, 0, 14)}
	}
	return "", fmt.Errorf("refund %s has the unknown status %q", refund.ID, refund.Status)
}

func refundScope(o order, intentID string) retryproof.Scope {
	return retryproof.Scope{Caller: o.Buyer, Key: retryproof.Key(intentID)}
}

// settleRefund stores how far the refund of an extra payment has come. It goes by Stripe and not by the
// operation, because staff can refund by hand, and a refund can fail after it has succeeded.
func (s *shop) settleRefund(ctx context.Context, o order, intentID string) error {
	ctx, cancel := context.WithTimeout(ctx, stripeTimeout)
	defer cancel()

	// Read the operation first. If it has ended, the list below has any refund that it has made.
	operation, err := s.refund.Get(ctx, s.refund.ID(refundScope(o, intentID)))
	if err != nil {
		return err
	}

	var arrived, onItsWay int64
	params := &stripe.RefundListParams{PaymentIntent: &intentID}
	for refund, err := range s.stripe.V1Refunds.List(ctx, params).All(ctx) {
		if err != nil {
			return err
		}
		switch refund.Status {
		case stripe.RefundStatusSucceeded:
			arrived += refund.Amount
		case stripe.RefundStatusPending, stripe.RefundStatusRequiresAction:
			onItsWay += refund.Amount
		}
	}

	state := "failed"
	if arrived >= o.Cents {
		state = "done"
	} else if arrived+onItsWay >= o.Cents || !operation.State.Final() {
		state = "pending"
	}
	return saveRefundState(ctx, s.db, intentID, state)
}
