package httpapi

import (
	"cmp"
	"net/http"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
)

// currentPayment is the JSON form of a payment, including the fields that can change later, such as
// the refunded amount. The response stored for retries of POST /payments omits those fields.
type currentPayment struct {
	payments.PaymentView
	Refunded     int64  `json:"refunded,omitempty"`
	Disputed     int64  `json:"disputed,omitempty"`
	ClientSecret string `json:"client_secret,omitempty"`
	// Unchecked reports that the payment may lack changes, such as a refund, that the database has lost.
	Unchecked bool `json:"unchecked,omitempty"`
}

func currentOf(p payments.Payment) currentPayment {
	return currentPayment{
		PaymentView:  p.View(),
		Refunded:     p.Refunded,
		Disputed:     p.Disputed,
		ClientSecret: p.ClientSecret,
	}
}

// jsonType and noStore are the Content-Type and Cache-Control header values. All responses share
// them, so they must not be modified.
var jsonType, noStore = []string{"application/json"}, []string{"no-store"}

// showPayment serves GET /payments/{id}. While the database awaits its check for lost commits, which
// needs the processor, the payment is returned and marked as unchecked. A VOID payment gets an error
// instead: the lost commits may include its charge, and the caller would pay again.
func (s *Server) showPayment(r *http.Request) (any, error) {
	// Call restore.Checked both before and after reading the payment, because that read may be the
	// first to reach a new primary after a failover.
	before := restore.Checked(r.Context(), s.client)
	p, who, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}
	unchecked := cmp.Or(before, restore.Checked(r.Context(), s.client))
	if unchecked != nil && p.State == retrytype.StateVoid {
		return nil, unchecked
	}

	body := currentOf(p)
	body.Unchecked = unchecked != nil
	if who.String() != p.Caller {
		body.ClientSecret = "" // only the payer may complete the challenge
	}
	return body, nil
}

// showRefunds serves GET /payments/{id}/refunds.
func (s *Server) showRefunds(r *http.Request) (any, error) {
	p, _, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}

	refunds, err := s.reader.Refunds(r.Context(), p.ID)
	return map[string]any{"payment_id": p.ID, "refunded": p.Refunded, "refunds": conv.Each(refunds, payments.Refund.View)}, err
}

// showBalance serves GET /merchants/{id}/balance.
func (s *Server) showBalance(r *http.Request) (any, error) {
	merchant, currency := r.PathValue("id"), cmp.Or(r.URL.Query().Get("currency"), "USD")
	if err := s.forMerchant(r, merchant); err != nil {
		return nil, err
	}
	if _, supported := s.deps.Currencies[currency]; !supported {
		// CheckCharge has the error for an unsupported currency. The amount is irrelevant.
		return nil, s.deps.Currencies.CheckCharge(0, currency)
	}

	balance, err := s.reader.Balance(r.Context(), payments.MerchantAccount(merchant), currency)
	return map[string]any{"merchant_id": merchant, "currency": currency, "balance": balance}, err
}

// showCurrencies serves GET /currencies, so that clients need no currency table of their own.
func (s *Server) showCurrencies(*http.Request) (any, error) {
	return map[string]any{"currencies": s.deps.Currencies}, nil
}

// showAdjustments serves GET /payments/{id}/adjustments.
func (s *Server) showAdjustments(r *http.Request) (any, error) {
	p, who, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}

	list, err := s.reader.Adjustments(r.Context(), p.ID)
	for i := 0; i < len(list) && who.operator == ""; i++ {
		list[i].Source = "" // it can name an operator
	}
	return map[string]any{"payment_id": p.ID, "adjustments": list}, err
}
