package payments

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Adjustment is money that moved at the card processor without a request from this service: a
// dispute, a refund made in the processor's dashboard, or the reversal of a dispute or of any
// refund. Each is one of the processor's balance transactions. Once stored, it is never modified.
type Adjustment struct {
	// ID is derived from Ref, Type and a dispute's balance transaction. The adjustment's ledger entry
	// and its outbox event have the same ID.
	ID        retrytype.ID `json:"id"`
	PaymentID retrytype.ID `json:"payment_id"`
	// Type is EventDisputed, EventDisputeReversed, EventRefundedExternally or EventRefundReversed.
	// It is EventReversed if [Operation.Correct] has taken back a credit; Ref is then the failed charge.
	Type string `json:"type"`
	// Ref is the processor's ID of the dispute or refund.
	Ref string `json:"processor_id"`
	// RefundID is the ID of the reversed refund, if this service made it. It is otherwise empty.
	RefundID retrytype.ID `json:"refund_id,omitempty"`
	// Amount is the change of the merchant's balance, in minor units of Currency.
	Amount   int64  `json:"amount"`
	Currency string `json:"currency"`
	// Reason is the cardholder's reason for a dispute, or the bank's for returning a refund.
	Reason string `json:"reason,omitempty"`
	// Source names what first reported the adjustment: a webhook, or the operator or background task
	// that reconciled payments with the card processor.
	Source string `json:"source,omitempty"`
	// CreatedAt is when the adjustment was recorded in the database.
	CreatedAt time.Time `json:"created_at,omitzero"`
}

// AdjustmentsTable is the adjustments table. Use it to decode raw rows, and [Reader] for queries.
var AdjustmentsTable = store.NewTable("adjustments", func(a *Adjustment, c *store.Columns) {
	store.Text(c, "payment_id", &a.PaymentID)
	store.Text(c, "id", &a.ID)
	c.Key()
	store.Text(c, "type", &a.Type)
	store.Text(c, "psp_ref", &a.Ref)
	store.Text(c, "refund_id", &a.RefundID)
	store.Int(c, "amount", &a.Amount)
	store.Text(c, "currency", &a.Currency)
	store.Text(c, "reason", &a.Reason)
	store.Text(c, "source", &a.Source)
	c.Time("created_at", &a.CreatedAt)
})

// RefAdjustment is the prefix of the ID of an [Adjustment], and so of its ledger entry's Ref.
const RefAdjustment = "adj"

// Adjustments returns up to 10,000 adjustments of a payment, ordered by CreatedAt and Amount.
func (r Reader) Adjustments(ctx context.Context, paymentID retrytype.ID) ([]Adjustment, error) {
	rows, err := AdjustmentsTable.Rows(ctx, r.db,
		store.List{Prefix: []store.Value{store.S(paymentID)}, Limit: 10_000})
	slices.SortStableFunc(rows, func(a, b *Adjustment) int {
		return cmp.Or(a.CreatedAt.Compare(b.CreatedAt), cmp.Compare(a.Amount, b.Amount))
	})
	return conv.Each(rows, func(a *Adjustment) Adjustment { return *a }), err
}

// Movement is the state of one dispute or refund at the processor, expressed as the [Adjustment]
// values that it implies. If it was reversed, both the withdrawal and the reversal are listed, so
// each Movement is complete in itself and can be booked in any order and any number of times.
type Movement struct {
	// PaymentID is the payment that the adjustments belong to. It is empty if there is nothing to
	// book, or if this installation did not make the charge.
	PaymentID   retrytype.ID
	Adjustments []Adjustment
	// Foreign reports that another installation, with its own database, made the charge.
	Foreign bool

	chargeID string // empty for the reversal of a refund that this service made
	charge   Record
}

