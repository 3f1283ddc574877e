package httpapi

import (
	"errors"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// resolveKey checks the status of the request's idempotency key, and voids it if it was never used.
func resolveKey(r *http.Request, op *payments.Operation, endpoint, caller string) (retryproof.Info, error) {
	key, err := retrytype.KeyFromHeader(r.Header.Values(idempotency.HeaderKey))
	if err != nil {
		return retryproof.Info{}, err
	}
	return op.Void(r.Context(), retrytype.Scope{Endpoint: endpoint, Caller: caller, Key: key})
}

// resolvePayment serves POST /payments/resolve, which returns the payment made with an idempotency
// key, or voids the key if it was never used.
func (s *Server) resolvePayment(r *http.Request) (any, error) {
	caller, err := s.payer(r)
	if err != nil {
		return nil, err
	}
	info, err := resolveKey(r, s.system.Charges, endpointPayments, caller)
	if err != nil {
		return nil, err
	}

	p, err := payments.PaymentsTable.Find(r.Context(), s.deps.DB, store.S(info.ID))
	switch {
	case p == nil && info.State == retrytype.StateVoid:
		return payments.Payment{ID: info.ID, State: info.State}.View(), nil
	case p == nil:
		return nil, errors.Join(payments.ErrNotReadable, err)
	}

	current := s.system.CheckChallenge(r.Context(), *p)
	if !current.State.Final() {
		return accepted{"/payments/" + string(p.ID), currentOf(current)}, nil
	}
	return currentOf(current), nil
}

// resolveRefund serves POST /payments/{id}/refunds/resolve, which returns the refund made with an
// idempotency key, or voids the key if it was never used.
func (s *Server) resolveRefund(r *http.Request) (any, error) {
	p, who, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}
	info, err := resolveKey(r, s.system.Refunds, refundEndpoint(r), who.String())
	if err != nil {
		return nil, err
	}

	refund, err := payments.RefundsTable.Find(r.Context(), s.deps.DB, store.S(info.ID))
	switch {
	case refund == nil && info.State == retrytype.StateVoid:
		return payments.Refund{ID: info.ID, State: info.State}.View(), nil
	case refund == nil:
		return nil, errors.Join(payments.ErrNotReadable, err)
	case !refund.State.Final():
		return accepted{"/payments/" + string(p.ID) + "/refunds", refund.View()}, nil
	}
	return refund.View(), nil
}
