package payments

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A final outcome can be wrong, as when an operator has forced it while the processor's search was
// down. A correction changes the payment's or refund's row, and adds postings and an event. Earlier
// postings stay, and so does the library's record, which shows what the client was told.

// reasonCorrected is the reason in the event of a success that was first recorded as a failure.
const reasonCorrected = "corrected"

// Correct changes the recorded outcome of the finished payment or refund id if the processor
// contradicts it, and reports whether it changed anything. listed is the outcome that the processor's
// list of charges or refunds shows. Correct first confirms that outcome with a search at the processor,
// and changes nothing if the search is ambiguous.
//
// Each correction opens a conflict in the name of actor, because an order may have been shipped or
// refunded on the wrong outcome.
//
// For a refund that has failed, it corrects only the processor's ID. [System.RefundMovement] then
// returns the reversal.
func (o *Operation) Correct(ctx context.Context, id retrytype.ID, listed Outcome, actor string) (bool, error) {
	ctx, cancel := o.s.deps.Clock.WithTimeout(ctx, RecoveryTimeout)
	defer cancel()

	// This transaction only reads. It gives a consistent view of the rows that recorded needs.
	db := store.Named(o.s.deps.DB, "payments.recorded")
	before, err := store.UpdateResult(ctx, db, o.s.deps.Clock.Now(), func(tx *store.Tx) (recorded, error) {
		return o.recorded(tx, id), nil
	})
	if err != nil {
		return false, err
	}
	if !before.refutedBy(listed) {
		return false, nil
	}
	actual, err := o.actualOutcome(ctx, before)
	if err != nil {
		return false, err
	}
	if actual.Ref != listed.Ref || !before.refutedBy(actual) {
		return false, nil
	}

	// The conflict comes first, so that a crash cannot leave a correction unreported.
	detail := fmt.Sprintf("the %s was recorded as %s (%s), and is being corrected from the processor's %s",
		o.Kind, before.State, cmp.Or(before.Ref, "no reference"), actual.Ref)
	if _, err := admin.New(o.s.client).RecordConflict(ctx, id, actor, detail); err != nil {
		return false, err
	}

	var applies bool
	err = o.s.client.Transact(ctx, func(ctx context.Context, tx *store.Tx) error {
		// Skip the correction if the row has changed since it was read above.
		applies = o.recorded(tx, id).Outcome == before.Outcome
		if !applies {
			return nil
		}
		if o == o.s.Refunds {
			return o.correctRefund(ctx, tx, before, actual)
		}
		return o.correctPayment(ctx, tx, before, actual, actor)
	})
	if err != nil {
		return false, err
	}
	return applies, nil
}

// CurrentOutcome returns the outcome in the row of a charge or refund, or the zero value if it has none.
// Unlike the library's record, the row shows a correction.
func CurrentOutcome(ctx context.Context, db store.DB, operation string, id retrytype.ID) (Outcome, error) {
	if operation == OperationRefund {
		r, err := RefundsTable.Find(ctx, db, store.S(id))
		if r == nil {
			return Outcome{}, err
		}
		return Outcome{State: r.State, Ref: r.RefundID}, nil
	}

	p, err := PaymentsTable.Find(ctx, db, store.S(id))
	if p == nil {
		return Outcome{}, err
	}
	return Outcome{State: p.State, Ref: p.ChargeID}, nil
}

// isCorrectedTo reports whether [Operation.Correct] has already replaced the outcome in stored, the
// library's record, with the one that the processor reports in r. A correction changes only the
// payment's or refund's row. So if the row agrees with r and stored does not, the row has been
// corrected.
func (o *Operation) isCorrectedTo(ctx context.Context, stored retryproof.Record[Transfer], r Record) (bool, error) {
	if !stored.State.Final() || !r.State.Final() {
		return false, nil
	}

	// stored.Reference was escaped twice, by this service and then by the library. Undo the library's
	// escaping, so that it can be compared with r.Ref.
	ref, _ := retrytype.UnescapeID(stored.Reference)
	if stored.State == r.State && ref == r.Ref {
		return false, nil
	}

	current, err := CurrentOutcome(ctx, o.s.deps.DB, stored.Name, stored.ID)
	if err != nil {
		return false, err
	}
	return current.State == r.State && current.Ref == r.Ref && o.mismatch(stored.Input, r) == nil, nil
}