// add appends an adjustment for the processor's dispute or refund ref. eventType determines its sign,
// and an amount that is not positive adds nothing. transaction is the ID of a dispute's balance
// transaction, and is empty for a refund, which has only one.
func (m *Movement) add(eventType, ref, transaction string, amount int64, currency, reason string) {
	if amount <= 0 {
		return
	}
	m.Adjustments = append(m.Adjustments, Adjustment{
		ID:       retrytype.Derive(RefAdjustment, ref, eventType+transaction),
		Type:     eventType,
		Ref:      ref,
		Amount:   eventSigns[eventType] * amount,
		Currency: currency,
		Reason:   reason,
	})
}

// DisputeMovement returns the adjustments that a dispute implies. It fetches the charge from the
// processor and changes nothing.
func (s *System) DisputeMovement(ctx context.Context, d psp.Dispute) (Movement, error) {
	m := Movement{chargeID: d.ChargeID}
	for _, t := range d.Transactions {
		// add ignores an amount that is not positive, so only one of these applies: a negative
		// transaction is a withdrawal, and a positive one returns funds.
		m.add(EventDisputed, d.ID, t.ID, -t.Amount, d.Currency, d.Reason)
		m.add(EventDisputeReversed, d.ID, t.ID, t.Amount, d.Currency, d.Reason)
	}
	return s.withPayment(ctx, m)
}

// isExternal reports whether a refund was made outside this service, for example in the processor's
// dashboard. Such a refund's Reference lacks the database ID prefix that this service puts on its own
// refunds.
func isExternal(r psp.Refund) bool {
	_, _, ours := retrytype.CutInstallation(r.Reference)
	return r.ID != "" && !ours
}

// RefundMovement returns the adjustments that a refund implies: the refund itself if it was made
// outside this service, and its reversal if the bank has returned it. A pending refund is treated
// as complete, because its amount is no longer available for other refunds. It changes nothing.
func (s *System) RefundMovement(ctx context.Context, r psp.Refund) (Movement, error) {
	if !isExternal(r) {
		return s.reversalOf(ctx, r)
	}

	m := Movement{chargeID: r.ChargeID}
	m.add(EventRefundedExternally, r.ID, "", r.Amount, r.Currency, "")
	if r.State == psp.Failed {
		m.add(EventRefundReversed, r.ID, "", r.Amount, r.Currency, r.FailureCode)
	}
	m, err := s.withPayment(ctx, m)

	// There is no payment if the lookup failed, or if this installation did not make the charge.
	if m.PaymentID == "" {
		return m, err
	}
	return s.withoutOwnRefund(ctx, m)
}

// withoutOwnRefund returns m without the adjustment for an external refund if this service actually
// made that refund, so that it is not recorded twice. A reversal is kept if the refund had
// succeeded. This service's refunds look external once their metadata is edited in the processor's
// dashboard.
//
// m.Adjustments[0] is the refund. If the bank has returned it, m.Adjustments[1] is the reversal.
func (s *System) withoutOwnRefund(ctx context.Context, m Movement) (Movement, error) {
	refunds, err := s.reader.Refunds(ctx, m.PaymentID)
	if err != nil {
		return m, err
	}
	own := slices.IndexFunc(refunds, func(r Refund) bool { return r.RefundID == m.Adjustments[0].Ref })
	if own < 0 {
		return m, nil
	}

	reversed := len(m.Adjustments) > 1
	if !reversed || refunds[own].State != retrytype.StateSucceeded {
		m.Adjustments = nil
		return m, nil
	}

	reversal := m.Adjustments[1]
	reversal.RefundID = refunds[own].ID
	reversal.Reason = cmp.Or(reversal.Reason, "unknown")
	m.Adjustments = []Adjustment{reversal}
	return m, nil
}

