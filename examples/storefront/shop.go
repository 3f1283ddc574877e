package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

type shop struct {
	client        *retryproof.Client[*sql.Tx]
	db            *sql.DB
	stripe        *stripe.Client
	webhookSecret string
	url           string                              // where buyers reach the shop
	authenticate  func(*http.Request) (string, error) // returns the buyer's ID
	now           func() time.Time

	// savedCards returns the IDs of a buyer's Customer and PaymentMethods, from your own tables.
	// If it is nil, buyers can only pay by link.
	savedCards func(ctx context.Context, buyer string) (customer string, cards []string, err error)

	refund *retryproof.Runner[*sql.Tx, refundRequest, string, string]
	charge *retryproof.Runner[*sql.Tx, cardCharge, payment, nextPage] // saved cards only
}

// setUp defines the shop's operations, and returns its routes.
func (s *shop) setUp() (*http.ServeMux, error) {
	if s.webhookSecret == "" {
		return nil, errors.New("the webhook secret is empty, so webhooks could be forged; copy it from Stripe")
	}
	if err := s.defineRefund(); err != nil {
		return nil, err
	}

	keys := idempotency.New(s.client, idempotency.Config{Caller: s.authenticate})
	mux := http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(s.placeOrder))
	mux.Handle("GET /orders/{id}", handler(s.showOrder))
	mux.Handle("POST /orders/{id}/link", handler(s.payByLink))
	mux.Handle("POST /orders/{id}/settle", handler(s.handleReturn))
	mux.Handle("POST /orders/{id}/cancel", handler(s.cancelOrder))
	mux.Handle("POST /webhooks/stripe", handler(s.receiveWebhook))

	if err := s.acceptSavedCards(mux, keys); err != nil { // saved cards only
		return nil, err
	}
	return mux, nil
}

// nextPage is the response that tells the buyer's browser where to go.
type nextPage struct {
	URL string `json:"url"`
}

func (s *shop) orderURL(id string) string { return s.url + "/?order=" + id }

// handler responds to its function's error with problem+json.
type handler func(http.ResponseWriter, *http.Request) error

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := h(w, r); err != nil {
		slog.Warn("request failed", "route", r.Pattern, "error", err)
		idempotency.ProblemOf(err).Write(w)
	}
}

func respond(w http.ResponseWriter, body any) error {
	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(body)
}

// unavailable returns an error whose response is 503, without the text of cause.
func unavailable(cause error) error {
	return retrytype.Reject(retrytype.CodeUnavailable, "the shop cannot do this right now; try again", cause)
}
