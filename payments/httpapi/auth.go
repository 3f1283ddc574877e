package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
)

// principal is an authenticated client. Exactly one field is set.
//
// A buyer can pay, view their payments and refund them within Config.BuyerRefunds. A merchant can
// create payments to itself, view its balance, and view and refund payments made to it. An operator
// can view and refund any payment.
type principal struct{ buyer, merchant, operator string }

// String returns the caller name that is stored with the principal's requests.
func (p principal) String() string {
	switch {
	case p.merchant != "":
		return payments.MerchantPrefix + p.merchant
	case p.operator != "":
		return payments.OperatorPrefix + p.operator
	}
	return p.buyer
}

// bearer returns the request's bearer token. Multiple Authorization headers never yield a valid
// token, because proxies disagree about which one applies.
func bearer(r *http.Request) string {
	scheme, token, _ := strings.Cut(strings.Join(r.Header.Values("Authorization"), ","), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}

// authenticate identifies a buyer, merchant or operator by bearer token.
func (s *Server) authenticate(r *http.Request) (principal, error) {
	if token := bearer(r); token != "" {
		if name, ok := lookUp(s.config.Operator, token); ok {
			return principal{operator: name}, nil
		}
		if name, ok := lookUp(s.config.Merchant, token); ok {
			return principal{merchant: name}, nil
		}
		if name, ok := lookUp(s.config.Authenticate, token); ok && payments.IsBuyer(name) {
			return principal{buyer: name}, nil
		}
	}
	return principal{}, s.unauthorized(r, "a valid bearer token is required")
}

// lookUp returns the name that find has for a token. A nil find rejects every token.
func lookUp(find func(token string) (string, bool), token string) (string, bool) {
	if find == nil {
		return "", false
	}
	name, ok := find(token)
	return name, ok && name != ""
}

// caller authenticates a request that only a buyer may make, and returns the buyer's name.
func (s *Server) caller(r *http.Request) (string, error) {
	p, err := s.authenticate(r)
	if err == nil && p.buyer == "" {
		err = s.unauthorized(r, "a buyer's bearer token is required")
	}
	return p.buyer, err
}

// payer authenticates a request to create a payment, which only a buyer or a merchant may make, and
// returns the name under which that caller's requests are stored.
func (s *Server) payer(r *http.Request) (string, error) {
	p, err := s.authenticate(r)
	if err == nil && p.operator != "" {
		return "", s.unauthorized(r, "a merchant's or a buyer's bearer token is required")
	}
	return p.String(), err
}

// forMerchant returns an error unless the client is the given merchant or an operator.
func (s *Server) forMerchant(r *http.Request, merchant string) error {
	p, err := s.authenticate(r)
	switch {
	case err != nil:
		return err
	case p.operator == "" && p.merchant != merchant:
		return retrytype.Reject(retrytype.CodeForbidden,
			"a bearer token for this merchant or for an operator is required", nil)
	case checkMerchant(merchant, s.config.Merchants) != nil, retrytype.CheckText("merchant", merchant) != nil:
		return errs.NotFound("merchant not found")
	}
	return nil
}

// authorizedPayment authenticates the client, and reads the payment whose ID is in the URL path. A
// payment that the client may not see is reported as not found. While the database awaits its check
// for lost commits, a missing payment may only be lost, so that check's error is returned instead.
func (s *Server) authorizedPayment(r *http.Request) (payments.Payment, principal, error) {
	who, err := s.authenticate(r)
	if err != nil {
		return payments.Payment{}, who, err
	}

	unchecked := restore.Checked(r.Context(), s.client)

	// For merchants and operators, who.buyer is empty, which equals AnyCaller.
	p, err := s.reader.Payment(r.Context(), retrytype.ID(r.PathValue("id")), who.buyer)
	if err == nil && who.merchant != "" && p.MerchantID != who.merchant {
		p, err = payments.Payment{}, payments.ErrPaymentNotFound
	}
	if errs.IsNotFound(err) {
		// Report the payment as not found only if the database passed its check both before and after
		// the read. The read itself may be the first to reach a new primary after a failover.
		err = cmp.Or(unchecked, restore.Checked(r.Context(), s.client), err)
	}
	return p, who, err
}

// mayRefund rejects a buyer's refund once the payment is older than Config.BuyerRefunds. A retry of
// a recorded refund is still allowed, because a rejection would wrongly imply that no money was
// returned.
func (s *Server) mayRefund(ctx context.Context, who principal, p payments.Payment, id retrytype.ID) error {
	if who.buyer == "" || s.deps.Clock.Now().Sub(p.CreatedAt) < s.config.BuyerRefunds {
		return nil
	}
	if _, err := s.reader.Refund(ctx, id); !errs.IsNotFound(err) {
		return err
	}
	return retrytype.Reject(retrytype.CodeForbidden, "the buyer cannot refund this payment; contact the merchant", nil)
}

// logLimit limits how often a message is logged that any client can cause.
type logLimit struct {
	last atomic.Int64 // when it was last logged, in Unix nanoseconds
}

// allow reports whether the message may be logged now, which it may once per interval. Of concurrent
// callers, only one gets true.
func (l *logLimit) allow(now time.Time) bool {
	const interval = 10 * time.Second

	last := l.last.Load()
	if now.Sub(time.Unix(0, last)).Abs() < interval { // the clock may have been set back
		return false
	}
	return l.last.CompareAndSwap(last, now.UnixNano())
}

// unauthorized counts an authentication failure in the metrics, logs it at a limited rate, and
// returns a CodeUnauthorized error with the given message.
func (s *Server) unauthorized(r *http.Request, message string) error {
	s.deps.Metrics.Add("retryproof_unauthorized_total", 1)
	if s.unauthorizedLog.allow(s.deps.Clock.Now()) {
		s.deps.Logger.Warn("request rejected: missing or invalid token (this log line is rate-limited)",
			"from", r.RemoteAddr, "method", r.Method, "pattern", r.Pattern)
	}
	return retrytype.Reject(retrytype.CodeUnauthorized, message, nil)
}
