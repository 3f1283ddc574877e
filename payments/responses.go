package payments

import (
	"cmp"
	"encoding/json"
	"net/http"

	"github.com/retryproof/retryproof"
)

// publicState returns the state that API clients see. It reports both PENDING and UNKNOWN as
// PROCESSING.
func publicState(state retryproof.State) string {
	if state.Final() {
		return string(state)
	}
	return "PROCESSING"
}

// paymentBody is the JSON form of a payment. For an idempotency key that was voided before its
// request arrived, only ID and State are set.
type paymentBody struct {
	ID            retryproof.ID `json:"id"`
	State         string        `json:"state"`
	Amount        int64         `json:"amount,omitempty"`
	Currency      string        `json:"currency,omitempty"`
	OrderID       string        `json:"order_id,omitempty"`
	MerchantID    string        `json:"merchant_id,omitempty"`
	Buyer         string        `json:"buyer,omitempty"`
	PaymentMethod string        `json:"payment_method,omitempty"`
	DeclineCode   string        `json:"decline_code,omitempty"`
	FailureCode   string        `json:"failure_code,omitempty"` // the reason for a failure that is not a card decline
}

func bodyOf(p Payment) paymentBody {
	body := paymentBody{
		ID:            p.ID,
		State:         publicState(p.State),
		Amount:        p.Amount,
		Currency:      p.Currency,
		OrderID:       p.OrderID,
		MerchantID:    p.MerchantID,
		Buyer:         p.Buyer,
		PaymentMethod: p.Method,
		DeclineCode:   p.DeclineCode,
	}
	if p.ClientSecret != "" {
		body.State = stateRequiresAction
	}
	if p.DeclineCode == failureRejected {
		body.DeclineCode, body.FailureCode = "", failureRejected
	}
	return body
}

// currentPayment is the JSON form of a payment, including the fields that can change later, such as
// the refunded amount. The response stored for retries of POST /payments omits those fields.
type currentPayment struct {
	paymentBody
	Refunded     int64  `json:"refunded,omitempty"`
	Disputed     int64  `json:"disputed,omitempty"`
	ClientSecret string `json:"client_secret,omitempty"`
}

func currentOf(p Payment) currentPayment {
	return currentPayment{bodyOf(p), p.Refunded, p.Disputed, p.ClientSecret}
}

// refundBody is the JSON form of a refund. For an idempotency key that was voided before its
// request arrived, only ID and State are set.
type refundBody struct {
	ID          retryproof.ID `json:"id"`
	PaymentID   retryproof.ID `json:"payment_id,omitempty"`
	State       string        `json:"state"`
	Amount      int64         `json:"amount,omitempty"`
	Currency    string        `json:"currency,omitempty"`
	FailureCode string        `json:"failure_code,omitempty"`
}

func bodyOfRefund(r Refund) refundBody {
	state := publicState(r.State)
	if r.Reversed() {
		state = "REVERSED"
	}
	return refundBody{
		ID:          r.ID,
		PaymentID:   r.PaymentID,
		State:       state,
		Amount:      r.Amount,
		Currency:    r.Currency,
		FailureCode: r.FailureCode,
	}
}

// responseBody returns the JSON body of the response to a payment or refund request with outcome o.
func (t transfer) responseBody(o outcome) []byte {
	if t.RefundID != "" {
		return append(jsonOf(bodyOfRefund(t.refund(o))), '\n')
	}
	return append(jsonOf(bodyOf(t.payment(o))), '\n')
}

// location returns the URL at which a client can poll the payment or refund.
func (t transfer) location() string {
	if t.RefundID != "" {
		return "/payments/" + string(t.PaymentID) + "/refunds"
	}
	return "/payments/" + string(t.PaymentID)
}

// jsonType and noStore are the Content-Type and Cache-Control header values. All responses share
// them, so they must not be modified.
var jsonType, noStore = []string{"application/json"}, []string{"no-store"}

// jsonOf encodes a value whose encoding cannot fail.
func jsonOf(v any) []byte {
	data, err := json.Marshal(v)
	if err != nil {
		panic("payments: encode JSON: " + err.Error())
	}
	return data
}

// showPayment serves GET /payments/{id}.
func (s *System) showPayment(r *http.Request) (any, error) {
	p, who, err := s.authorizedPayment(r)
	body := currentOf(p)
	if who.String() != p.Caller {
		body.ClientSecret = "" // only the payer may complete the challenge
	}
	return body, err
}

// showRefunds serves GET /payments/{id}/refunds.
func (s *System) showRefunds(r *http.Request) (any, error) {
	p, _, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}

	refunds, err := s.reader.Refunds(r.Context(), p.ID)
	return map[string]any{"payment_id": p.ID, "refunded": p.Refunded, "refunds": each(refunds, bodyOfRefund)}, err
}

// showBalance serves GET /merchants/{id}/balance.
func (s *System) showBalance(r *http.Request) (any, error) {
	merchant, currency := r.PathValue("id"), cmp.Or(r.URL.Query().Get("currency"), "USD")
	if err := s.forMerchant(r, merchant); err != nil {
		return nil, err
	}
	if _, supported := s.deps.Currencies[currency]; !supported {
		return nil, s.deps.Currencies.CheckCharge(0, currency)
	}

	balance, err := s.reader.Balance(r.Context(), MerchantAccount(merchant), currency)
	return map[string]any{"merchant_id": merchant, "currency": currency, "balance": balance}, err
}

// showCurrencies serves GET /currencies, so that clients need no currency table of their own.
func (s *System) showCurrencies(*http.Request) (any, error) {
	return map[string]any{"currencies": s.deps.Currencies}, nil
}
