package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
)

func (s *shop) routes() *http.ServeMux {
	caller := func(r *http.Request) (string, error) { return customer(r), nil }
	keys := idempotency.New(s.client, idempotency.Config{Caller: caller})

	mux := http.NewServeMux()
	mux.Handle("POST /checkouts", keys.Tx(s.startCheckout))
	mux.HandleFunc("GET /checkouts/{id}", s.showCheckout)
	mux.HandleFunc("POST /checkouts/{id}/cancel", func(w http.ResponseWriter, r *http.Request) {
		s.cancelCheckout(w, r, keys)
	})
	mux.HandleFunc("POST /webhooks/carrier", s.receivePickup)
	return mux
}

// This demo has only one customer. Return your authenticated user's ID instead.
func customer(*http.Request) string { return "ann" }

func (s *shop) startCheckout(w http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
	cart, err := readCart(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return err
	}
	key, err := idempotency.KeyFromRequest(r)
	if err != nil {
		return err
	}

	scope := retryproof.Scope{Caller: customer(r), Key: key}
	_, err = s.checkout.Start(r.Context(), tx, scope, Order{Cart: cart})
	if soldOut, ok := errors.AsType[*retryproof.Failure](err); ok {
		http.Error(w, soldOut.Message, http.StatusUnprocessableEntity)
	}
	if err != nil {
		return err // rolls back
	}

	id := string(s.checkout.ID(scope))
	w.Header().Set("Location", "/checkouts/"+id)
	return respond(w, http.StatusAccepted, map[string]string{"id": id})
}

func readCart(r *http.Request) (Cart, error) {
	var cart Cart
	if err := json.NewDecoder(r.Body).Decode(&cart); err != nil {
		return cart, err
	}
	for _, field := range []string{cart.Item, cart.Card, cart.Address, cart.Email} {
		if field == "" || len(field) > 500 { // Stripe's limit for metadata
			return cart, errors.New("item, card, address and email must each have 1 to 500 bytes")
		}
	}
	if time.Until(cart.ShipAt) > 365*24*time.Hour {
		return cart, errors.New("ship_at must be within a year")
	}
	return cart, nil
}

type progress struct {
	Status  saga.Status         `json:"status"`
	Order   Order               `json:"order"`
	Failure *retryproof.Failure `json:"failure,omitempty"`
}

func (s *shop) showCheckout(w http.ResponseWriter, r *http.Request) {
	record, err := s.findCheckout(r)
	if err != nil {
		idempotency.ProblemOf(err).Write(w)
		return
	}
	_ = respond(w, http.StatusOK, progress{record.Status, record.State, record.Failure})
}

// cancelCheckout needs no idempotency key, because a second cancel changes nothing. It accepts one,
// so that a retrying client gets a final response.
func (s *shop) cancelCheckout(w http.ResponseWriter, r *http.Request, keys *idempotency.Keys[*sql.Tx]) {
	record, err := s.findCheckout(r)
	if err != nil {
		idempotency.ProblemOf(err).Write(w)
		return
	}

	cancel := func(w http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
		err := s.checkout.Cancel(r.Context(), tx, record.Scope)
		if late, ok := errors.AsType[*saga.TooLateError](err); ok {
			return respond(w, http.StatusConflict, map[string]saga.Status{"status": late.Status})
		}
		if err != nil {
			return err
		}
		w.WriteHeader(http.StatusAccepted)
		return nil
	}
	keys.Tx(cancel, idempotency.OptionalKey()).ServeHTTP(w, r)
}

// findCheckout returns the checkout in the request's path, if it is the customer's own.
func (s *shop) findCheckout(r *http.Request) (none saga.Record[Order], _ error) {
	// After a restore, a paid checkout may be missing until the check has rebuilt it.
	if err := restore.Checked(r.Context(), s.client); err != nil {
		return none, err
	}

	record, err := s.checkout.Get(r.Context(), retryproof.ID(r.PathValue("id")))
	if err != nil {
		return none, err
	}
	if record.Scope.Caller != customer(r) {
		return none, retrytype.Reject(retrytype.CodeNotFound, "no such checkout", nil)
	}
	return record, nil
}

// receivePickup handles the carrier's webhook for a collected parcel. It reports the tracking number to
// the step "ship", which has been waiting for it.
func (s *shop) receivePickup(w http.ResponseWriter, r *http.Request) {
	parcel, err := s.carrier.verify(r)
	if err != nil {
		http.Error(w, "the webhook could not be verified", http.StatusUnauthorized)
		return
	}

	if err := s.reportPickup(r.Context(), parcel); err != nil {
		idempotency.ProblemOf(err).Write(w) // never 2xx, so the carrier delivers it again
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// reportPickup returns nil if the webhook needs no redelivery. That includes a parcel that another
// application has ordered with the same account.
func (s *shop) reportPickup(ctx context.Context, parcel parcel) error {
	if err := restore.Checked(ctx, s.client); err != nil {
		return err
	}

	tracking, outcome := parcel.outcome()
	report := retryproof.Report[any]{Source: "carrier", Reply: tracking, Err: outcome}
	_, err := s.checkout.Report(ctx, "ship", parcel.Reference, report)
	if retrytype.CodeOf(err) != retrytype.CodeNotFound {
		return err
	}

	// After a restore, the checkout may be missing until the check has rebuilt it.
	if err := restore.Checked(ctx, s.client); err != nil {
		return err
	}
	slog.WarnContext(ctx, "ignoring a parcel that belongs to no checkout", "tracking", parcel.Tracking)
	return nil
}

func respond(w http.ResponseWriter, status int, body any) error {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	return json.NewEncoder(w).Encode(body)
}