// reversalOf returns the reversing adjustment for a refund that this service
// recorded as successful and that the processor now reports as failed. For any other refund it
// returns no adjustment.
func (s *System) reversalOf(ctx context.Context, r psp.Refund) (Movement, error) {
	installation, id, _ := retrytype.CutInstallation(r.Reference)
	ours := installation == s.deps.DB.ID() && id != ""
	if r.State != psp.Failed || !ours {
		return Movement{}, nil
	}
	row, err := RefundsTable.Find(ctx, s.deps.DB, store.S(id))
	if err != nil {
		return Movement{}, err
	}
	succeeded := row != nil && row.State == retrytype.StateSucceeded
	if !succeeded || row.RefundID != r.ID {
		return Movement{}, nil
	}

	m := Movement{PaymentID: row.PaymentID}
	m.add(EventRefundReversed, r.ID, "", row.Amount, row.Currency, cmp.Or(r.FailureCode, "unknown"))

	// A stored refund has a positive amount, so add has appended exactly one adjustment.
	m.Adjustments[0].RefundID = row.ID
	return m, nil
}

// withPayment fetches from the processor the charge that m disputes or refunds, and returns m with
// the payment ID in that charge's metadata.
//
// The payment ID stays empty if the charge does not exist or this installation did not make it. If
// the charge's reference names another installation, m.Foreign is set.
func (s *System) withPayment(ctx context.Context, m Movement) (Movement, error) {
	if m.chargeID == "" || len(m.Adjustments) == 0 {
		return m, nil
	}
	charge, err := s.deps.PSP.Retrieve(ctx, m.chargeID)
	if err != nil && !errs.IsNotFound(err) {
		s.logProcessorError(ctx, retrytype.ID(m.chargeID), err)
		return m, errs.ReadFailed(err)
	}

	installation, id, ok := retrytype.CutInstallation(charge.Reference)
	if installation == s.deps.DB.ID() {
		m.PaymentID = retrytype.ID(id)
		m.charge = ChargeRecord(charge)
	}
	m.Foreign = ok && m.PaymentID == ""
	return m, nil
}

// ErrNotAdjustable means that a dispute or refund cannot be recorded on a payment, because the
// payment has not succeeded or has a different charge or currency, or it was recorded with another amount.
var ErrNotAdjustable = retrytype.Reject(retrytype.CodeStateChanged,
	"payments: the dispute or refund does not match the payment's charge, currency or recorded amounts", nil)

// Book records those of m's adjustments that its payment does not have yet, and returns how many
// it recorded. It returns CodeNotFound if there is no such payment. If m does not match the payment,
// it flags the payment for an operator's review and returns [ErrNotAdjustable].
func (s *System) Book(ctx context.Context, m Movement, source string) (int, error) {
	// The reversal of a refund that this service made comes without a charge to check.
	if m.chargeID == "" {
		return s.book(ctx, m, source)
	}

	// Adjustments can be recorded only on a successful payment. So first apply the charge's outcome,
	// which finishes an unresolved payment and rebuilds a payment that the database has lost.
	if _, err := s.Charges.Apply(ctx, m.charge, "lookup"); err != nil {
		return 0, err
	}

	booked, err := s.book(ctx, m, source)
	if errors.Is(err, ErrNotAdjustable) {
		detail := fmt.Sprintf("dispute or refund %s of charge %s does not match this payment's "+
			"successful charge, or the amounts recorded for it",
			m.Adjustments[0].Ref, m.chargeID)
		if _, err := admin.New(s.client).RecordConflict(ctx, m.PaymentID, source, detail); err != nil {
			return booked, err
		}
	}
	return booked, err
}

