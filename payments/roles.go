package payments

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
)

// Who may do what. A buyer pays, and sees what they paid. A merchant sees their own money and the payments to
// them, and gives those back. An operator sees everything, and decides what no machine can. A buyer takes a payment back
// alone only within Config.BuyerRefunds.

// person is who has shown a token: exactly one of the names is set.
type person struct{ buyer, merchant, operator string }

// The names of merchants and operators in the records begin so, and no buyer's may.
const asMerchant, asOperator = "merchant ", "operator "

// String names the person in the records.
func (p person) String() string {
	switch {
	case p.merchant != "":
		return asMerchant + p.merchant
	case p.operator != "":
		return asOperator + p.operator
	}
	return p.buyer
}

// bearer is the request's token. Two headers are none: which one counts would be up to the proxies on the way.
func bearer(r *http.Request) string {
	scheme, token, _ := strings.Cut(strings.Join(r.Header.Values("Authorization"), ","), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}

// person authenticates a buyer, a merchant or an operator.
func (s *System) person(r *http.Request) (p person, err error) {
	token := bearer(r)
	if token != "" {
		if name, known := s.deps.Operator(token); known && name != "" {
			return person{operator: name}, nil
		}
		if name, known := s.deps.Merchant(token); known && name != "" {
			return person{merchant: name}, nil
		}
		if name, known := s.deps.Authenticate(token); known && name != AnyCaller && !strings.HasPrefix(name, asMerchant) && !strings.HasPrefix(name, asOperator) {
			return person{buyer: name}, nil
		}
	}
	return p, s.unauthorized(r, "a valid bearer token is required")
}

// caller authenticates a buyer.
func (s *System) caller(r *http.Request) (string, error) {
	p, err := s.person(r)
	if err == nil && p.buyer == "" {
		err = s.unauthorized(r, "a buyer's bearer token is required")
	}
	return p.buyer, err
}

// forOperators lets operators in, and gives the endpoint their name.
func (s *System) forOperators(e func(r *http.Request, name string) (any, error)) endpoint {
	return func(r *http.Request) (any, error) {
		p, err := s.person(r)
		if err != nil {
			return nil, err
		}
		if p.operator == "" {
			return nil, s.unauthorized(r, "an operator's bearer token is required")
		}
		return e(r, p.operator)
	}
}

// forMerchant lets in the merchant whose money it is about, and operators.
func (s *System) forMerchant(r *http.Request, merchant string) error {
	p, err := s.person(r)
	if err == nil && p.operator == "" && p.merchant != merchant {
		err = retryproof.Reject(retryproof.CodeForbidden, "this is for the merchant, and for operators", nil)
	}
	if err == nil && (checkMerchant(merchant, s.config.Merchants) != nil || !core.IsText(merchant)) {
		err = notFound("there is no such merchant")
	}
	return err
}

// own reads a payment that the person may see; another's does not exist.
func (s *System) own(r *http.Request) (Payment, person, error) {
	who, err := s.person(r)
	if err != nil {
		return Payment{}, who, err
	}
	p, err := s.deps.Store.Ledger.Payment(r.Context(), retryproof.ID(r.PathValue("id")), who.buyer) // without a buyer it is AnyCaller's
	if err == nil && who.merchant != "" && p.MerchantID != who.merchant {
		return Payment{}, who, notFound("there is no such payment")
	}
	return p, who, err
}

// mayRefund refuses a buyer whose time to take the payment back is over. A refund that is recorded has begun
// in time: its repeat gets its answer, since a refusal would say that nothing went back.
func (s *System) mayRefund(ctx context.Context, who person, p Payment, id retryproof.ID) error {
	if who.buyer == "" || s.deps.Clock.Now().Sub(p.CreatedAt) < s.config.BuyerRefunds {
		return nil
	}
	if _, err := s.refundByID(ctx, p.ID, id); retryproof.CodeOf(err) != retryproof.CodeNotFound {
		return err
	}
	return retryproof.Reject(retryproof.CodeForbidden, "the payment cannot be taken back by its buyer, or not any more: ask the merchant", nil)
}

// refusalEvery is the least time between two lines in the log about who was not let in.
const refusalEvery = 10 * time.Second

// unauthorized refuses who has shown no token that is known here, and counts them.
func (s *System) unauthorized(r *http.Request, why string) error {
	s.deps.Metrics.Add("retryproof_unauthorized_total", 1)
	now, last := s.deps.Clock.Now().UnixNano(), s.refusedAt.Load()
	if now-last >= int64(refusalEvery) && s.refusedAt.CompareAndSwap(last, now) {
		s.deps.Log.Warn("somebody was not let in; others may have been refused since the last such line", "from", r.RemoteAddr, "method", r.Method, "pattern", r.Pattern)
	}
	return retryproof.Reject(retryproof.CodeUnauthorized, why, nil)
}
