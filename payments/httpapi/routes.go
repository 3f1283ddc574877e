package httpapi

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
)

// routes builds the HTTP API.
func (s *Server) routes() http.Handler {
	pay := s.serve(s.system.Charges, route{
		endpoint: func(*http.Request) string { return endpointPayments },
		caller:   s.payer,
		decode:   s.decodePayment,
		describe: s.describePayment,
	})
	refund := s.serve(s.system.Refunds, route{
		endpoint: refundEndpoint,
		caller:   s.refunder,
		decode:   s.decodeRefund,
		describe: s.describeRefund,
	})

	m := http.NewServeMux()
	for pattern, serve := range map[string]http.Handler{ // order: irrelevant to the mux
		"POST /payments":                      releasing(pay),
		"GET /payments":                       s.checked(s.listPayments),
		"POST /webhooks/psp":                  endpoint(s.webhook),
		"POST /payments/resolve":              endpoint(s.resolvePayment),
		"POST /payments/{id}/refunds":         s.audited("refund", s.refundReason, refund),
		"POST /payments/{id}/cancel":          s.audited("cancel-payment", cancelReason, endpoint(s.cancelPayment)),
		"POST /payments/{id}/refunds/resolve": endpoint(s.resolveRefund),
		"GET /payments/{id}/refunds":          s.checked(s.showRefunds),
		"GET /payments/{id}":                  endpoint(s.showPayment),
		"GET /payments/{id}/adjustments":      s.checked(s.showAdjustments),
		"GET /payments/{id}/hops":             endpoint(s.showHops),
		"GET /devices/{device}/last-action":   s.checked(s.lastAction),
		"PUT /devices/{device}/address":       endpoint(s.registerDevice),
		"DELETE /devices/{device}/address":    endpoint(s.unregisterDevice),
		"GET /merchants/{id}/balance":         s.checked(s.showBalance),
		"GET /merchants/{id}/totals":          s.checked(s.showTotals),
		"GET /currencies":                     endpoint(s.showCurrencies),
		"GET /openapi.yaml":                   http.HandlerFunc(s.describe),
		"GET /healthz":                        endpoint(s.healthy),
		"GET /readyz":                         endpoint(s.ready),
	} {
		m.Handle(pattern, s.atHome(pattern, serve))
	}
	m.HandleFunc(catchAll, func(w http.ResponseWriter, r *http.Request) { noRoute(m, w, r) })
	return m
}

// noRoute writes 404 or 405 as problem details, like every other error.
func noRoute(m *http.ServeMux, w http.ResponseWriter, r *http.Request) {
	// Find the methods under which the path does have an endpoint.
	var allow []string
	for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete} {
		if _, pattern := m.Handler(&http.Request{Method: method, URL: r.URL, Host: r.Host}); pattern != catchAll && pattern != "" {
			allow = append(allow, method)
		}
	}

	p := idempotency.ProblemOf(errs.NotFound("endpoint not found"))
	if len(allow) > 0 {
		w.Header().Set("Allow", strings.Join(allow, ", "))
		p.Status, p.Code, p.Title = http.StatusMethodNotAllowed, "method-not-allowed", "Method not allowed"
		p.Type, p.Detail = idempotency.ProblemBase+string(p.Code), "use "+strings.Join(allow, " or ")
	}
	p.Write(w)
}

// catchAll is the ServeMux pattern for requests that match no endpoint.
const catchAll = "/"

// endpoint is an HTTP handler that returns either a body to write as JSON with status 200, or an
// error to write as problem details.
type endpoint func(*http.Request) (any, error)

// checked wraps an endpoint whose response would be incomplete if the database had lost commits. While
// the database awaits its check for lost commits, a successful or not-found response is replaced with
// the error from restore.Checked. That function is called both before and after the endpoint, whose own
// read may be the first to reach a new primary after a failover.
func (s *Server) checked(e endpoint) endpoint {
	return func(r *http.Request) (any, error) {
		before := restore.Checked(r.Context(), s.client)
		body, err := e(r)
		if err == nil || errs.IsNotFound(err) {
			err = cmp.Or(before, restore.Checked(r.Context(), s.client), err)
		}
		return body, err
	}
}

// noContent is an [endpoint] result that is sent as status 204 without a body.
type noContent struct{}

// accepted is an [endpoint] result that is sent with status 202 and a Location header to poll, for
// a request whose outcome is not known yet.
type accepted struct {
	location string
	body     any
}

func (e endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := e(r)
	if err != nil {
		writeError(w, err)
		return
	}

	h, status := w.Header(), http.StatusOK
	switch result := body.(type) {
	case noContent:
		w.WriteHeader(http.StatusNoContent)
		return
	case accepted:
		h.Set("Location", result.location)
		h.Set("Retry-After", "1")
		body, status = result.body, http.StatusAccepted
	}

	h["Content-Type"], h["Cache-Control"] = jsonType, noStore
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client has disconnected
}

// writeError writes err as problem details. An error without a retryproof code is assumed to come
// from the database, and is reported as unavailable.
func writeError(w http.ResponseWriter, err error) {
	if retrytype.CodeOf(err) == "" {
		err = errs.Unavailable("the database is unavailable", err)
	}
	idempotency.ProblemOf(err).Write(w)
}
