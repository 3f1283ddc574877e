package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
)

// settle brings an order up to date with Stripe. It is safe to call at any time, and concurrently.
// A nil error means that every unfinished payment and every refund was retrieved and recorded.
func (s *shop) settle(ctx context.Context, orderID string) error {
	o, err := readOrder(ctx, s.db, orderID)
	if err != nil {
		return err
	}

	var errs []error
	for _, p := range o.Unfinished {
		if err := s.settlePayment(ctx, o, p.ID); err != nil {
			errs = append(errs, fmt.Errorf("payment %s: %w", p.ID, err))
		}
	}

	extras, err := readExtraPayments(ctx, s.db, o)
	errs = append(errs, err)
	for _, p := range extras {
		if err := s.settleRefund(ctx, o, p.ID); err != nil {
			errs = append(errs, fmt.Errorf("refund of %s: %w", p.ID, err))
		}
	}
	return errors.Join(errs...)
}

func (s *shop) settlePayment(ctx context.Context, o order, paymentID string) error {
	p, err := s.retrieve(ctx, paymentID) // outside any transaction
	if err != nil {
		return err
	}
	if err := s.cancelUnwantedChallenge(ctx, o, p); err != nil { // saved cards only
		return err
	}
	return s.withOrder(ctx, o.ID, func(ctx context.Context, tx *sql.Tx, locked order) error {
		return s.record(ctx, tx, locked, p)
	})
}

func (s *shop) retrieve(ctx context.Context, paymentID string) (payment, error) {
	ctx, cancel := context.WithTimeout(ctx, stripeTimeout)
	defer cancel()

	if isLink(paymentID) {
		return s.retrieveLink(ctx, paymentID)
	}
	return s.retrieveIntent(ctx, paymentID)
}

func isLink(paymentID string) bool { return strings.HasPrefix(paymentID, "cs_") }

// record stores a payment's status, and applies a new success to the locked order.
func (s *shop) record(ctx context.Context, tx *sql.Tx, o order, p payment) error {
	if p.Declined {
		if err := saveFailure(ctx, tx, o.ID, wasDeclined); err != nil {
			return err
		}
	}

	advanced, err := advancePayment(ctx, tx, p)
	if err != nil {
		return err
	}
	if advanced && p.Status == succeeded {
		return s.payOrRefund(ctx, tx, o, p.IntentID)
	}
	return nil
}

// payOrRefund applies a successful payment to the locked order. One payment can arrive here twice,
// through its link and through its webhook, so it is always named by its PaymentIntent.
func (s *shop) payOrRefund(ctx context.Context, tx *sql.Tx, o order, intentID string) error {
	if o.State == orderOpen {
		return markPaid(ctx, tx, o, intentID)
	}
	if o.PaidWith == intentID {
		return nil
	}

	// The order has ended without this payment. Returning an error would not undo the charge.
	added, err := addExtraPayment(ctx, tx, o, intentID)
	if err != nil || !added {
		return err
	}
	_, err = s.refund.Start(ctx, tx, refundScope(o, intentID), refundRequest{OrderID: o.ID, IntentID: intentID})
	return err
}
