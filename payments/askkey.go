package payments

import (
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
)

// askAbout answers "what became of my key?", or makes sure that it never runs:
// a key that nothing is known of is voided, so that an original that is still on
// its way is refused forever. What is in progress or not known keeps its key.
// It gives the effect's id, of a kind, and its row: nil when the key store had the answer alone.
func (m *movement) askAbout(r *http.Request, kind, endpoint, caller string) (id retryproof.ID, row any, err error) {
	key, err := retryproof.KeyFromHeader(r.Header.Values(idempotency.HeaderKey))
	if err != nil {
		return "", nil, err
	}
	scope := retryproof.Scope{Endpoint: endpoint, Caller: caller, Key: key}
	id = retryproof.DeriveScoped(kind, scope)
	d, err := m.engine.Resolve(r.Context(), effect.Request{Scope: scope, GuardID: id})
	if err == nil && d.Verdict == effect.Busy {
		err = &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeInProgress, RetryAfter: d.RetryAfter,
			Message: "the " + m.what + " with this key is being worked on", Hint: "keep the key and ask again"}
	}
	if d.Guard != nil {
		row = d.Guard.Row
	}
	return id, row, err
}

// voidedBody is all that there is to say of a key that was voided before anything came.
type voidedBody struct {
	ID    retryproof.ID `json:"id"`
	State effect.State  `json:"state"`
}

// resolve answers what became of the key of a payment.
func (s *System) resolve(r *http.Request) (any, error) {
	caller, err := s.caller(r)
	if err != nil {
		return nil, err
	}
	id, row, err := s.charges.askAbout(r, "pay", endpointPayments, caller)
	p, ok := row.(Payment)
	if err == nil && !ok {
		p, err = s.deps.Store.Ledger.Payment(r.Context(), id, caller)
	}
	switch {
	case err != nil:
		return nil, err
	case p.neverBegan():
		return voidedBody{p.ID, p.State}, nil
	case !p.State.Final():
		return notFinal{"/payments/" + string(p.ID), bodyOf(p)}, nil
	}
	return shownPayment{bodyOf(p), p.Refunded}, nil
}

// neverBegan reports a key that was voided before an order came with it.
func (p Payment) neverBegan() bool { return p.State == effect.Void && p.Amount == 0 }

// resolveRefund answers what became of the key of a refund. A cancel needs none: it has
// no key, and sending it again is the question.
func (s *System) resolveRefund(r *http.Request) (any, error) {
	p, who, err := s.own(r)
	if err != nil {
		return nil, err
	}
	id, row, err := s.refunds.askAbout(r, "ref", refundEndpoint(r), who.String())
	f, ok := row.(Refund)
	if err == nil && !ok {
		f, err = s.refundByID(r.Context(), p.ID, id)
	}
	switch {
	case err != nil:
		return nil, err
	case f.Amount == 0: // voided before a refund came
		return voidedBody{id, effect.Void}, nil
	case !f.State.Final():
		return notFinal{"/payments/" + string(p.ID) + "/refunds", bodyOfRefund(f)}, nil
	}
	return bodyOfRefund(f), nil
}
