package main

import (
	"context"
	"database/sql"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/saga"
)

// Cart is what a customer submits.
type Cart struct {
	Item    string `json:"item"`
	Cents   int64  `json:"cents"` // the price that the customer has seen
	Card    string `json:"card"`  // the ID of a Stripe PaymentMethod
	Address string `json:"address"`
	Email   string `json:"email"`

	ShipAt time.Time `json:"ship_at,omitzero"` // optional; until then, a cancel is always in time
}

// Order is the saga's state. It passes from step to step.
type Order struct {
	Cart
	Payment  string `json:"payment,omitempty"`
	Tracking string `json:"tracking,omitempty"`
}

type shop struct {
	client  *retryproof.Client[*sql.Tx]
	cards   cards
	carrier carrier
	mail    func(ctx context.Context, order Order) error

	checkout *saga.Saga[*sql.Tx, Order]
	receipt  *retryproof.Job[*sql.Tx, Order]
}

// call is a step whose provider replies with an ID.
type call = saga.Operation[*sql.Tx, Order, string]

func (s *shop) defineCheckout() (err error) {
	sameKey := retryproof.Within(23 * time.Hour) // Stripe deduplicates for 24 hours
	never := retryproof.Never()                  // the carrier would send a second parcel

	charge := call{Call: s.cards.charge, Lookup: s.cards.findCharge, Repeat: sameKey, Commit: paid}
	refund := call{Call: s.cards.refund, Lookup: s.cards.findRefund, Repeat: sameKey}
	ship := call{Call: s.carrier.ship, Lookup: s.carrier.find, Repeat: never, Commit: shipped}
	ship.SendsOnce = true // so a refused connection is retried

	// If a search still does not show a call after this long, the call was never made.
	charge.SearchLag = time.Hour   // the longest delay that Stripe documents for its search
	refund.SearchLag = time.Minute // refunds are listed, which needs no search index
	ship.SearchLag = 30 * time.Second

	id := func(reply string) string { return reply } // a second ID reveals a duplicate
	charge.Reference, refund.Reference, ship.Reference = id, id, id

	s.checkout, err = saga.Define(s.client, "checkout",
		saga.Tx("reserve", reserve).Undo(saga.Tx("release", release)),
		saga.Call("charge", charge).Undo(saga.Call("refund", refund)),
		saga.Sleep[*sql.Tx]("cooling-off", func(order Order) time.Time { return order.ShipAt }),
		saga.Call("ship", ship),
		saga.OnEnd(s.ended),
	)
	return err
}

func paid(_ context.Context, _ *sql.Tx, order Order, payment string) (Order, error) {
	order.Payment = payment
	return order, nil
}

func shipped(_ context.Context, _ *sql.Tx, order Order, tracking string) (Order, error) {
	order.Tracking = tracking
	return order, nil
}

func (s *shop) ended(ctx context.Context, tx *sql.Tx, checkout saga.Record[Order]) error {
	if checkout.Status != saga.Completed {
		return nil
	}
	_, err := s.receipt.Start(ctx, tx, checkout.State, retryproof.OncePer(checkout.Scope))
	return err
}

// The receipt is not a step, because a mistyped email address must not refund a shipped order.
func (s *shop) defineReceipt() (err error) {
	s.receipt, err = retryproof.DefineJob(s.client, "receipt", s.mail)
	return err
}

func (s *shop) defineNightlyJob() error {
	return s.client.Every("reorder", retryproof.Daily(2, 30, time.UTC), reorder)
}
