package payments

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A cancellation only stops a payment. If the charge wins the race, the payment stays paid and the
// merchant keeps the money: nothing here refunds, so payment.succeeded is always safe to fulfill.

// Cancel tries to stop the payment p and returns its current state. If that is not final, the
// payment can still end either way. A payment that has succeeded stays paid.
func (s *System) Cancel(ctx context.Context, p Payment) (Payment, error) {
	if p.State.Final() {
		return p, nil
	}
	first := !p.CancelRequested
	p, err := s.recordCancellation(ctx, p.ID)
	if err != nil {
		return p, err
	}
	// Background recovery cancels the charge at the processor, so wake it up. If a 3-D Secure challenge
	// is open (ClientSecret is set), CheckChallenge below cancels the charge instead.
	if first && p.ClientSecret == "" {
		// An error is harmless, because this call only skips recovery's backoff.
		_ = s.Charges.Runner.RetryNow(ctx, p.ID, "cancellation")
	}
	return s.CheckChallenge(ctx, p), nil
}

// recordCancellation sets CancelRequested, unless the payment is final by now, and returns the payment.
func (s *System) recordCancellation(ctx context.Context, id retrytype.ID) (Payment, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()

	db := store.Named(s.deps.DB, "payments.cancel")
	now := s.deps.Clock.Now()
	p, err := store.UpdateResult(ctx, db, now, func(tx *store.Tx) (Payment, error) {
		p := PaymentsTable.Get(tx, store.S(id))
		if p == nil {
			return Payment{}, ErrPaymentNotFound
		}
		if !p.State.Final() && !p.CancelRequested {
			p.CancelRequested = true
			p.UpdatedAt = now
			PaymentsTable.Put(tx, p)
		}
		return *p, nil
	})
	if err != nil && !errs.IsNotFound(err) {
		// The outcome is unknown, because an earlier request may have recorded the cancellation.
		return p, errs.Unavailable("the database is unavailable", err)
	}
	return p, err
}

func (s *System) cancelRequested(ctx context.Context, id retrytype.ID) (bool, error) {
	p, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(id))
	return p != nil && p.CancelRequested, err
}

// The limits of the evidence that a canceled payment was never charged.
const (
	listSkew  = 5 * time.Minute // between our clock and the processor's; webhooks fail beyond it
	listPages = 50
	searchLag = time.Hour // the longest that Stripe documents
)

// neverCreated reports whether the payment is canceled and the processor has no charge for it. It reads
// the processor's list of charges, because the list is strongly consistent and the search is not. It
// reports false after an error, or if the list has more than listPages pages.
//
// Call it only when the processor can no longer execute a request with the payment's idempotency key.
// Until then, a missing charge could still appear. If the processor still completes the charge later,
// its webhook or reconciliation opens a conflict.
func (s *System) neverCreated(ctx context.Context, id retrytype.ID) bool {
	canceled, _ := s.cancelRequested(ctx, id)
	if !canceled || s.deps.Lister == nil {
		return false
	}

	attempt, _ := retryproof.AttemptFromContext(ctx)
	from := attempt.FirstCallAt.Add(-listSkew)
	to := s.deps.Clock.Now().Add(listSkew)
	after := ""
	for range listPages {
		page, next, err := s.deps.Lister.List(ctx, from, to, after, 0) // 0 selects the largest page
		if err != nil {
			return false
		}
		if slices.ContainsFunc(page, func(c psp.Charge) bool { return c.Reference == s.Reference(id) }) {
			return false
		}
		if next == "" {
			return true
		}
		after = next
	}
	return false
}

// searchIsFinal reports whether an empty search at the processor proves that the payment was never
// charged. The payment must be canceled, and so old that its idempotency key has expired and the
// search index has caught up. If the payment cannot be read, it reports false.
func (s *System) searchIsFinal(ctx context.Context, id retrytype.ID) bool {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	canceled, _ := s.cancelRequested(ctx, id)
	return canceled && s.deps.Clock.Now().Sub(attempt.FirstCallAt) > s.config.PSPWindow+searchLag
}

// freeKey deletes a payment that the processor did not accept, so that its idempotency key can be
// used again. It returns an error if the payment was canceled, because a retry would then be
// charged as a new payment. Recovery later ends that payment as canceled.
func freeKey(tx *store.Tx, id retrytype.ID) error {
	if p := PaymentsTable.Get(tx, store.S(id)); p != nil && p.CancelRequested {
		return errors.New("payments: cannot free the idempotency key of a canceled payment, " +
			"because a retry would be charged as a new payment")
	}
	PaymentsTable.Delete(tx, store.S(id))
	return nil
}

// afterRestoreKey marks the context of [System.chargeAfterRestore].
type afterRestoreKey struct{}

// chargeAfterRestore repeats a payment's charge call after the database has lost commits, which may
// have included the payment's cancellation. It therefore never charges the card. If an earlier call
// reached the processor, it returns that outcome. Otherwise it uses up the idempotency key and cancels
// the payment. The afterRestoreKey context value selects this behavior in chargeUnlessCanceled, which
// makes the call.
func (s *System) chargeAfterRestore(ctx context.Context, key string, t Transfer) (string, error) {
	ref, err := s.Charges.call(context.WithValue(ctx, afterRestoreKey{}, true), key, t)
	if failure, ok := errors.AsType[*retryproof.Failure](err); ok {
		failure.Conclusive = true // the key is used up, so no earlier call can still take effect
	}
	return ref, err
}

// chargeUnlessCanceled sends a charge request to the processor. If the payment may have been canceled
// since its request, it sets [psp.ChargeRequest].Unconfirmed, which uses up the idempotency key
// without charging the card. If the processor reports that an earlier attempt already used the key,
// it resends the original request to get that attempt's stored result.
func (s *System) chargeUnlessCanceled(
	ctx context.Context,
	id retrytype.ID,
	r psp.ChargeRequest,
) (_ psp.Charge, err error) {
	// After a restore, the database may have lost a cancellation, so treat the payment as canceled.
	// Otherwise look for a cancellation in the database, but only in a later attempt: the original
	// request's own attempt has only just created the payment.
	afterRestore := ctx.Value(afterRestoreKey{}) != nil
	r.Unconfirmed = afterRestore
	if attempt, _ := retryproof.AttemptFromContext(ctx); attempt.Later && !afterRestore {
		if r.Unconfirmed, err = s.cancelRequested(ctx, id); err != nil {
			return psp.Charge{}, fmt.Errorf("payments: check for a cancellation: %w", err)
		}
	}

	charge, err := s.deps.PSP.Charge(ctx, r)
	switch {
	case r.Unconfirmed && retrytype.CodeOf(err) == retrytype.CodeKeyReused:
		r.Unconfirmed = false
		return s.deps.PSP.Charge(ctx, r)
	case afterRestore && (err == nil || errors.Is(err, psp.ErrKeySpent)):
		// The unconfirmed request has used up the key, even if its stored result is a server error. Mark the
		// payment, so that its charge is canceled. Otherwise that charge would stay pending forever.
		if _, err := s.recordCancellation(ctx, id); err != nil {
			return charge, err
		}
	}
	return charge, err
}
