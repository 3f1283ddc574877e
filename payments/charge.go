package payments

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/internal/hops"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func (s *System) defineCharge() error {
	s.Charges = &Operation{
		direction:    charging{s},
		Kind:         "payment",
		afterRestore: s.chargeAfterRestore,
		from:         accountPSP,
		to:           accountTransit,
		eventType:    EventSucceeded,
		failedType:   EventFailed,
		rejectedCode: FailureRejected,
	}
	return s.define(OperationCharge, s.Charges)
}

// PreparePayment returns the input with which Charges.Runner pays a valid order, under the
// idempotency key in scope. Call it for every request, including retries.
func (s *System) PreparePayment(ctx context.Context, scope retrytype.Scope, order Order) (Transfer, error) {
	t := Transfer{
		PaymentID:    s.Charges.ID(scope),
		Buyer:        cmp.Or(order.Buyer, scope.Caller),
		OrderID:      order.OrderID,
		MerchantID:   order.MerchantID,
		Amount:       order.Amount,
		Currency:     order.Currency,
		Method:       order.Method,
		Trace:        s.deps.Tracer.Parent(ctx),
		ByMerchant:   strings.HasPrefix(scope.Caller, MerchantPrefix),
		Customer:     order.Customer,
		Description:  order.Description,
		ReceiptEmail: order.ReceiptEmail,
	}

	// If the database has lost an earlier payment with this key, restore it, so that this request is
	// treated as its retry.
	if err := s.Charges.Restorer.BeforeClaim(ctx, scope, t); err != nil {
		return t, err
	}
	if err := s.refreshCustomer(ctx, t); err != nil {
		return t, errs.Unavailable("the customer's owner cannot be checked", err)
	}
	return t, nil
}

// payment returns the payments row for t with outcome o, without its idempotency key and
// timestamps.
func (t Transfer) payment(o Outcome) Payment {
	return Payment{
		ID:          t.PaymentID,
		Caller:      t.caller(),
		Buyer:       t.namedBuyer(),
		OrderID:     t.OrderID,
		MerchantID:  t.MerchantID,
		Amount:      t.Amount,
		Currency:    t.Currency,
		Method:      t.Method,
		State:       o.State,
		ChargeID:    o.Ref,
		DeclineCode: o.Code,
		Trace:       t.Trace,
	}
}

// charging holds the payment-specific steps of the workflow that payments and refunds share: it
// charges cards through the card processor and records the results in the payments table.
type charging struct{ *System }

func (charging) ID(scope retrytype.Scope) retrytype.ID { return PaymentID(scope) }

// PaymentID returns the ID of the payment that is made under the idempotency key in scope.
func PaymentID(scope retrytype.Scope) retrytype.ID {
	return retrytype.RequestID("pay", ServiceName, scope)
}

// save writes the row of the payment t with the outcome o, and reserves or releases its order. An
// empty o.State means that the request had no effect, so the row is deleted. While a 3-D Secure
// challenge is open, only a success is accepted, because the buyer could still pay.
func (s charging) save(tx *store.Tx, a retryproof.Attempt, t Transfer, o Outcome) error {
	if err := s.holdOrder(tx, t, o.State); err != nil {
		return err
	}
	if o.State == "" {
		return freeKey(tx, a.ID)
	}

	row := t.payment(o)
	row.IdempotencyKey = a.Scope.Key
	row.CreatedAt = a.FirstCallAt
	row.UpdatedAt = s.deps.Clock.Now()
	if old := currentRow(tx, PaymentsTable, a.ID, o.State); old != nil {
		if old.ClientSecret != "" && o.State != retrytype.StateSucceeded {
			return errChallengeOpen
		}

		// Keep the row's creation time. a.FirstCallAt is later if the first call was postponed.
		row.CreatedAt = old.CreatedAt
		row.Refunded = old.Refunded
		row.Disputed = old.Disputed
		row.CancelRequested = old.CancelRequested
	}
	PaymentsTable.Put(tx, &row)
	return nil
}

// send requests the charge t from the processor, under the idempotency key. It attaches an encrypted
// copy of t, from which the payment can be rebuilt if the database loses it. It also counts a decline
// toward the buyer's rate limit.
func (s charging) send(ctx context.Context, key string, t Transfer) (Record, error) {
	backup, err := s.Charges.Restorer.Backup(ctx, t)
	if err != nil {
		return Record{}, err
	}

	if attempt, _ := retryproof.AttemptFromContext(ctx); attempt.Repeat {
		s.hops.Count(t.PaymentID, hops.PSP, "calls")
	}
	charge, err := s.chargeUnlessCanceled(ctx, t.PaymentID, psp.ChargeRequest{
		Key:          key,
		Reference:    s.Reference(t.PaymentID),
		Amount:       t.Amount,
		Currency:     t.Currency,
		Method:       t.Method,
		Customer:     t.Customer,
		Description:  t.Description,
		ReceiptEmail: t.ReceiptEmail,
		Backup:       backup,
	})
	s.countDecline(t, charge)
	if errors.Is(err, psp.ErrKeySpent) {
		// The console shows this error beside the charge's buttons, and no repetition will end it.
		err = fmt.Errorf("stuck on a stored error; request a cancellation with POST /payments/%s/cancel "+
			"(after the console's \"Give up\", that has to wait a day): %w", t.PaymentID, err)
	}
	return ChargeRecord(charge), err
}

func (s charging) retrieve(ctx context.Context, ref string) (Record, error) {
	charge, err := s.deps.PSP.Retrieve(ctx, ref)
	return ChargeRecord(charge), err
}

func (s charging) Find(ctx context.Context, t Transfer) ([]Record, error) {
	found, err := s.deps.PSP.Find(ctx, s.Reference(t.PaymentID))
	return conv.Each(found, ChargeRecord), err
}
