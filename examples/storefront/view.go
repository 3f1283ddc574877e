package main

import (
	"errors"
	"net/http"
	"slices"
)

// orderView is an order as its buyer sees it.
type orderView struct {
	order
	Failure       failure        `json:"failure,omitempty"`
	OpenPayments  int            `json:"open_payments"`  // any of them may have been paid by now
	TooMany       bool           `json:"too_many"`       // the buyer can start no further payment
	LinkSubmitted bool           `json:"link_submitted"` // its payment may need a further step, as with a voucher
	ExtraPayments []extraPayment `json:"extra_payments"`
}

// extraPayment is a payment that the shop learned of after its order was paid or closed.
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
	extras, err := readExtraPayments(r.Context(), s.db, o)
	if err != nil {
		return unavailable(err)
	}

	_, linkErr := s.reusableLink(o)
	view := orderView{
		order:         o,
		Failure:       o.Failure,
		OpenPayments:  len(o.Unfinished),
		TooMany:       errors.Is(linkErr, errTooMany),
		LinkSubmitted: slices.ContainsFunc(o.Unfinished, func(p payment) bool { return isLink(p.ID) && p.Status == processing }),
		ExtraPayments: extras,
	}
	if o.State == orderOpen && o.busy() {
		view.State = orderProcessing
	}
	return respond(w, view)
}
