package payments

// How a card is charged.

import (
	"context"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/psp"
)

// The accounts of the journal. A payment moves its amount from the PSP to
// transit when it is settled, and from transit to the merchant when it is
// credited, so that what is settled and not yet credited can be seen. A refund goes
// the other way through a transit of its own.
const (
	accountPSP      = "psp:clearing"
	accountTransit  = "payments:transit"
	accountRefunds  = "refunds:transit"
	accountOpening  = "equity:opening"
	accountMerchant = "merchant:"
)

// MerchantAccount names a merchant's account.
func MerchantAccount(merchantID string) string { return accountMerchant + merchantID }

// EventSucceeded is the type of the event that announces a settled payment.
const EventSucceeded = "payment.succeeded"

// composeCharges makes what charges cards.
func (s *System) composeCharges() error {
	s.charges = movement{direction: charging{s}, what: "payment", part: "charge", from: accountPSP, to: accountTransit, event: EventSucceeded,
		evidence: s.deps.Store.Due, unwanted: s.paidBefore, refused: "invalid_request", merge: mergePayment, render: renderPayment,
		outcome: func(ref, code string) any { return Outcome{ChargeID: ref, DeclineCode: code} }}
	return s.compose(&s.charges, s.deps.Store.Effects, idempotency.Config{Caller: s.caller, Read: s.readOrder, Ended: paymentEnded,
		Endpoint: func(*http.Request) string { return endpointPayments }}, s.sawEffect, s.sawResolver)
}

// endpointPayments is the endpoint part of a payment's scope.
const endpointPayments = "payments"

// readOrder turns a request into its meaning before anything is claimed.
func (s *System) readOrder(r *http.Request, body []byte) (idempotency.Meaning, error) {
	if r.URL.RawQuery != "" {
		// A parameter that changed on a retry would make it another payment.
		return idempotency.Meaning{}, invalid("POST /payments takes no query parameters")
	}
	order, err := ParseOrder(body, s.config.Merchants, s.deps.Currencies)
	if err != nil {
		return idempotency.Meaning{}, err
	}
	device, err := readDevice(r.Header)
	if err != nil {
		return idempotency.Meaning{}, err
	}
	scope := idempotency.ScopeFrom(r.Context())
	id := retryproof.DeriveScoped("pay", scope)
	p := order.payment(id, scope.Caller)
	p.Trace = s.deps.Tracer.Parent(r.Context())
	// Before the claim: a payment without its mark could be charged by a sweep and then
	// not be the device's last action. A mark without its payment says nothing.
	if err := s.accept(r.Context(), device, scope, p); err != nil {
		return idempotency.Meaning{}, err
	}
	return idempotency.Meaning{Fingerprint: order.Fingerprint(), GuardID: id, Row: p}, nil
}

// charging is the direction of payments.
type charging struct{ *System }

func (s charging) call(ctx context.Context, key string, t transfer) (record, error) {
	s.saw(t.id, hopPSP, "calls")
	c, err := s.deps.PSP.Charge(ctx, psp.ChargeRequest{Key: key, Reference: t.key(), Amount: t.amount, Currency: t.currency, Method: t.payment.Method})
	return chargeRecord(c), err
}

func (s charging) find(ctx context.Context, t transfer) ([]record, error) {
	found, err := s.deps.PSP.Find(ctx, t.key())
	return each(found, chargeRecord), err
}

func (s charging) latest(ctx context.Context, _ transfer, r record) (record, error) {
	c, err := s.deps.PSP.Retrieve(ctx, r.ref)
	return chargeRecord(c), err
}

func (s charging) theirs(ctx context.Context, from, to time.Time, after string) ([]record, string, error) {
	page, next, err := s.deps.Lister.List(ctx, from, to, after, 0)
	return each(page, chargeRecord), next, err
}

func (s charging) ours(ctx context.Context, from, to time.Time, after transfer) ([]transfer, error) {
	page, err := s.deps.Store.Ledger.Payments(ctx, Query{From: from, To: to, After: Payment{ID: after.id, CreatedAt: after.createdAt}, Limit: pageOfRecords})
	return each(page, Payment.transfer), err
}

func (s charging) get(ctx context.Context, id retryproof.ID) (transfer, bool, error) {
	p, err := s.deps.Store.Ledger.Payment(ctx, id, AnyCaller)
	if retryproof.CodeOf(err) == retryproof.CodeNotFound {
		return transfer{}, false, nil
	}
	return p.transfer(), err == nil, err
}
