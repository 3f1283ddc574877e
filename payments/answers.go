package payments

import (
	"cmp"
	"encoding/json"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
)

// publicState is what callers see: what is not final is PROCESSING.
func publicState(state effect.State) string {
	if state.Final() {
		return string(state)
	}
	return "PROCESSING"
}

// paymentBody is the answer about one payment. A key that was voided before an order
// came with it has none, and says nothing of one.
type paymentBody struct {
	ID            retryproof.ID `json:"id"`
	State         string        `json:"state"`
	Amount        int64         `json:"amount,omitempty"`
	Currency      string        `json:"currency,omitempty"`
	OrderID       string        `json:"order_id,omitempty"`
	MerchantID    string        `json:"merchant_id,omitempty"`
	PaymentMethod string        `json:"payment_method,omitempty"`
	DeclineCode   string        `json:"decline_code,omitempty"`
}

func bodyOf(p Payment) paymentBody {
	return paymentBody{ID: p.ID, State: publicState(p.State), Amount: p.Amount, Currency: p.Currency,
		OrderID: p.OrderID, MerchantID: p.MerchantID, PaymentMethod: p.Method, DeclineCode: p.DeclineCode}
}

// Header values that are the same in every answer. Nobody changes them.
var jsonType, noStore = []string{"application/json"}, []string{"no-store"}

// renderPayment makes the answer of a payment from its row: 201 when the card was
// charged, 402 when it was declined, 202 with a Location while nobody knows.
func renderPayment(g effect.Guard) effect.Response {
	p, _ := g.Row.(Payment)
	p.ID, p.State = g.ID, g.State
	return movementAnswer(p.State, bodyOf(p), "/payments/"+string(p.ID))
}

func movementAnswer(state effect.State, body any, location string) effect.Response {
	a := effect.Response{Status: http.StatusAccepted, Body: append(jsonOf(body), '\n'), Header: map[string][]string{
		"Content-Type": jsonType, "Location": {location}, "Cache-Control": noStore,
	}}
	switch state {
	case effect.Succeeded:
		a.Status = http.StatusCreated
	case effect.Failed:
		a.Status = http.StatusPaymentRequired
	}
	return a
}

// paymentEnded and refundEnded say what became of the first request with a key.
func paymentEnded(g effect.Guard) string {
	if p, _ := g.Row.(Payment); g.State == effect.Failed {
		return "the first payment was declined (" + cmp.Or(p.DeclineCode, "no reason given") + "), and nothing was charged"
	}
	return "the first payment succeeded"
}

func refundEnded(g effect.Guard) string {
	if r, _ := g.Row.(Refund); g.State == effect.Failed {
		return "the first refund failed (" + cmp.Or(r.FailureCode, "no reason given") + "), and nothing was given back"
	}
	return "the first refund was made"
}

func (s *System) show(r *http.Request) (any, error) {
	p, _, err := s.own(r)
	return shownPayment{bodyOf(p), p.Refunded}, err
}

// shownPayment is a payment as it is now. What a key was answered never changes, so
// refunds are shown here only.
type shownPayment struct {
	paymentBody
	Refunded int64 `json:"refunded,omitempty"`
}

func (s *System) balance(r *http.Request) (any, error) {
	merchant, currency := r.PathValue("id"), cmp.Or(r.URL.Query().Get("currency"), "USD")
	if err := s.forMerchant(r, merchant); err != nil {
		return nil, err
	}
	if _, taken := s.deps.Currencies[currency]; !taken {
		return nil, s.deps.Currencies.CheckCharge(0, currency)
	}
	balance, err := s.deps.Store.Ledger.Balance(r.Context(), MerchantAccount(merchant), currency)
	return map[string]any{"merchant_id": merchant, "currency": currency, "balance": balance}, err
}

// showCurrencies says how amounts are counted, to whoever shows or reads one.
func (s *System) showCurrencies(_ *http.Request) (any, error) {
	return map[string]any{"currencies": s.deps.Currencies}, nil
}

// jsonOf is the JSON of a value that always has one.
func jsonOf(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic("payments: no JSON: " + err.Error())
	}
	return b
}

// refundBody is the answer about one refund; amount and currency are left out of one
// whose key was voided before they came with it.
type refundBody struct {
	ID          retryproof.ID `json:"id"`
	PaymentID   retryproof.ID `json:"payment_id"`
	State       string        `json:"state"`
	Amount      int64         `json:"amount,omitempty"`
	Currency    string        `json:"currency,omitempty"`
	FailureCode string        `json:"failure_code,omitempty"`
}

func bodyOfRefund(r Refund) refundBody {
	return refundBody{ID: r.ID, PaymentID: r.PaymentID, State: publicState(r.State), Amount: r.Amount, Currency: r.Currency, FailureCode: r.FailureCode}
}

// renderRefund makes the answer of a refund: 201 when the money is on its way back,
// 402 when it definitely is not, 202 with a Location while nobody knows.
func renderRefund(g effect.Guard) effect.Response {
	r, _ := g.Row.(Refund)
	r.ID, r.State = g.ID, g.State
	return movementAnswer(r.State, bodyOfRefund(r), "/payments/"+string(r.PaymentID)+"/refunds")
}

func (s *System) showRefunds(r *http.Request) (any, error) {
	p, _, err := s.own(r)
	if err != nil {
		return nil, err
	}
	all, err := s.deps.Store.Ledger.Refunds(r.Context(), p.ID)
	return map[string]any{"payment_id": p.ID, "refunded": p.Refunded, "refunds": each(all, bodyOfRefund)}, err
}
