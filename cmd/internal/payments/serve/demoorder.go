package serve

import (
	"context"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/server"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	// maxOrderPayments is the number of an order's payments that GET /phone/order sums.
	maxOrderPayments = 100
	orderTimeout     = 5 * time.Second
)

// orderOutcome sums all of a buyer's payments for one order, whatever their idempotency keys.
type orderOutcome struct {
	Payments []retrytype.ID `json:"payments"`
	Refunds  []retrytype.ID `json:"refunds,omitempty"`
	// Partial is set if the order has more payments than were summed.
	Partial bool `json:"partial"`
	// Source is where Charges, Charged and Refunded come from: "processor", or "ledger" if the
	// processor is not the built-in emulator.
	Source   string `json:"source"`
	Charges  int    `json:"charges"`
	Charged  int64  `json:"charged"`
	Refunded int64  `json:"refunded"` // without the refunds that are pending
	Credits  int    `json:"credits"`
}

// serveOrder handles GET /phone/order?order_id=42&merchant_id=m1 for the authenticated buyer.
func (s *service) serveOrder(w http.ResponseWriter, r *http.Request) {
	who, known := s.tokens.Bearer(r)
	if !known || who.Role != server.Buyer {
		w.Header().Set("WWW-Authenticate", "Bearer")
		cli.Reject(w, retrytype.CodeUnauthorized, "a buyer's bearer token is required")
		return
	}

	query := payments.Query{
		Caller:     who.Name,
		OrderID:    r.URL.Query().Get("order_id"),
		MerchantID: r.URL.Query().Get("merchant_id"),
		Limit:      maxOrderPayments + 1,
	}
	if query.OrderID == "" || query.MerchantID == "" {
		cli.Reject(w, retrytype.CodeInvalid, "order_id and merchant_id are required")
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), orderTimeout)
	defer cancel()
	outcome, err := s.sumOrder(ctx, query)
	if err != nil {
		cli.Reject(w, retrytype.CodeOf(err), "the order's payments cannot be read")
		return
	}
	sendJSON(w, outcome)
}

// sumOrder adds up what was charged, refunded and credited for the payments that query selects. The
// charges come from the emulated processor if it is in use, because that would also show a double
// charge. Otherwise they come from the database.
func (s *service) sumOrder(ctx context.Context, query payments.Query) (orderOutcome, error) {
	list, err := s.system.Reader().Payments(ctx, query)
	if err != nil {
		return orderOutcome{}, err
	}
	outcome := orderOutcome{Payments: []retrytype.ID{}, Partial: len(list) > maxOrderPayments}
	list = list[:min(len(list), maxOrderPayments)]

	references := map[string]bool{}
	var pending int64
	for _, p := range list {
		outcome.Payments = append(outcome.Payments, p.ID)
		references[p.Key()] = true

		refunds, err := s.system.Reader().Refunds(ctx, p.ID)
		if err != nil {
			return orderOutcome{}, err
		}
		for _, refund := range refunds {
			outcome.Refunds = append(outcome.Refunds, refund.ID)
			if !refund.State.Final() {
				pending += refund.Amount
			}
		}

		credited, err := ledger.Posted(ctx, s.deps.DB, p.ID.Sub("SUCCEEDED"))
		if err != nil {
			return orderOutcome{}, err
		}
		if credited {
			outcome.Credits++
		}
	}

	if s.emulators.core == nil {
		outcome.Source = "ledger"
		for _, p := range list {
			if p.State == retrytype.StateSucceeded {
				outcome.addCharge(p.Amount)
				outcome.Refunded += p.Refunded
			}
		}
		outcome.Refunded -= pending
		return outcome, nil
	}

	outcome.Source = "processor"
	charges := map[string]bool{}
	for _, charge := range s.emulators.core.Charges() {
		if references[charge.Reference] {
			outcome.addCharge(charge.Amount)
			charges[charge.ID] = true
		}
	}
	for _, refund := range s.emulators.core.Refunds() {
		if charges[refund.Charge] && refund.Status == "succeeded" {
			outcome.Refunded += refund.Amount
		}
	}
	return outcome, nil
}

func (o *orderOutcome) addCharge(amount int64) {
	o.Charges++
	o.Charged += amount
}
