package payments

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/store"
)

// defineRefund defines the refund operation. The transaction that records a refund also reserves
// its amount on the payment, so concurrent refunds can never exceed the charge. The idempotency key
// sent to the processor is derived from the refund's ID, not from the total refunded so far, so
// other refunds cannot change it.
func (s *System) defineRefund() error {
	s.refunds = operation{
		direction:    refunding{s},
		table:        RefundsTable.Schema,
		kind:         "refund",
		from:         accountRefunds,
		to:           accountPSP,
		eventType:    EventRefunded,
		failedType:   EventRefundFailed,
		rejectedCode: "rejected",
	}
	return s.define(operationRefund, &s.refunds)
}

// refunder authenticates a refund request and returns who sent it: a buyer, merchant or operator.
func (s *System) refunder(r *http.Request) (string, error) {
	who, err := s.authenticate(r)
	return who.String(), err
}

// refundEndpoint returns the endpoint name that scopes a refund's idempotency key.
func refundEndpoint(r *http.Request) string { return "payments/" + r.PathValue("id") + "/refunds" }

// decodeRefund authorizes and validates a refund before its key is claimed.
func (s *System) decodeRefund(r *http.Request, scope retryproof.Scope, body []byte) (transfer, error) {
	if r.URL.RawQuery != "" {
		// Query parameters are not fingerprinted, so a retry could change them unnoticed.
		return transfer{}, invalid("a refund does not accept query parameters")
	}

	id := s.refunds.id(scope)
	p, who, err := s.authorizedPayment(r)
	if err == nil {
		err = s.mayRefund(r.Context(), who, p, id)
	}
	if code := retryproof.CodeOf(err); err != nil && (code == "" || code == retryproof.CodeUnknown) {
		// A failed read must not be reported as an invalid request.
		err = retryproof.Reject(retryproof.CodeUnavailable, "the database is unavailable", err)
	}
	if err != nil {
		return transfer{}, err
	}

	amount, err := parseRefund(body, s.deps.Currencies, p.Currency)
	if err != nil {
		return transfer{}, err
	}
	if p.State != retryproof.StateSucceeded {
		message := "the payment is " + publicState(p.State) + "; only a SUCCEEDED payment can be refunded"
		return transfer{}, retryproof.Reject(retryproof.CodeStateChanged, message, nil)
	}

	refund := p.refundOf(id, amount)
	refund.Trace = s.deps.Tracer.Parent(r.Context())
	return refund, nil
}

// refundOf returns the input of the operation that refunds amount from the payment, under the
// refund ID id.
func (p Payment) refundOf(id retryproof.ID, amount int64) transfer {
	return transfer{
		RefundID:   id,
		PaymentID:  p.ID,
		Buyer:      cmp.Or(p.Buyer, p.Caller),
		ByMerchant: p.Buyer != "",
		OrderID:    p.OrderID,
		MerchantID: p.MerchantID,
		Amount:     amount,
		Currency:   p.Currency,
		ChargeID:   p.ChargeID,
	}
}

// parseRefund parses a body such as {"amount": 1000}, in minor units of the payment's currency.
func parseRefund(body []byte, currencies psp.Currencies, currency string) (int64, error) {
	members, err := idempotency.ObjectMembers(body)
	if err != nil {
		return 0, err
	}
	amount, err := readAmount(members)
	if err != nil {
		return 0, err
	}
	return amount, currencies.CheckRefund(amount, currency)
}

// refund returns the refunds table row for t with outcome o, leaving Caller and the timestamps
// unset.
func (t transfer) refund(o outcome) Refund {
	return Refund{
		ID:          t.RefundID,
		PaymentID:   t.PaymentID,
		Amount:      t.Amount,
		Currency:    t.Currency,
		State:       o.state,
		RefundID:    o.ref,
		FailureCode: o.code,
		Trace:       t.Trace,
	}
}