// recorded is a payment or refund as its row shows it.
type recorded struct {
	Outcome
	transfer Transfer
}

// recorded reads the current outcome of the payment or refund id from its row, together with a
// Transfer that describes it. It returns the zero value if there is nothing that [Operation.Correct]
// may change: the row is missing or already reversed, or a refund's payment has not succeeded.
func (o *Operation) recorded(tx *store.Tx, id retrytype.ID) recorded {
	if o == o.s.Charges {
		p := PaymentsTable.Get(tx, store.S(id))
		reversal := AdjustmentsTable.Get(tx, store.S(id), store.S(reversalID(id)))
		if p == nil || reversal != nil { // a payment can be credited only once
			return recorded{}
		}
		payment := p.refundOf("", p.Amount) // without a refund ID, it describes the payment itself
		return recorded{Outcome: Outcome{State: p.State, Ref: p.ChargeID}, transfer: payment}
	}

	r := RefundsTable.Get(tx, store.S(id))
	if r == nil || r.Reversed() {
		return recorded{}
	}
	p := PaymentsTable.Get(tx, store.S(r.PaymentID))
	if p == nil || p.State != retrytype.StateSucceeded {
		return recorded{}
	}
	return recorded{Outcome: Outcome{State: r.State, Ref: r.RefundID}, transfer: p.refundOf(id, r.Amount)}
}

// refutedBy reports whether actual, the processor's outcome, contradicts the recorded outcome r so
// that r must be corrected. Both must be final.
func (r recorded) refutedBy(actual Outcome) bool {
	succeeded := actual.State == retrytype.StateSucceeded
	switch {
	case !r.State.Final(), !actual.State.Final():
		return false
	case r.State != retrytype.StateSucceeded:
		// A recorded failure is wrong if the processor shows a success. The exception is a refund that
		// the bank has returned, which the processor's outcome shows as a success with a failure code.
		returned := r.transfer.RefundID != "" && actual.Code != ""
		return succeeded && !returned
	case r.Ref != actual.Ref:
		// The recorded success names another charge or refund.
		return true
	}

	// A payment's success is wrong if its charge failed. A refund that fails later is booked as a
	// reversal instead.
	return r.transfer.RefundID == "" && !succeeded
}

// actualOutcome searches the processor for the true outcome of a payment or refund whose recorded
// outcome (before) may be wrong. If the search finds several records, the failed ones are ignored. The
// result is the zero value unless exactly one record remains and it matches the request.
//
// Before it returns a failure for a payment that is recorded as successful, it cancels the charge, so
// that the buyer cannot still complete it.
func (o *Operation) actualOutcome(ctx context.Context, before recorded) (Outcome, error) {
	found, err := o.Find(ctx, before.transfer)
	if err != nil && !errs.IsNotFound(err) {
		return Outcome{}, err
	}
	if len(found) > 1 {
		found = slices.DeleteFunc(found, func(r Record) bool { return r.State == retrytype.StateFailed })
	}
	conclusive := len(found) == 1 && o.mismatch(before.transfer, found[0]) == nil
	if !conclusive {
		return Outcome{}, nil
	}

	actual := found[0].Outcome
	if o == o.s.Refunds || before.State != retrytype.StateSucceeded {
		return actual, nil
	}

	// An operator may have resolved this payment with the ID of a charge that was made outside this
	// service. Such a charge has no Reference, so the search above cannot find it. If that charge has
	// succeeded, the recorded success stands.
	named, err := o.s.deps.PSP.Retrieve(ctx, before.Ref)
	if err != nil && !errs.IsNotFound(err) {
		return Outcome{}, err
	}
	if named.State == psp.Succeeded && named.Reference == "" {
		return Outcome{}, nil
	}

	if actual.State == retrytype.StateFailed {
		if closed, err := o.s.CloseCharge(ctx, before.transfer.PaymentID, actual.Ref); !closed {
			return Outcome{}, err
		}
	}
	return actual, nil
}

