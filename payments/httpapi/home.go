package httpapi

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/payments/internal/errs"
)

// All Regions share one database, so they derive the same processor keys, keep one balance per
// merchant, and can each serve reads, status checks, webhooks and recovery. Only the requests that
// start to move money are routed to the merchant's home.

// forwardMargin is how much longer than Config.Deadline a request may take when it is forwarded to
// the merchant's home Region. If the request times out there, that Region needs the extra time to
// record that its outcome is unknown.
const forwardMargin = 3 * time.Second

// merchantKey is the context key under which atHome passes the merchant's ID to the router that
// forwards requests to the merchant's home Region.
type merchantKey struct{}

func (s *Server) initRouter() (err error) {
	if s.config.Regions == nil {
		return nil
	}

	c := *s.config.Regions
	c.Caller = func(r *http.Request) (string, error) { return r.Context().Value(merchantKey{}).(string), nil }
	c.Home = s.system.Home
	c.Arrived = s.config.Arrived
	c.Timeout = s.deadline + forwardMargin
	c.Clock = s.deps.Clock

	s.router, err = region.New(c)
	return err
}

// atHome wraps next, the handler for the route pattern. If the endpoint moves money and
// Config.Regions is set, requests are routed to the merchant's home Region and next runs only there.
// Otherwise atHome returns next unchanged.
func (s *Server) atHome(pattern string, next http.Handler) http.Handler {
	if s.router == nil {
		return next
	}

	merchantOf := map[string]func(*http.Request) (string, error){
		"POST /payments":              s.merchantOfOrder,
		"POST /payments/{id}/refunds": s.merchantOfPayment,
		"POST /payments/{id}/cancel":  s.merchantOfPayment,
	}[pattern]
	if merchantOf == nil {
		return next
	}

	routed := s.router.Handler(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch merchant, err := merchantOf(r); {
		case err != nil:
			writeError(w, err)
		case merchant == "":
			next.ServeHTTP(w, r)
		default:
			routed.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), merchantKey{}, merchant)))
		}
	})
}

// merchantOfOrder returns the merchant that POST /payments pays, or "" for a request that the
// handler will reject. The body remains readable.
func (s *Server) merchantOfOrder(r *http.Request) (string, error) {
	if who, err := s.authenticate(r); err != nil || who.buyer == "" {
		return who.merchant, err
	}

	body, err := io.ReadAll(io.LimitReader(r.Body, s.config.MaxBody+1))
	if err != nil {
		return "", errs.Invalid("the request body is truncated")
	}
	r.Body = io.NopCloser(bytes.NewReader(body))

	order, err := s.config.parseOrder(body, "", s.deps.Currencies)
	if err != nil || int64(len(body)) > s.config.MaxBody {
		return "", nil //nolint:nilerr // the handler reports it, after the errors that take precedence
	}
	return order.MerchantID, nil
}

// merchantOfPayment returns the merchant of the payment in the URL path, or "" if the payment has
// none because its idempotency key was voided before the payment request arrived.
func (s *Server) merchantOfPayment(r *http.Request) (string, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(r.Context(), s.deadline)
	defer cancel()

	p, _, err := s.authorizedPayment(r.WithContext(ctx))
	return p.MerchantID, err
}
