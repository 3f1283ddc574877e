package payments

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/store"
)

// Adjustment is money that moved at the card processor without a request from this service: a
// dispute, a refund made in the processor's dashboard, or the reversal of a dispute or of any
// refund. Once stored, it is never modified.
type Adjustment struct {
	// ID is derived from Ref and Type. The adjustment's ledger entry and its outbox event have the
	// same ID.
	ID        retryproof.ID `json:"id"`
	PaymentID retryproof.ID `json:"payment_id"`
	// Type is EventDisputed, EventDisputeReversed, EventRefundedExternally or EventRefundReversed.
	Type string `json:"type"`
	// Ref is the processor's ID of the dispute or refund.
	Ref string `json:"processor_id"`
	// RefundID is the ID of the reversed refund, if this service made it. It is otherwise empty.
	RefundID retryproof.ID `json:"refund_id,omitempty"`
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

var adjustments = store.NewTable("adjustments", func(a *Adjustment, c *store.Columns) {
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

// refAdjustment is the prefix of the ID of an [Adjustment], and so of its ledger entry's Ref.
const refAdjustment = "adj"

// Adjustments returns up to 10,000 adjustments of a payment, ordered by CreatedAt and Amount.
func (r Reader) Adjustments(ctx context.Context, paymentID retryproof.ID) ([]Adjustment, error) {
	rows, err := adjustments.Rows(ctx, r.db, store.List{Prefix: []store.Value{store.S(paymentID)}, Limit: 10_000})
	slices.SortStableFunc(rows, func(a, b *Adjustment) int {
		return cmp.Or(a.CreatedAt.Compare(b.CreatedAt), cmp.Compare(a.Amount, b.Amount))
	})
	return each(rows, func(a *Adjustment) Adjustment { return *a }), err
}

// showAdjustments serves GET /payments/{id}/adjustments.
func (s *System) showAdjustments(r *http.Request) (any, error) {
	p, who, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}

	list, err := s.reader.Adjustments(r.Context(), p.ID)
	for i := 0; i < len(list) && who.operator == ""; i++ {
		list[i].Source = "" // it can name an operator
	}
	return map[string]any{"payment_id": p.ID, "adjustments": list}, err
}

// movement is the state of one dispute or refund at the processor, expressed as the [Adjustment]
// values that it implies. If it was reversed, both the withdrawal and the reversal are listed, so
// each movement is complete in itself and can be recorded in any order and any number of times.
type movement struct {
	chargeID    string
	adjustments []Adjustment
}

func (m *movement) add(eventType, ref string, amount int64, currency, reason string) {
	if amount <= 0 {
		return
	}
	m.adjustments = append(m.adjustments, Adjustment{
		ID:       retryproof.Derive(refAdjustment, ref, eventType),
		Type:     eventType,
		Ref:      ref,
		Amount:   eventSigns[eventType] * amount,
		Currency: currency,
		Reason:   reason,
	})
}

func disputeMovement(d psp.Dispute) movement {
	m := movement{chargeID: d.ChargeID}
	m.add(EventDisputed, d.ID, d.Withdrawn, d.Currency, d.Reason)
	m.add(EventDisputeReversed, d.ID, d.Reinstated, d.Currency, d.Reason)
	return m
}

// isExternal reports whether a refund was made outside this service, for example in the processor's
// dashboard. Its Reference lacks the database ID prefix that this service puts on its own refunds.
func isExternal(r psp.Refund) bool {
	_, _, ours := retryproof.CutInstallation(r.Reference)
	return r.ID != "" && !ours
}

// externalMovement returns the adjustments for a refund that was made outside this service. A
// pending refund is treated as complete, because its amount is no longer available for other
// refunds.
func externalMovement(r psp.Refund) movement {
	m := movement{chargeID: r.ChargeID}
	m.add(EventRefundedExternally, r.ID, r.Amount, r.Currency, "")
	if r.State == psp.Failed {
		m.add(EventRefundReversed, r.ID, r.Amount, r.Currency, r.FailureCode)
	}
	return m
}

// withoutOwnRefund returns m without the adjustment for an external refund if this service actually
// made that refund, so that it is not recorded twice. A reversal is kept if the refund had
// succeeded. This service's refunds look external once their metadata is edited in the processor's
// dashboard.
func (s *System) withoutOwnRefund(ctx context.Context, id retryproof.ID, m movement) (movement, error) {
	if m.adjustments[0].Type != EventRefundedExternally {
		return m, nil
	}
	refunds, err := s.reader.Refunds(ctx, id)
	own := slices.IndexFunc(refunds, func(r Refund) bool { return r.RefundID == m.adjustments[0].Ref })

	switch {
	case own < 0:
	case len(m.adjustments) > 1 && refunds[own].State == retryproof.StateSucceeded:
		reversal := m.adjustments[1]
		reversal.RefundID, reversal.Reason = refunds[own].ID, cmp.Or(reversal.Reason, "unknown")
		m.adjustments = []Adjustment{reversal}
	default:
		m.adjustments = nil
	}
	return m, err
}

// reversalOf returns the payment ID and the reversing adjustment for a refund that this service
// recorded as successful and that the processor now reports as failed. For any other refund it
// returns no adjustment.
func (s *System) reversalOf(ctx context.Context, r psp.Refund) (retryproof.ID, []Adjustment, error) {
	installation, id, _ := retryproof.CutInstallation(r.Reference)
	if r.State != psp.Failed || installation != s.deps.DB.ID() || id == "" {
		return "", nil, nil
	}
	row, err := RefundsTable.Find(ctx, s.deps.DB, store.S(id))
	if row == nil || row.State != retryproof.StateSucceeded || row.RefundID != r.ID {
		return "", nil, err
	}

	var m movement
	m.add(EventRefundReversed, r.ID, row.Amount, row.Currency, cmp.Or(r.FailureCode, "unknown"))
	m.adjustments[0].RefundID = row.ID
	return row.PaymentID, m.adjustments, nil
}

// chargeOf fetches from the processor the charge that m disputes or refunds, and returns it with
// the payment ID in its metadata. The ID is empty if the charge was not made by this deployment of
// the service.
func (s *System) chargeOf(ctx context.Context, m movement) (retryproof.ID, record, error) {
	if m.chargeID == "" {
		return "", record{}, nil
	}
	charge, err := s.deps.PSP.Retrieve(ctx, m.chargeID)
	if err != nil && !isNotFound(err) {
		s.logProcessorError(ctx, retryproof.ID(m.chargeID), err)
		return "", record{}, processorUnavailable(err)
	}

	installation, id, _ := retryproof.CutInstallation(charge.Reference)
	if installation != s.deps.DB.ID() {
		id = ""
	}
	return retryproof.ID(id), chargeRecord(charge), nil
}

func processorUnavailable(cause error) error {
	return &retryproof.Error{Code: retryproof.CodeUnavailable, Message: "the card processor is unavailable", Err: cause}
}

// errNotAdjustable means that a dispute or refund cannot be recorded on a payment, because the
// payment has not succeeded or has a different charge or currency.
var errNotAdjustable = retryproof.Reject(retryproof.CodeStateChanged,
	"payments: cannot record the dispute or refund: the payment has not succeeded, or has a different charge or currency", nil)

// adjustCharge updates the payment with the given id to match the card processor's record of its
// charge, and then records the dispute or refund m on that payment. It returns the number of new
// adjustments, or CodeNotFound if there is no such payment. If m does not match the payment, it
// flags the payment for an operator's review and returns errNotAdjustable.
func (s *System) adjustCharge(ctx context.Context, id retryproof.ID, charge record, m movement, source string) (int, error) {
	// If the payment is unresolved or lost, the charge resolves or rebuilds it.
	if err := s.charges.apply(ctx, charge, "lookup"); err != nil {
		return 0, err
	}

	booked, err := s.book(ctx, id, m, source)
	if errors.Is(err, errNotAdjustable) {
		detail := fmt.Sprintf("dispute or refund %s was not recorded, because its charge %s is not this payment's "+
			"successful charge; check the charge at the processor",
			m.adjustments[0].Ref, m.chargeID)
		_, conflictErr := s.client.RecordConflict(ctx, id, source, detail)
		err = cmp.Or(conflictErr, err)
	}
	return booked, err
}

// book records those disputes, refunds and reversals in m that the payment with the given id does
// not have yet, with their ledger postings and outbox events, and returns how many it recorded. The
// money has already moved, so it records them even if they exceed the payment's amount, and then
// flags the payment for an operator's review.
func (s *System) book(ctx context.Context, id retryproof.ID, m movement, source string) (int, error) {
	var booked []Adjustment
	var exceeds bool
	err := s.client.Transact(ctx, func(ctx context.Context, tx *store.Tx) error {
		p := PaymentsTable.Get(tx, store.S(id))
		if p == nil {
			return errPaymentNotFound
		}
		if p.State != retryproof.StateSucceeded || m.chargeID != "" && p.ChargeID != m.chargeID {
			return errNotAdjustable
		}

		booked = nil
		for _, a := range m.adjustments {
			if adjustments.Get(tx, store.S(id), store.S(a.ID)) != nil {
				continue
			}
			a.PaymentID, a.Source, a.CreatedAt = id, retryproof.EscapeID(source), s.deps.Clock.Now()
			if err := s.applyAdjustment(ctx, tx, p, a); err != nil {
				return err
			}
			booked = append(booked, a)
		}
		exceeds = p.remaining() < 0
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
	if exceeds {
		detail := "after dispute or refund " + m.adjustments[0].Ref + ", refunds and disputes exceed the payment's amount"
		_, err = s.client.RecordConflict(ctx, id, source, detail)
	}
	return len(booked), err
}

// applyAdjustment stores one dispute, refund or reversal and updates its payment. It posts the
// amount to the merchant's ledger account in the same transaction, so that the balance does not
// depend on the delivery of an outbox event.
func (s *System) applyAdjustment(ctx context.Context, tx *store.Tx, p *Payment, a Adjustment) error {
	if a.Currency != p.Currency {
		return errNotAdjustable
	}
	if a.isDispute() {
		p.Disputed -= a.Amount
	} else {
		p.Refunded -= a.Amount
		if err := refundOrder(tx, p.refundOf(a.RefundID, -a.Amount)); err != nil {
			return err
		}
	}
	PaymentsTable.Put(tx, p)
	adjustments.Put(tx, &a)

	if a.RefundID != "" {
		refund := RefundsTable.Get(tx, store.S(a.RefundID))
		if refund == nil || refund.State != retryproof.StateSucceeded {
			return errNotReadable // the database has failed over since reversalOf
		}
		refund.FailureCode, refund.UpdatedAt = a.Reason, a.CreatedAt
		RefundsTable.Put(tx, refund)
		s.notifyReversal(tx, p, a)
	}

	postings := entry(string(a.ID), accountPSP, MerchantAccount(p.MerchantID), a.Amount, a.Currency)
	if err := ledger.Post(tx, postings, a.CreatedAt); err != nil {
		return err
	}

	event := p.refundOf(a.RefundID, max(a.Amount, -a.Amount)).succeededAt(a.CreatedAt)
	event.AdjustmentID, event.Reason = a.ID, a.Reason
	return s.publish(ctx, tx, a.Type, event)
}

// notifyReversal records a push notification that the bank has returned a refund. On the buyer's
// device it replaces the refund's own notification. [System.NotifyOnce] sends it.
func (s *System) notifyReversal(tx *store.Tx, p *Payment, a Adjustment) {
	n := notify.Record{
		Key:       notificationKey(string(a.ID)),
		Type:      a.Type,
		ReplaceID: string(a.RefundID),
		To:        p.Caller,
		Title:     "Refund returned by your bank",
		Body:      s.deps.Currencies.Format(a.Amount, a.Currency) + " for order " + printable(p.OrderID),
		State:     notify.Pending,
		Retention: s.config.HistoryRetention,
		CreatedAt: a.CreatedAt,
	}
	if s.notifies(p.Caller) && n.Check() == nil { // an invalid recipient must not block the booking
		notify.Add(tx, a.CreatedAt, n)
	}
}

func (a Adjustment) isDispute() bool {
	return a.Type == EventDisputed || a.Type == EventDisputeReversed
}
