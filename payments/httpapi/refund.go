package httpapi

import (
	"cmp"
	"context"
	"net/http"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// refunder authenticates a refund request and returns who sent it: a buyer, merchant or operator.
func (s *Server) refunder(r *http.Request) (string, error) {
	who, err := s.authenticate(r)
	return who.String(), err
}

// refundEndpoint returns the endpoint name that scopes a refund's idempotency key.
func refundEndpoint(r *http.Request) string { return refundsOf(r.PathValue("id")) }

func refundsOf(paymentID string) string { return "payments/" + paymentID + "/refunds" }

// decodeRefund authorizes and validates a refund before its key is claimed.
func (s *Server) decodeRefund(r *http.Request, scope retrytype.Scope, body []byte) (payments.Transfer, error) {
	if r.URL.RawQuery != "" {
		// Query parameters are not fingerprinted, so a retry could change them unnoticed.
		return payments.Transfer{}, errs.Invalid("a refund does not accept query parameters")
	}

	p, who, err := s.authorizedPayment(r)
	if err == nil {
		err = s.mayRefund(r.Context(), who, p, s.system.Refunds.ID(scope))
	}
	if code := retrytype.CodeOf(err); err != nil && (code == "" || code == retrytype.CodeUnknown) {
		// A failed read must not be reported as an invalid request.
		err = retrytype.Reject(retrytype.CodeUnavailable, "the database is unavailable", err)
	}
	if err != nil {
		return payments.Transfer{}, err
	}

	amount, err := parseRefund(body, s.deps.Currencies, p.Currency)
	if err != nil {
		return payments.Transfer{}, err
	}
	return s.system.PrepareRefund(r.Context(), scope, p, amount)
}

// parseRefund parses a body such as {"amount": 1000}, in minor units of the payment's currency.
func parseRefund(body []byte, currencies psp.Currencies, currency string) (int64, error) {
	members, err := idempotency.ObjectMembers(body)
	if err != nil {
		return 0, err
	}
	amount, err := readAmount(members)
	if err != nil {
		return 0, err
	}
	return amount, currencies.CheckRefund(amount, currency)
}

// describeRefund tells a client that has reused an idempotency key how the first refund with that key
// ended. The text is optional, so it is "" if the refund has neither succeeded nor failed, or cannot
// be read.
func (s *Server) describeRefund(ctx context.Context, id retrytype.ID) string {
	switch r, _ := s.reader.Refund(ctx, id); r.State {
	case retrytype.StateSucceeded:
		return "the refund first sent with this idempotency key succeeded"
	case retrytype.StateFailed:
		return "the refund first sent with this idempotency key failed (" +
			cmp.Or(r.FailureCode, "no reason given") + "), and nothing was refunded"
	}
	return ""
}