// correctRefund marks a recorded refund (before) as successful, under the processor's ID in actual. If
// the refund was already recorded as successful, only that ID changes. Otherwise its amount is also
// deducted from the payment and the order, and the success is posted and published.
func (o *Operation) correctRefund(ctx context.Context, tx *store.Tx, before recorded, actual Outcome) error {
	t := before.transfer
	r := RefundsTable.Get(tx, store.S(t.RefundID))
	r.State, r.RefundID, r.FailureCode = retrytype.StateSucceeded, actual.Ref, ""
	r.UpdatedAt = o.s.deps.Clock.Now()
	RefundsTable.Put(tx, r)
	if before.State == retrytype.StateSucceeded {
		return nil
	}

	// The processor has already made this refund, so record it even if it exceeds the payment's
	// remaining amount.
	p := PaymentsTable.Get(tx, store.S(t.PaymentID))
	p.Refunded += t.Amount
	PaymentsTable.Put(tx, p)
	if err := refundOrder(tx, t); err != nil {
		return err
	}
	return o.bookMissedSuccess(ctx, tx, t)
}

// correctPayment replaces a payment's recorded outcome (before) with the processor's outcome (actual). If
// the state is the same, only the row changes. A success that has really failed is reversed in the name
// of actor. A failure that has really succeeded is posted and published.
func (o *Operation) correctPayment(
	ctx context.Context,
	tx *store.Tx,
	before recorded,
	actual Outcome,
	actor string,
) error {
	t := before.transfer
	p := PaymentsTable.Get(tx, store.S(t.PaymentID))
	p.State, p.ChargeID, p.DeclineCode = actual.State, actual.Ref, actual.Code
	p.UpdatedAt = o.s.deps.Clock.Now()
	PaymentsTable.Put(tx, p)

	switch actual.State {
	case before.State:
		return nil
	case retrytype.StateFailed:
		return o.s.reversePayment(ctx, tx, t, actual, actor)
	}
	if err := o.s.holdOrder(tx, t, retrytype.StateSucceeded); err != nil {
		return err
	}
	return o.bookMissedSuccess(ctx, tx, t)
}

// bookMissedSuccess posts and publishes the success of a payment or refund that was wrongly recorded as
// failed or voided. The event is marked as a correction.
func (o *Operation) bookMissedSuccess(ctx context.Context, tx *store.Tx, t Transfer) error {
	event := t.succeededAt(o.s.deps.Clock.Now())
	event.Reason = reasonCorrected
	const late = true // change the merchant's balance in this transaction
	return o.bookSuccess(ctx, tx, t, event, late)
}

func reversalID(payment retrytype.ID) retrytype.ID {
	return retrytype.Derive(RefAdjustment, string(payment), EventReversed)
}

// reversePayment takes back the credit of a payment that was never charged, and frees its order.
func (s *System) reversePayment(ctx context.Context, tx *store.Tx, t Transfer, actual Outcome, actor string) error {
	now := s.deps.Clock.Now()
	a := Adjustment{
		ID:        reversalID(t.PaymentID),
		PaymentID: t.PaymentID,
		Type:      EventReversed,
		Ref:       actual.Ref,
		Amount:    -t.Amount,
		Currency:  t.Currency,
		Reason:    actual.Code,
		Source:    retrytype.EscapeID(actor),
		CreatedAt: now,
	}
	AdjustmentsTable.Put(tx, &a)
	if err := refundOrder(tx, t); err != nil {
		return err
	}

	event := t.succeededAt(now)
	event.AdjustmentID, event.Reason = a.ID, a.Reason

	// Post the merchant's credit before taking it back, because the message that would post it may
	// still be in the queue. If the credit is already posted, posting it again changes nothing.
	merchant := MerchantAccount(t.MerchantID)
	if err := post(tx, event.id(), accountTransit, merchant, t.Amount, t.Currency, now); err != nil {
		return err
	}
	if err := post(tx, string(a.ID), accountPSP, merchant, a.Amount, t.Currency, now); err != nil {
		return err
	}
	return s.publish(ctx, tx, a.Type, event)
}
