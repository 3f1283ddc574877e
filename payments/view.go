package payments

import (
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
)

// PublicState returns the state that API clients see. It reports both PENDING and UNKNOWN as
// PROCESSING.
func PublicState(state retrytype.State) string {
	if state.Final() {
		return string(state)
	}
	return "PROCESSING"
}

// PaymentView is the JSON form of a payment. For an idempotency key that was voided before its
// request arrived, only ID and State are set.
type PaymentView struct {
	ID            retrytype.ID `json:"id"`
	State         string       `json:"state"`
	Amount        int64        `json:"amount,omitempty"`
	Currency      string       `json:"currency,omitempty"`
	OrderID       string       `json:"order_id,omitempty"`
	MerchantID    string       `json:"merchant_id,omitempty"`
	Buyer         string       `json:"buyer,omitempty"`
	PaymentMethod string       `json:"payment_method,omitempty"`
	DeclineCode   string       `json:"decline_code,omitempty"`
	FailureCode   string       `json:"failure_code,omitempty"` // the reason for a failure that is not a card decline
}

// View returns the payment as API clients see it.
func (p Payment) View() PaymentView {
	body := PaymentView{
		ID:            p.ID,
		State:         PublicState(p.State),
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
	if p.DeclineCode == FailureRejected {
		body.DeclineCode, body.FailureCode = "", FailureRejected
	}
	return body
}

// RefundView is the JSON form of a refund. For an idempotency key that was voided before its
// request arrived, only ID and State are set.
type RefundView struct {
	ID          retrytype.ID `json:"id"`
	PaymentID   retrytype.ID `json:"payment_id,omitempty"`
	State       string       `json:"state"`
	Amount      int64        `json:"amount,omitempty"`
	Currency    string       `json:"currency,omitempty"`
	FailureCode string       `json:"failure_code,omitempty"`
}

// View returns the refund as API clients see it.
func (r Refund) View() RefundView {
	state := PublicState(r.State)
	if r.Reversed() {
		state = "REVERSED"
	}
	return RefundView{
		ID:          r.ID,
		PaymentID:   r.PaymentID,
		State:       state,
		Amount:      r.Amount,
		Currency:    r.Currency,
		FailureCode: r.FailureCode,
	}
}

// Result returns the payment or refund with outcome o as JSON. The result of a success is stored, and
// replayed to retries.
func (t Transfer) Result(o Outcome) []byte {
	if t.RefundID != "" {
		return append(conv.JSON(t.refund(o).View()), '\n')
	}
	return append(conv.JSON(t.payment(o).View()), '\n')
}
