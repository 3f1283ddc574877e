package payments

import (
	"context"
	"errors"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A card that requires 3-D Secure leaves its payment unresolved while the buyer completes a
// challenge with the charge's client secret. That secret also lets the buyer try another card after
// a failure, so the payment may fail only once the charge is canceled at the processor.
//
// The payment's row enforces this. The secret is stored before it is disclosed, and only if the row
// has no charge ID yet. It is removed after the cancellation. charging.save rejects a failure while
// it is there.

// stateRequiresAction is the payment state that clients see while the buyer has yet to complete a
// 3-D Secure challenge.
const stateRequiresAction = "REQUIRES_ACTION"

var errChallengeOpen = &retrytype.Error{
	Outcome: retrytype.NotDone,
	Code:    retrytype.CodeStateChanged,
	Message: "the buyer can still complete this payment's 3-D Secure challenge",
	Hint:    "cancel the payment instead of resolving it manually",
}

// advance handles a charge that has not succeeded, and returns its updated record. It cancels the
// charge at the processor if it was declined but could still be confirmed, if its payment was
// canceled, or if its 3-D Secure challenge has expired. While the challenge is open, it returns a
// *retryproof.WaitError.
func (s charging) advance(ctx context.Context, t Transfer, r Record) (Record, error) {
	// Without a Ref, the processor has created no charge that could be canceled.
	if r.State == retrytype.StateSucceeded || r.Ref == "" {
		return r, nil
	}

	// This logs nothing unless the processor rejected the request itself.
	s.logProcessorError(ctx, t.PaymentID, r.rejection)

	var reason psp.CancelReason
	if !r.State.Final() {
		var err error
		reason, err = s.reasonToCancel(ctx, t, r)
		if reason == "" {
			// The charge may go on. err is nil, the WaitError of an open challenge, or a database
			// error.
			return r, err
		}
	}

	if reason != "" || r.confirmable {
		charge, err := s.deps.PSP.Cancel(ctx, r.Ref, reason)
		if err != nil {
			s.logProcessorError(ctx, t.PaymentID, err)
			return r, err
		}
		after := ChargeRecord(charge)
		if after.confirmable {
			return r, errors.New("the card processor did not cancel the charge: it can still be completed")
		}
		if after.State != retrytype.StateFailed {
			return after, nil // the buyer completed the charge before it could be canceled
		}
		if r.confirmable {
			after.Code = r.Code // the decline is more useful than "canceled"
		}
		r = after
	}

	// The charge has failed for good. Close its challenge, so that the payment may fail too.
	return r, s.setChallenge(ctx, t.PaymentID, r.Ref, "")
}

// reasonToCancel returns why an unfinished charge must be canceled: its payment was canceled, or
// its 3-D Secure challenge has expired. Otherwise it returns "". If the challenge is still open, it
// also stores the client secret on the payment and returns a *retryproof.WaitError.
func (s charging) reasonToCancel(ctx context.Context, t Transfer, r Record) (psp.CancelReason, error) {
	p, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(t.PaymentID))
	switch {
	case err != nil:
		return "", err
	case p != nil && p.CancelRequested:
		return psp.Requested, nil
	// The charge is pending, but not because of a challenge.
	case r.secret == "":
		return "", nil
	case p == nil:
		return "", ErrNotReadable
	}

	expiry := p.CreatedAt.Add(s.config.ChallengeTimeout)
	if !s.deps.Clock.Now().Before(expiry) {
		return psp.Abandoned, nil
	}

	// The challenge is opened only once, when the payment first learns of its charge.
	if p.ChargeID == "" {
		if err := s.setChallenge(ctx, p.ID, r.Ref, r.secret); err != nil {
			return "", err
		}
	}
	return "", &retryproof.WaitError{For: "the buyer to complete 3-D Secure", Until: expiry}
}

// CloseCharge cancels a declined charge at the processor, where the buyer could otherwise still
// complete it with another card. It reports whether the payment can now safely be recorded as
// FAILED.
func (s *System) CloseCharge(ctx context.Context, id retrytype.ID, chargeID string) (bool, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, RecoveryTimeout)
	defer cancel()

	// advance cancels a failed charge that is marked as confirmable, and returns its new state.
	declined := Record{Outcome: Outcome{State: retrytype.StateFailed, Ref: chargeID}, confirmable: true}
	r, err := s.Charges.advance(ctx, Transfer{PaymentID: id}, declined)
	if err != nil {
		return false, err
	}
	return r.State == retrytype.StateFailed, nil
}

// setChallenge opens the 3-D Secure challenge of an unresolved payment by storing its charge ID and
// client secret. An empty secret closes the challenge permanently.
func (s *System) setChallenge(ctx context.Context, id retrytype.ID, chargeID, secret string) error {
	decide := func(tx *store.Tx) error {
		p := PaymentsTable.Get(tx, store.S(id))
		if p == nil || p.State.Final() {
			return nil
		}

		// Once the payment has a charge, its challenge can be closed but never opened again.
		closesChallenge := p.ChargeID == chargeID && secret == ""
		if p.ChargeID != "" && !closesChallenge {
			return nil
		}

		p.ChargeID, p.ClientSecret = chargeID, secret
		PaymentsTable.Put(tx, p)
		return nil
	}
	return s.deps.DB.Update(ctx, store.Op{Name: "payments.challenge", Now: s.deps.Clock.Now(), Decide: decide})
}

// hasOpenChallenge reports whether stored is a payment that waits for a 3-D Secure challenge. An open
// challenge makes the operation wait, so the payment's row is read only if stored.WaitUntil is set.
func (o *Operation) hasOpenChallenge(ctx context.Context, stored retryproof.Record[Transfer]) (bool, error) {
	if o != o.s.Charges || stored.WaitUntil.IsZero() {
		return false, nil
	}
	p, err := PaymentsTable.Find(ctx, o.s.deps.DB, store.S(stored.ID))
	return p != nil && p.ClientSecret != "", err
}

// CheckChallenge updates a payment that has an open 3-D Secure challenge from its charge at the
// processor, so that a client need not wait for the webhook. If there is no challenge or the lookup
// fails, it returns p unchanged; recovery finishes the payment later.
func (s *System) CheckChallenge(ctx context.Context, p Payment) Payment {
	if p.ClientSecret == "" {
		return p
	}
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()

	if err := s.reportCharge(ctx, p); err != nil {
		s.deps.Logger.Info("could not check the result of a 3-D Secure challenge; recovery will retry",
			"payment", p.ID, "error", err)
		return p
	}

	if current, _ := PaymentsTable.Find(ctx, s.deps.DB, store.S(p.ID)); current != nil {
		return *current
	}
	return p
}

// reportCharge fetches the charge of p from the processor and applies its state to the payment.
func (s *System) reportCharge(ctx context.Context, p Payment) error {
	charge, err := s.deps.PSP.Retrieve(ctx, p.ChargeID)
	if err != nil {
		return err
	}
	_, err = s.Charges.Report(ctx, p.ID, retryproof.Report[string]{Source: "lookup"}, ChargeRecord(charge))
	return err
}
