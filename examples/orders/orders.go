package orders

import (
	"encoding/json"
	"errors"
	"net/http"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/examples/orders/repository"
)

func (s *Service) createOrder(w http.ResponseWriter, r *http.Request, tx pgx.Tx) error {
	var order repository.Order
	err := json.NewDecoder(r.Body).Decode(&order)
	if err != nil || order.Item == "" || order.Amount <= 0 {
		http.Error(w, "an item and a positive amount are required", http.StatusBadRequest)
		return err
	}
	if order.Account, err = s.config.Authenticate(r); err != nil {
		return err
	}

	err = repository.PGX{DB: tx}.Place(r.Context(), &order)
	if errors.Is(err, repository.ErrInsufficientFunds) {
		http.Error(w, err.Error(), http.StatusPaymentRequired)
	}
	if err != nil {
		return err // rolls back and frees the key
	}

	body, err := json.Marshal(order)
	if err != nil {
		return err
	}
	event := retryproof.Event{Type: "order.placed", Group: order.Account, Body: body}
	if err := s.client.Publish(r.Context(), tx, event); err != nil {
		return err
	}

	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusCreated)
	_, err = w.Write(body)
	return err
}