// book records those disputes, refunds and reversals in m that its payment does
// not have yet, with their ledger postings and outbox events, and returns how many it recorded. The
// money has already moved, so it records them even if they exceed the payment's amount, and then
// flags the payment for an operator's review.
func (s *System) book(ctx context.Context, m Movement, source string) (int, error) {
	id := m.PaymentID
	var booked []Adjustment
	var exceeds bool // refunds and disputes now total more than the payment
	var differs bool // an adjustment is already stored with another amount
	err := s.client.Transact(ctx, func(ctx context.Context, tx *store.Tx) error {
		payment := PaymentsTable.Get(tx, store.S(id))
		if payment == nil {
			return ErrPaymentNotFound
		}
		otherCharge := m.chargeID != "" && payment.ChargeID != m.chargeID
		if payment.State != retrytype.StateSucceeded || otherCharge {
			return ErrNotAdjustable
		}

		// The transaction may run more than once.
		booked = nil
		differs = false
		for _, a := range m.Adjustments {
			if stored := AdjustmentsTable.Get(tx, store.S(id), store.S(a.ID)); stored != nil {
				differs = differs || stored.Amount != a.Amount
				continue
			}
			a.PaymentID = id
			a.Source = retrytype.EscapeID(source)
			a.CreatedAt = s.deps.Clock.Now()
			if err := s.applyAdjustment(ctx, tx, payment, a); err != nil {
				return err
			}
			booked = append(booked, a)
		}
		exceeds = payment.Net() < 0
		return nil
	})
	if err != nil {
		return 0, err
	}

	for _, a := range booked {
		s.deps.Metrics.Add("retryproof_adjustments_total", 1, "type", a.Type)
		s.deps.Logger.Warn("adjustment booked", "payment", id, "type", a.Type, "processor_id", a.Ref,
			"amount", a.Amount, "currency", a.Currency, "reason", a.Reason)
	}
	if differs {
		return len(booked), ErrNotAdjustable
	}
	if exceeds {
		detail := "after dispute or refund " + m.Adjustments[0].Ref +
			", refunds and disputes exceed the payment's amount"
		_, err = admin.New(s.client).RecordConflict(ctx, id, source, detail)
	}
	return len(booked), err
}

// applyAdjustment stores one dispute, refund or reversal and updates its payment. It posts the
// amount to the merchant's ledger account in the same transaction, so that the balance does not
// depend on the delivery of an outbox event.
func (s *System) applyAdjustment(ctx context.Context, tx *store.Tx, payment *Payment, a Adjustment) error {
	if a.Currency != payment.Currency {
		return ErrNotAdjustable
	}

	// a.Amount is the change of the merchant's balance, so a dispute or a refund is negative.
	if a.IsDispute() {
		payment.Disputed -= a.Amount
	} else {
		payment.Refunded -= a.Amount
		if err := refundOrder(tx, payment.refundOf(a.RefundID, -a.Amount)); err != nil {
			return err
		}
	}
	PaymentsTable.Put(tx, payment)
	AdjustmentsTable.Put(tx, &a)

	// The event has the same fields as that of a refund. Its amount is positive, and its type gives
	// the direction.
	event := payment.refundOf(a.RefundID, max(a.Amount, -a.Amount)).succeededAt(a.CreatedAt)
	event.AdjustmentID = a.ID
	event.Reason = a.Reason

	// The bank has returned one of this service's refunds: mark the refund, and notify the buyer.
	if a.RefundID != "" {
		refund := RefundsTable.Get(tx, store.S(a.RefundID))
		if refund == nil || refund.State != retrytype.StateSucceeded {
			// The caller saw this refund as successful. If the row now disagrees, the database has
			// failed over since then.
			return ErrNotReadable
		}
		refund.FailureCode = a.Reason
		refund.UpdatedAt = a.CreatedAt
		RefundsTable.Put(tx, refund)

		// On the buyer's device, this replaces the refund's own notification. The message's ID is
		// derived from this service's refund ID, so the buyer gets one message even if the processor
		// reports the reversal under several references.
		id := retrytype.Derive(RefAdjustment, string(a.RefundID), a.Type)
		n := s.notification(string(id), a.Type, "Refund returned by your bank", event)
		n.Since = a.CreatedAt
		if s.notifies(payment.Caller) && n.Check() == nil { // an invalid recipient must not block the booking
			if err := s.notifier.Add(ctx, tx, n); err != nil {
				return err
			}
		}
	}

	merchant := MerchantAccount(payment.MerchantID)
	if err := post(tx, string(a.ID), accountPSP, merchant, a.Amount, a.Currency, a.CreatedAt); err != nil {
		return err
	}
	return s.publish(ctx, tx, a.Type, event)
}

// IsDispute reports whether a is a dispute or the reversal of one.
func (a Adjustment) IsDispute() bool {
	return a.Type == EventDisputed || a.Type == EventDisputeReversed
}
