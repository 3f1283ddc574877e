package payments

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/store"
)

// A card that requires 3-D Secure leaves its payment unresolved while the buyer completes a
// challenge with the charge's client secret. That secret also lets the buyer try another card after
// a failure, so the payment may fail only once the charge is canceled at the processor.
//
// The payment's row enforces this. The secret is stored before it is disclosed, and only if the row
// has no charge ID yet. It is removed after the cancellation. charging.save rejects a failure while
// it is there.

// stateRequiresAction is the state that clients see during a challenge.
const stateRequiresAction = "REQUIRES_ACTION"

var errChallengeOpen = &retryproof.Error{
	Outcome: retryproof.NotDone,
	Code:    retryproof.CodeStateChanged,
	Message: "the buyer can still complete this payment's 3-D Secure challenge",
	Hint:    "cancel the payment instead",
}

// advance takes the next step for a charge that has not succeeded, and returns its record
// afterwards. During a challenge it returns a *retryproof.WaitError.
func (s charging) advance(ctx context.Context, t transfer, r record) (record, error) {
	if r.state == retryproof.StateSucceeded || r.ref == "" {
		return r, nil
	}

	s.logProcessorError(ctx, t.PaymentID, r.rejection)
	declined := r.confirmable && r.rejection == nil

	var reason psp.CancelReason
	if !r.state.Final() {
		var err error
		if reason, err = s.reasonToCancel(ctx, t, r); reason == "" {
			return r, err
		}
	}

	if reason != "" || r.confirmable {
		charge, err := s.deps.PSP.Cancel(ctx, r.ref, reason)
		if err != nil {
			s.logProcessorError(ctx, t.PaymentID, err)
			return r, err
		}
		after := chargeRecord(charge)
		if after.confirmable {
			return r, errors.New("the processor did not cancel the charge")
		}
		if after.state != retryproof.StateFailed {
			return after, nil // the buyer was faster
		}
		if r.confirmable {
			after.code = r.code // the decline is more useful than "canceled"
		}
		r = after
	}

	closed, err := s.setChallenge(ctx, t.PaymentID, r.ref, "")
	if closed != nil && declined { // countDecline saw only the start of the challenge
		s.limits.declines.use(closed.refundOf("", 0).declineKey(), s.deps.Clock.Now(), 1)
	}
	return r, err
}

// reasonToCancel returns why an unfinished charge must be canceled, or "" if it must not. In that
// case it opens the charge's challenge, if there is one.
func (s charging) reasonToCancel(ctx context.Context, t transfer, r record) (psp.CancelReason, error) {
	switch requested, err := s.cancelRequested(ctx, t.PaymentID); {
	case requested:
		return psp.Requested, nil
	case err != nil || r.secret == "":
		return "", err
	}

	p, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(t.PaymentID))
	if p == nil {
		return "", errors.Join(errNotReadable, err)
	}
	expiry := p.CreatedAt.Add(s.config.ChallengeTimeout)
	if !s.deps.Clock.Now().Before(expiry) {
		return psp.Abandoned, nil
	}

	if p.ChargeID == "" {
		if _, err := s.setChallenge(ctx, p.ID, r.ref, r.secret); err != nil {
			return "", err
		}
	}
	return "", &retryproof.WaitError{For: "the buyer to complete 3-D Secure", Until: expiry}
}

// closeCharge cancels a charge that was seen to be declined, and reports whether its payment may fail.
func (s *System) closeCharge(ctx context.Context, id retryproof.ID, chargeID string) (bool, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, recoveryTimeout)
	defer cancel()

	declined := record{outcome: outcome{state: retryproof.StateFailed, ref: chargeID}, confirmable: true}
	r, err := s.charges.advance(ctx, transfer{PaymentID: id}, declined)
	return err == nil && r.state == retryproof.StateFailed, err
}

// setChallenge opens the challenge of an unresolved payment, or closes it permanently if secret is
// empty. It returns the payment if its challenge was open until now.
func (s *System) setChallenge(ctx context.Context, id retryproof.ID, chargeID, secret string) (*Payment, error) {
	db := store.Named(s.deps.DB, "payments.challenge")
	return store.UpdateResult(ctx, db, s.deps.Clock.Now(), func(tx *store.Tx) (closed *Payment, _ error) {
		p := PaymentsTable.Get(tx, store.S(id))
		if p == nil || p.State.Final() || p.ChargeID != "" && (p.ChargeID != chargeID || secret != "") {
			return nil, nil
		}

		if p.ClientSecret != "" {
			closed = p
		}
		p.ChargeID, p.ClientSecret = chargeID, secret
		PaymentsTable.Put(tx, p)
		return closed, nil
	})
}

// checkChallenge returns the payment after looking up its charge, if it has an open challenge. A
// client thus need not wait for the webhook. On an error, recovery finishes the payment later.
func (s *System) checkChallenge(ctx context.Context, p Payment) Payment {
	if p.ClientSecret == "" {
		return p
	}
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()

	charge, err := s.deps.PSP.Retrieve(ctx, p.ChargeID)
	if err == nil {
		_, err = s.charges.report(ctx, p.ID, retryproof.Report[string]{Source: "lookup"}, chargeRecord(charge))
	}
	if err != nil {
		s.deps.Logger.Info("challenge could not be checked", "payment", p.ID, "error", err)
		return p
	}

	if current, _ := PaymentsTable.Find(ctx, s.deps.DB, store.S(p.ID)); current != nil {
		return *current
	}
	return p
}

// challengeReadTimeout limits the read for a 202 response, which is valid without it.
const challengeReadTimeout = time.Second

// pendingResponse returns the response for an unresolved transfer, with its challenge if it has one.
func (s *System) pendingResponse(t transfer, _ retryproof.ID) idempotency.Response {
	body := t.responseBody(outcome{state: retryproof.StateUnknown})
	if t.RefundID == "" {
		ctx, cancel := s.deps.Clock.WithTimeout(context.Background(), challengeReadTimeout)
		defer cancel()

		if p, _ := PaymentsTable.Find(ctx, s.deps.DB, store.S(t.PaymentID)); p != nil && p.ClientSecret != "" {
			body = append(jsonOf(currentOf(*p)), '\n')
		}
	}
	return t.response(http.StatusAccepted, body)
}
