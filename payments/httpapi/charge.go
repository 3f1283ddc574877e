package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// endpointPayments is the endpoint name that, with the caller, scopes a payment's idempotency key.
const endpointPayments = "payments"

// decodePayment validates a POST /payments request before its idempotency key is claimed, and returns
// the payment's input. It also reserves an attempt in the buyer's limit on declines, and records the
// device's sequence number for the payment, if the request has one.
func (s *Server) decodePayment(r *http.Request, scope retrytype.Scope, body []byte) (payments.Transfer, error) {
	if r.URL.RawQuery != "" {
		// Query parameters are not fingerprinted, so a retry could change them unnoticed.
		return payments.Transfer{}, errs.Invalid("POST /payments does not accept query parameters")
	}
	merchant, byMerchant := strings.CutPrefix(scope.Caller, payments.MerchantPrefix)
	if !byMerchant {
		merchant = ""
	}
	order, err := s.config.parseOrder(body, merchant, s.deps.Currencies)
	if err != nil {
		return payments.Transfer{}, err
	}
	device, err := readDevice(r.Header)
	if err != nil {
		return payments.Transfer{}, err
	}
	if byMerchant && device.device != "" {
		return payments.Transfer{}, errs.Invalid(HeaderDevice + " requires a buyer's bearer token")
	}

	t, err := s.system.PreparePayment(r.Context(), scope, order)
	if err != nil {
		return t, err
	}

	// The releasing middleware calls this function once the response is written.
	release := r.Context().Value(releaseKey{}).(*func())
	if *release, err = s.system.ReserveAttempt(r.Context(), t); err != nil {
		return t, err
	}

	// Store the device's sequence number before the idempotency key is claimed. Otherwise a crash in
	// between could leave a payment that recovery charges, but that GET /devices/{device}/last-action
	// does not show. A stored number without a payment is harmless.
	t.Device, t.DeviceAction = device.device, device.number
	return t, s.recordAction(r.Context(), t)
}

// releaseKey is the context key of the function that ends a request's reservation.
type releaseKey struct{}

// releasing wraps the handler of POST /payments. That handler's [Server.decodePayment] reserves one
// attempt in the buyer's limit on declines, and stores the function that releases it through a pointer
// in the request's context. releasing provides that pointer, and calls the function after next has
// responded.
func releasing(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		release := func() {}
		defer func() { release() }() //nolint:gocritic // next replaces it
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), releaseKey{}, &release)))
	})
}

// describePayment tells a client that has reused an idempotency key how the first payment with that
// key ended. The text is optional, so it is "" if the payment has neither succeeded nor failed, or
// cannot be read.
func (s *Server) describePayment(ctx context.Context, id retrytype.ID) string {
	switch p, _ := s.reader.Payment(ctx, id, payments.AnyCaller); p.State {
	case retrytype.StateSucceeded:
		return "the payment first sent with this idempotency key succeeded"
	case retrytype.StateFailed:
		if p.DeclineCode == payments.FailureRejected {
			return "the card processor rejected the first request with this idempotency key, and nothing was charged"
		}
		return "the payment first sent with this idempotency key was declined (" +
			cmp.Or(p.DeclineCode, "no reason given") + "), and nothing was charged"
	}
	return ""
}

var errAlreadyPaid = &retrytype.Error{
	Outcome: retrytype.NotDone,
	Code:    retrytype.CodeStateChanged,
	Message: "the payment has succeeded and cannot be canceled",
	Hint:    "fulfill the order, or refund it with POST /payments/{id}/refunds",
}

// cancelPayment serves POST /payments/{id}/cancel. It responds with 200 once the payment has ended
// without a charge, 409 once it is paid, and 202 while it can still end either way.
func (s *Server) cancelPayment(r *http.Request) (any, error) {
	p, _, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}

	switch p, err := s.system.Cancel(r.Context(), p); {
	case err != nil:
		return nil, err
	case p.State == retrytype.StateSucceeded:
		return nil, errAlreadyPaid
	case p.State.Final():
		return p.View(), nil
	default:
		return accepted{"/payments/" + string(p.ID), p.View()}, nil
	}
}
