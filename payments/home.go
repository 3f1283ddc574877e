package payments

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/store"
)

// All Regions share one database, so they derive the same processor keys, keep one balance per
// merchant, and can each serve reads, status checks, webhooks and recovery. Only the requests that
// start to move money are routed to the merchant's home.

// forwardMargin is how much longer than Config.Deadline a request may take when it is forwarded to
// the merchant's home Region. If the request times out there, that Region needs the extra time to
// record that its outcome is unknown.
const forwardMargin = 3 * time.Second

// fence returns the database wrapper that rejects writes for a merchant whose home is another
// Region. A merchant that has no home yet is assigned to this Region.
func (s *System) fence() region.Fence {
	here := s.deps.Regions.Here
	return region.Fence{
		DB:    s.deps.DB,
		Here:  here,
		Homes: region.Homes{Regions: []string{here}},
	}
}

// fencedDB returns the database that payment and refund operations write to. With Deps.Regions, it
// rejects a request's writes if the merchant's home Region, the only one that may accept its
// payments, has changed meanwhile. Recovery then finishes the operation.
func (s *System) fencedDB() store.DB {
	if s.deps.Regions == nil {
		return s.deps.DB
	}
	return s.fence()
}

// merchantKey is the context key under which atHome passes the merchant's ID to the router that
// forwards requests to the merchant's home Region.
type merchantKey struct{}

func (s *System) initRouter() (err error) {
	if s.deps.Regions == nil {
		return nil
	}

	c := *s.deps.Regions
	c.Caller = func(r *http.Request) (string, error) { return r.Context().Value(merchantKey{}).(string), nil }
	c.Home = s.homeOf
	c.Arrived = s.deps.Arrived
	c.Timeout = s.config.Deadline + forwardMargin
	c.Clock = s.deps.Clock

	s.router, err = region.New(c)
	return err
}

func (s *System) homeOf(ctx context.Context, merchant string) (string, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()

	return s.fence().Home(ctx, merchant)
}

// atHome wraps next, the handler for the route pattern. If the endpoint moves money and
// Deps.Regions is set, requests are routed to the merchant's home Region and next runs only there.
// Otherwise atHome returns next unchanged.
func (s *System) atHome(pattern string, next http.Handler) http.Handler {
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
func (s *System) merchantOfOrder(r *http.Request) (string, error) {
	if who, err := s.authenticate(r); err != nil || who.buyer == "" {
		return who.merchant, err
	}

	body, err := io.ReadAll(io.LimitReader(r.Body, s.config.MaxBody+1))
	if err != nil {
		return "", invalid("the request body is truncated")
	}
	r.Body = io.NopCloser(bytes.NewReader(body))

	order, err := ParseOrder(body, s.config.Merchants, s.deps.Currencies)
	if err != nil || int64(len(body)) > s.config.MaxBody {
		return "", nil //nolint:nilerr // the handler reports it, after the errors that take precedence
	}
	return order.MerchantID, nil
}

// merchantOfPayment returns the merchant of the payment in the URL path, or "" if the payment has
// none because its idempotency key was voided before the payment request arrived.
func (s *System) merchantOfPayment(r *http.Request) (string, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(r.Context(), s.config.Deadline)
	defer cancel()

	p, _, err := s.authorizedPayment(r.WithContext(ctx))
	return p.MerchantID, err
}
