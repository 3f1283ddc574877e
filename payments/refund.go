package payments

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/payments/psp"
)

// EventRefunded is the type of the event that announces a settled refund.
const EventRefunded = "refund.succeeded"

// keyOfCancel is the key of every cancel: what names it is the payment.
const keyOfCancel = "cancel"

// composeRefunds makes what gives money back (docs/API.md). A refund is an effect of
// its own: recorded before its first call, with its amount taken off what is left of
// the payment in the same transaction, so that refunds together never exceed the
// charge; its key at the PSP derived from its own id, never from a running total;
// UNKNOWN like a payment, and settled by evidence only. A refund that definitely
// failed gives its amount back.
func (s *System) composeRefunds() error {
	s.refunds = movement{direction: refunding{s}, what: "refund", part: "refund", from: accountRefunds, to: accountPSP, event: EventRefunded,
		evidence: s.deps.Store.DueRefunds, refused: "refused", merge: mergeRefund, render: renderRefund,
		outcome: func(ref, code string) any { return RefundOutcome{RefundID: ref, FailureCode: code} }}
	return s.compose(&s.refunds, s.deps.Store.Refunds, idempotency.Config{Read: s.readRefund, Ended: refundEnded, Endpoint: refundEndpoint, Caller: s.refunder},
		s.sawRefund, s.sawRefundResolver)
}

// refunder names who wants money back: a key of theirs is no one else's.
func (s *System) refunder(r *http.Request) (string, error) {
	who, err := s.authenticate(r)
	return who.String(), err
}

// refundEndpoint tells a cancel, whose key is ours, from a refund that a client has
// given the same key.
func refundEndpoint(r *http.Request) string {
	what := "/refunds"
	if isCancel(r) {
		what = "/cancel"
	}
	return "payments/" + r.PathValue("id") + what
}

// readRefund reads a refund request and the payment that it is about.
func (s *System) readRefund(r *http.Request, body []byte) (idempotency.Meaning, error) {
	if r.URL.RawQuery != "" {
		// A parameter that changed on a retry would make it another refund.
		return idempotency.Meaning{}, invalid("a refund takes no query parameters")
	}
	p, who, err := s.own(r)
	id := retryproof.ID(p.ID.Sub(keyOfCancel))
	if !isCancel(r) {
		id = retryproof.DeriveScoped("ref", idempotency.ScopeFrom(r.Context()))
	}
	if err == nil {
		err = s.mayRefund(r.Context(), who, p, id)
	}
	if code := retryproof.CodeOf(err); err != nil && (code == "" || code == retryproof.CodeUnknown) {
		// Not the client's fault: nothing ran, and it must not read "not valid".
		err = retryproof.Reject(retryproof.CodeUnavailable, "the records cannot be reached", err)
	}
	if err != nil {
		return idempotency.Meaning{}, err
	}
	amount := p.Amount
	if !isCancel(r) {
		if amount, err = parseRefund(body, s.deps.Currencies, p.Currency); err != nil {
			return idempotency.Meaning{}, err
		}
	}
	if p.State != effect.Succeeded {
		return idempotency.Meaning{}, retryproof.Reject(retryproof.CodeStateChanged, "the payment is "+publicState(p.State)+"; only a SUCCEEDED one can be refunded", nil)
	}
	f := Refund{ID: id, Installation: p.Installation, PaymentID: p.ID, Caller: who.String(), Amount: amount, Currency: p.Currency, State: effect.Pending, Trace: s.deps.Tracer.Parent(r.Context())}
	return idempotency.Meaning{GuardID: id, Row: f,
		Fingerprint: retryproof.FingerprintOf(retryproof.Text("payment_id", string(p.ID)), retryproof.Int("amount", amount))}, nil
}

// parseRefund reads the body of POST /payments/{id}/refunds, {"amount": 1000}, in the
// payment's currency.
func parseRefund(body []byte, currencies psp.Currencies, currency string) (int64, error) {
	members, err := idempotency.ObjectMembers(body)
	if err != nil {
		return 0, err
	}
	amount, err := readAmount(members, "amount is missing: say how much to refund, in the payment's unit")
	if err == nil {
		err = currencies.CheckRefund(amount, currency)
	}
	return amount, err
}

func isCancel(r *http.Request) bool { return strings.HasSuffix(r.Pattern, "/cancel") }

// cancel refunds the whole payment, once: it needs no key of the client's, since
// there is one cancel of a payment.
func (s *System) cancel(w http.ResponseWriter, r *http.Request) {
	r = r.Clone(r.Context())
	r.Header.Set(idempotency.HeaderKey, keyOfCancel)
	s.refunds.handler.ServeHTTP(w, r)
}

// refundByID finds a refund of a payment.
func (s *System) refundByID(ctx context.Context, paymentID, id retryproof.ID) (Refund, error) {
	all, err := s.deps.Store.Ledger.Refunds(ctx, paymentID)
	if err != nil {
		return Refund{}, err
	}
	for _, r := range all {
		if r.ID == id {
			return r, nil
		}
	}
	return Refund{}, notFound("there is no such refund")
}

// refunding is the direction of refunds.
type refunding struct{ *System }

func (s refunding) call(ctx context.Context, key string, t transfer) (record, error) {
	p := t.payment
	s.saw(p.ID, hopPSP, "refund calls")
	r, err := s.deps.PSP.Refund(ctx, psp.RefundRequest{Key: key, Reference: t.key(), ChargeID: p.ChargeID, Payment: p.Key(), Amount: t.amount, Currency: t.currency})
	return refundRecord(r), err
}

func (s refunding) find(ctx context.Context, t transfer) ([]record, error) {
	found, err := s.deps.PSP.FindRefunds(ctx, t.key(), t.payment.ChargeID)
	return each(found, refundRecord), err
}

func (s refunding) latest(ctx context.Context, t transfer, r record) (record, error) {
	found, err := s.find(ctx, t)
	if i := slices.IndexFunc(found, func(now record) bool { return now.ref == r.ref }); i >= 0 {
		r = found[i]
	}
	return r, err
}

func (s refunding) theirs(ctx context.Context, from, to time.Time, after string) ([]record, string, error) {
	page, next, err := s.deps.Lister.ListRefunds(ctx, from, to, after, 0)
	return each(page, refundRecord), next, err
}

func (s refunding) ours(ctx context.Context, from, to time.Time, after transfer) ([]transfer, error) {
	page, err := s.deps.Store.RefundList.RefundsBetween(ctx, from, to, Refund{ID: after.id, CreatedAt: after.createdAt}, pageOfRecords)
	return each(page, Refund.transfer), err
}

func (s refunding) get(ctx context.Context, id retryproof.ID) (transfer, bool, error) {
	// A settlement of no state moves nothing and shows what is there.
	out, err := s.refunds.engine.Transition(ctx, effect.TransitionParams{ID: id, To: effect.Unknown, By: byReconciliation, Now: s.deps.Clock.Now()})
	if err != nil || out.Guard == nil {
		return transfer{}, false, err
	}
	return transferIn(*out.Guard), true, nil
}
