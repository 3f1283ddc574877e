package httpapi

import (
	"fmt"
	"net/http"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// audited wraps an endpoint that changes the payment in its path. An operator's request runs only
// after it has been stored in the audit log, with the text that describe returns as its reason.
func (s *Server) audited(
	kind string,
	describe func(*http.Request, principal) (string, error),
	next http.Handler,
) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, isOperator := lookUp(s.config.Operator, bearer(r)); !isOperator {
			next.ServeHTTP(w, r)
			return
		}

		p, who, err := s.authorizedPayment(r)
		if err != nil {
			writeError(w, err)
			return
		}
		reason, err := describe(r, who)
		if err != nil {
			writeError(w, err)
			return
		}

		ran := false
		entry := admin.AuditEntry{Kind: kind, Target: string(p.ID), Actor: who.String(), Reason: reason}
		err = admin.New(s.client).Audit(r.Context(), entry, func() error {
			ran = true
			response := &statusWriter{ResponseWriter: w}
			next.ServeHTTP(response, r)
			return response.outcome()
		})

		// If the endpoint ran, it has already written the response, whatever Audit returned.
		if !ran {
			writeError(w, errs.Unavailable("the audit log is unavailable", err))
		}
	})
}

// refundReason returns the audit log's text for an operator's refund request. The text names the
// refund's ID, under which the amount and the outcome can be looked up.
func (s *Server) refundReason(r *http.Request, who principal) (string, error) {
	key, err := retrytype.KeyFromHeader(r.Header.Values(idempotency.HeaderKey))
	if err != nil {
		return "", err
	}
	scope := retrytype.Scope{Endpoint: refundEndpoint(r), Caller: who.String(), Key: key}
	return "API request for the refund " + string(s.system.Refunds.ID(scope)), nil
}

func cancelReason(*http.Request, principal) (string, error) { return "API request", nil }

// statusWriter records the status of a response.
type statusWriter struct {
	http.ResponseWriter
	status int
}

// WriteHeader implements http.ResponseWriter.
func (w *statusWriter) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

// Unwrap supports http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// outcome returns the result for the audit log. A 4xx status becomes an error that means that the
// request had no effect. A 5xx status becomes a plain error, because the request may have taken effect.
func (w *statusWriter) outcome() error {
	switch {
	case w.status >= http.StatusInternalServerError:
		return fmt.Errorf("the response had status %d", w.status)
	case w.status >= http.StatusBadRequest:
		return errs.Invalid(fmt.Sprintf("the response had status %d", w.status))
	}
	return nil
}