// refunding holds the refund-specific steps of the workflow that payments and refunds share: it
// requests refunds from the card processor and records them in the refunds table.
type refunding struct{ *System }

func (refunding) id(scope retryproof.Scope) retryproof.ID {
	return retryproof.DeriveScoped("ref", scope)
}

func (s refunding) save(tx *store.Tx, a retryproof.Attempt, t transfer, o outcome) error {
	old := currentRow(tx, RefundsTable, a.ID, o.state)
	if o.state == "" {
		RefundsTable.Delete(tx, store.S(a.ID))
		return reserve(tx, t, -old.reserved())
	}

	row := t.refund(o)
	row.Caller, row.CreatedAt, row.UpdatedAt = a.Scope.Caller, a.CreatedAt, s.deps.Clock.Now()
	RefundsTable.Put(tx, &row)
	if o.state == retryproof.StateSucceeded {
		if err := refundOrder(tx, t); err != nil {
			return err
		}
	}
	return reserve(tx, t, row.reserved()-old.reserved())
}

// reserve adds delta to the Refunded amount of t's payment. An increase requires a SUCCEEDED
// payment in the same currency with enough left to refund. A refund that is rebuilt after a
// database restore has already been made, so it is accepted even if a later dispute has left too
// little.
func reserve(tx *store.Tx, t transfer, delta int64) error {
	if delta == 0 {
		return nil
	}

	p := PaymentsTable.Get(tx, store.S(t.PaymentID))
	refundable := p != nil && p.State == retryproof.StateSucceeded && p.Currency == t.Currency
	if delta > 0 && (!refundable || delta > p.remaining() && !t.rebuilt()) {
		return errExceeds
	}

	if p != nil {
		p.Refunded += delta
		PaymentsTable.Put(tx, p)
	}
	return nil
}

var errExceeds = &retryproof.Error{
	Outcome: retryproof.NotDone,
	Code:    retryproof.CodeLimitExceeded,
	Message: "the refund exceeds the remaining amount of the payment",
	Hint:    "refund at most the amount not yet refunded",
}

func (s refunding) send(ctx context.Context, key string, t transfer) (record, error) {
	backup, err := s.backupOf(ctx, t)
	if err != nil {
		return record{}, err
	}

	s.countHop(t.PaymentID, hopPSP, "refund calls")
	refund, err := s.deps.PSP.Refund(ctx, psp.RefundRequest{
		Key:       key,
		Reference: s.reference(t.RefundID),
		ChargeID:  t.ChargeID,
		Payment:   s.reference(t.PaymentID),
		Amount:    t.Amount,
		Currency:  t.Currency,
		Backup:    backup,
	})
	return refundRecord(refund), err
}

func (s refunding) refresh(ctx context.Context, t transfer, r record) (record, error) {
	found, err := s.find(ctx, t)
	if i := slices.IndexFunc(found, func(current record) bool { return current.ref == r.ref }); i >= 0 {
		r = found[i]
	}
	return r, err
}

func (refunding) advance(_ context.Context, _ transfer, r record) (record, error) { return r, nil }

func (s refunding) find(ctx context.Context, t transfer) ([]record, error) {
	found, err := s.deps.PSP.FindRefunds(ctx, s.reference(t.RefundID), t.ChargeID)
	return each(found, refundRecord), err
}

func (s refunding) listRemote(ctx context.Context, from, to time.Time, after string) ([]record, string, error) {
	page, next, err := s.deps.Lister.ListRefunds(ctx, from, to, after, 0)
	return each(page, refundRecord), next, err
}

func (s refunding) listLocal(ctx context.Context, from, to time.Time, after record) ([]record, error) {
	last := Refund{ID: retryproof.ID(after.reference), CreatedAt: after.createdAt}
	page, err := s.reader.RefundsBetween(ctx, from, to, last, pageOfRecords)
	return each(page, Refund.record), err
}
