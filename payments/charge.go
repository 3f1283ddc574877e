package payments

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/store"
)

// endpointPayments is the endpoint name that, with the caller, scopes a payment's idempotency key.
const endpointPayments = "payments"

func (s *System) defineCharge() error {
	s.charges = operation{
		direction:    charging{s},
		table:        PaymentsTable.Schema,
		kind:         "payment",
		from:         accountPSP,
		to:           accountTransit,
		eventType:    EventSucceeded,
		failedType:   EventFailed,
		rejectedCode: failureRejected,
	}
	return s.define(operationCharge, &s.charges)
}

// decodePayment validates a POST /payments request before its idempotency key is claimed.
func (s *System) decodePayment(r *http.Request, scope retryproof.Scope, body []byte) (transfer, error) {
	if r.URL.RawQuery != "" {
		// Query parameters are not fingerprinted, so a retry could change them unnoticed.
		return transfer{}, invalid("POST /payments does not accept query parameters")
	}
	merchant, byMerchant := strings.CutPrefix(scope.Caller, asMerchant)
	if !byMerchant {
		merchant = ""
	}
	order, err := parseOrder(body, merchant, s.config.Merchants, s.deps.Currencies)
	if err != nil {
		return transfer{}, err
	}
	device, err := readDevice(r.Header)
	if err != nil {
		return transfer{}, err
	}
	if byMerchant && device.device != "" {
		return transfer{}, invalid(HeaderDevice + " requires a buyer's bearer token")
	}

	// Record the action before the claim. Otherwise recovery could charge a payment that is not
	// the device's last action. An action without a payment is harmless.
	id := s.charges.id(scope)
	if err := s.recordAction(r.Context(), device, id, scope.Caller); err != nil {
		return transfer{}, err
	}

	return transfer{
		PaymentID:    id,
		Buyer:        cmp.Or(order.Buyer, scope.Caller),
		OrderID:      order.OrderID,
		MerchantID:   order.MerchantID,
		Amount:       order.Amount,
		Currency:     order.Currency,
		Method:       order.Method,
		Trace:        s.deps.Tracer.Parent(r.Context()),
		ByMerchant:   byMerchant,
		Customer:     order.Customer,
		Description:  order.Description,
		ReceiptEmail: order.ReceiptEmail,
	}, nil
}

// payment returns the payments row for t with outcome o, without its idempotency key and
// timestamps.
func (t transfer) payment(o outcome) Payment {
	return Payment{
		ID:          t.PaymentID,
		Caller:      t.caller(),
		Buyer:       t.namedBuyer(),
		OrderID:     t.OrderID,
		MerchantID:  t.MerchantID,
		Amount:      t.Amount,
		Currency:    t.Currency,
		Method:      t.Method,
		State:       o.state,
		ChargeID:    o.ref,
		DeclineCode: o.code,
		Trace:       t.Trace,
	}
}

// charging holds the payment-specific steps of the workflow that payments and refunds share: it
// charges cards through the card processor and records the results in the payments table.
type charging struct{ *System }

func (charging) id(scope retryproof.Scope) retryproof.ID {
	return retryproof.DeriveScoped("pay", scope)
}

func (s charging) save(tx *store.Tx, a retryproof.Attempt, t transfer, o outcome) error {
	if err := holdOrder(tx, t, o.state); err != nil {
		return err
	}
	if o.state == "" {
		return freeKey(tx, a.ID)
	}

	row := t.payment(o)
	row.IdempotencyKey, row.CreatedAt, row.UpdatedAt = a.Scope.Key, a.CreatedAt, s.deps.Clock.Now()
	if old := currentRow(tx, PaymentsTable, a.ID, o.state); old != nil {
		if old.ClientSecret != "" && o.state != retryproof.StateSucceeded {
			return errChallengeOpen
		}
		row.Refunded, row.Disputed, row.CancelRequested = old.Refunded, old.Disputed, old.CancelRequested
	}
	PaymentsTable.Put(tx, &row)
	return nil
}

func (s charging) send(ctx context.Context, key string, t transfer) (record, error) {
	backup, err := s.backupOf(ctx, t)
	if err != nil {
		return record{}, err
	}

	s.countHop(t.PaymentID, hopPSP, "calls")
	charge, err := s.chargeUnlessCanceled(ctx, t.PaymentID, psp.ChargeRequest{
		Key:          key,
		Reference:    s.reference(t.PaymentID),
		Amount:       t.Amount,
		Currency:     t.Currency,
		Method:       t.Method,
		Customer:     t.Customer,
		Description:  t.Description,
		ReceiptEmail: t.ReceiptEmail,
		Backup:       backup,
	})
	s.countDecline(t, charge)
	return chargeRecord(charge), err
}

func (s charging) refresh(ctx context.Context, _ transfer, r record) (record, error) {
	charge, err := s.deps.PSP.Retrieve(ctx, r.ref)
	return chargeRecord(charge), err
}

func (s charging) find(ctx context.Context, t transfer) ([]record, error) {
	found, err := s.deps.PSP.Find(ctx, s.reference(t.PaymentID))
	return each(found, chargeRecord), err
}

func (s charging) listRemote(ctx context.Context, from, to time.Time, after string) ([]record, string, error) {
	page, next, err := s.deps.Lister.List(ctx, from, to, after, 0)
	return each(page, chargeRecord), next, err
}

func (s charging) listLocal(ctx context.Context, from, to time.Time, after record) ([]record, error) {
	last := Payment{ID: retryproof.ID(after.reference), CreatedAt: after.createdAt}
	page, err := s.reader.Payments(ctx, Query{From: from, To: to, After: last, Limit: pageOfRecords})
	return each(page, Payment.record), err
}
