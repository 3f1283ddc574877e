package payments

import (
	"errors"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store"
)

// resolveKey checks the status of the request's idempotency key. If the key was never used, it
// voids the key, so that a delayed request with it can never run. It returns the ID and state of
// the key's payment or refund, or CodeInProgress.
func (o *operation) resolveKey(r *http.Request, endpoint, caller string) (retryproof.Info, error) {
	key, err := retryproof.KeyFromHeader(r.Header.Values(idempotency.HeaderKey))
	if err != nil {
		return retryproof.Info{}, err
	}

	scope := retryproof.Scope{Endpoint: endpoint, Caller: caller, Key: key}
	voids := &o.s.limits.voids
	wait := voids.take(caller, o.s.deps.Clock.Now())
	if wait > 0 { // a key that has a record is not voided, so it can always be checked
		if _, err := o.s.client.Record(r.Context(), o.id(scope)); isNotFound(err) {
			return retryproof.Info{}, o.s.limited("voids", "this caller has voided too many unused idempotency keys", wait)
		} else if err != nil {
			return retryproof.Info{}, err
		}
	}

	var info retryproof.Info
	if err = notChecked(o.checkBeforeVoid(r.Context(), o.id(scope))); err == nil {
		_, info, err = o.runner.Void(r.Context(), scope)
	}
	if wait == 0 && info.State != retryproof.StateVoid {
		voids.use(caller, o.s.deps.Clock.Now(), -1)
	}
	if info.State != "" && retryproof.CodeOf(err) != retryproof.CodeInProgress {
		err = nil // the error only describes the state, such as a decline
	}
	return info, err
}

// errNotReadable means that a request was recorded under an idempotency key, but its payment or
// refund row cannot be read: the read failed, or the row was just deleted to release the key for
// reuse or has not been replicated to this region's database. It is returned instead of a 404,
// which would wrongly suggest that nothing was charged.
var errNotReadable = &retryproof.Error{
	Code:       retryproof.CodeUnknown,
	Message:    "the payment or refund for this idempotency key is temporarily unavailable, so its outcome is unknown",
	Hint:       "retry with the same key",
	RetryAfter: time.Second,
}

// resolvePayment serves POST /payments/resolve, which returns the payment made with an idempotency
// key, or voids the key if it was never used.
func (s *System) resolvePayment(r *http.Request) (any, error) {
	caller, err := s.payer(r)
	if err != nil {
		return nil, err
	}
	info, err := s.charges.resolveKey(r, endpointPayments, caller)
	if err != nil {
		return nil, err
	}

	p, err := PaymentsTable.Find(r.Context(), s.deps.DB, store.S(info.ID))
	switch {
	case p == nil && info.State == retryproof.StateVoid:
		return bodyOf(Payment{ID: info.ID, State: info.State}), nil
	case p == nil:
		return nil, errors.Join(errNotReadable, err)
	}

	current := s.checkChallenge(r.Context(), *p)
	if !current.State.Final() {
		return accepted{"/payments/" + string(p.ID), currentOf(current)}, nil
	}
	return currentOf(current), nil
}

// resolveRefund serves POST /payments/{id}/refunds/resolve, which returns the refund made with an
// idempotency key, or voids the key if it was never used.
func (s *System) resolveRefund(r *http.Request) (any, error) {
	p, who, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}
	info, err := s.refunds.resolveKey(r, refundEndpoint(r), who.String())
	if err != nil {
		return nil, err
	}

	refund, err := RefundsTable.Find(r.Context(), s.deps.DB, store.S(info.ID))
	switch {
	case refund == nil && info.State == retryproof.StateVoid:
		return bodyOfRefund(Refund{ID: info.ID, State: info.State}), nil
	case refund == nil:
		return nil, errors.Join(errNotReadable, err)
	case !refund.State.Final():
		return accepted{"/payments/" + string(p.ID) + "/refunds", bodyOfRefund(*refund)}, nil
	}
	return bodyOfRefund(*refund), nil
}
