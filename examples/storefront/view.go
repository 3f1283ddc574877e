package main

import (
	"context"
	"errors"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
)

// orderView is an order as its buyer sees it.
type orderView struct {
	order
	Failure       failure        `json:"failure,omitempty"`
	OpenPayments  int            `json:"open_payments"` // settle can find news only while there are any
	TooMany       bool           `json:"too_many"`      // the buyer can start no further payment
	ExtraPayments []extraPayment `json:"extra_payments"`
}

// extraPayment is a payment that came after its order was paid or closed.
type extraPayment struct {
	ID     string `json:"id"`
	Refund string `json:"refund"` // pending, done or failed
}

// showOrder does not call Stripe, so it works in an outage.
func (s *shop) showOrder(w http.ResponseWriter, r *http.Request) error {
	o, err := s.buyersOrder(r)
	if err != nil {
		return err
	}
	extras, err := s.extraPayments(r.Context(), o)
	if err != nil {
		return unavailable(err)
	}

	_, linkErr := s.reusableLink(o)
	view := orderView{
		order:         o,
		Failure:       o.Failure,
		OpenPayments:  len(o.Unfinished),
		TooMany:       errors.Is(linkErr, errTooMany),
		ExtraPayments: extras,
	}
	if o.State == orderOpen && o.busy() {
		view.State = orderProcessing
	}
	return respond(w, view)
}

// extraPayments reads the state of each refund from its operation, so it also shows what an operator has done.
func (s *shop) extraPayments(ctx context.Context, o order) ([]extraPayment, error) {
	// An open order has none. If it has ended since it was read, the next poll shows them.
	extras := []extraPayment{}
	if o.State == orderOpen {
		return extras, nil
	}

	ids, err := readExtraPayments(ctx, s.db, o)
	if err != nil {
		return nil, err
	}

	for _, id := range ids {
		refund, err := s.refund.Get(ctx, s.refund.ID(refundScope(o, id)))
		if err != nil {
			return nil, err
		}

		extra := extraPayment{ID: id, Refund: "pending"}
		if refund.State == retrytype.StateSucceeded {
			extra.Refund = "done"
		} else if refund.State.Final() {
			extra.Refund = "failed"
		}
		extras = append(extras, extra)
	}
	return extras, nil
}

func refundScope(o order, intentID string) retryproof.Scope {
	return retryproof.Scope{Caller: o.Buyer, Key: retryproof.Key(intentID)}
}
