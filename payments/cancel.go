package payments

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/store"
)

// Canceling a SUCCEEDED payment is a full refund. For an unresolved payment, the request is stored.
// Recovery then prevents the charge if it can, and finishCancellations refunds it otherwise.

// cancellation is a stored request to cancel a payment whose outcome was not yet known.
type cancellation struct {
	paymentID retryproof.ID
	caller    string
	createdAt time.Time
}

var cancellations = store.NewTable("cancellations", func(r *cancellation, c *store.Columns) {
	store.Text(c, "payment_id", &r.paymentID)
	c.Key()
	store.Text(c, "caller", &r.caller)
	c.Time("created_at", &r.createdAt)
})

func (s *System) cancelRequested(ctx context.Context, id retryproof.ID) (bool, error) {
	row, err := cancellations.Find(ctx, s.deps.DB, store.S(id))
	return row != nil, err
}

func cancelScope(id retryproof.ID, caller string) retryproof.Scope {
	return retryproof.Scope{Endpoint: "payments/" + string(id) + "/cancel", Caller: caller, Key: keyOfCancel}
}

// cancelBody is the response of POST /payments/{id}/cancel when there is no refund to show, either
// because the payment has failed or because its refund has not started yet.
type cancelBody struct {
	refundBody
	PaymentState string `json:"payment_state"`
}

// serveCancel serves POST /payments/{id}/cancel. For a SUCCEEDED payment it calls the refund
// handler, which refunds it in full. For an unresolved one it stores the cancellation.
func (s *System) serveCancel(refund http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		p, who, err := s.authorizedPayment(r)
		refundNow := p.State == retryproof.StateSucceeded
		if err == nil && refundNow {
			refundNow, err = s.mayRefundNow(r.Context(), p.ID)
		}

		switch {
		case err != nil:
			writeError(w, err)
		case refundNow || r.URL.RawQuery != "": // the refund handler rejects query parameters
			refund.ServeHTTP(w, r)
		default:
			cancel := func(r *http.Request) (any, error) { return s.cancelUncharged(r.Context(), who, p) }
			endpoint(cancel).ServeHTTP(w, r)
		}
	}
}

// mayRefundNow reports whether a request to cancel a successful payment may start the refund
// itself. It is false if an earlier cancellation is still waiting for the background task
// finishCancellations to start its refund. That refund will happen in any case, but if this request
// tried it and failed, the client would wrongly conclude that it will not.
func (s *System) mayRefundNow(ctx context.Context, id retryproof.ID) (bool, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()

	if requested, err := s.cancelRequested(ctx, id); !requested {
		return true, err
	}
	refund, err := RefundsTable.Find(ctx, s.deps.DB, store.S(s.refunds.id(cancelScope(id, ""))))
	return refund != nil, err
}

func (s *System) cancelUncharged(ctx context.Context, who principal, p Payment) (any, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()

	refund := Refund{
		ID:        s.refunds.id(cancelScope(p.ID, "")),
		PaymentID: p.ID,
		Amount:    p.Amount,
		Currency:  p.Currency,
	}
	if err := s.mayRefund(ctx, who, p, refund.ID); err != nil {
		return nil, err
	}

	if !p.State.Final() {
		if err := s.recordCancellation(ctx, p.ID, who.String()); err != nil {
			return nil, err
		}
		p = s.checkChallenge(ctx, p)
	}

	if p.State == retryproof.StateFailed || p.State == retryproof.StateVoid {
		refund.State = retryproof.StateVoid
		return cancelBody{bodyOfRefund(refund), publicState(p.State)}, nil
	}
	return accepted{"/payments/" + string(p.ID), cancelBody{bodyOfRefund(refund), publicState(p.State)}}, nil
}

func (s *System) recordCancellation(ctx context.Context, id retryproof.ID, caller string) error {
	now := s.deps.Clock.Now()
	err := s.deps.DB.Update(ctx, store.Op{
		Name: "payments.cancel",
		Now:  now,
		Decide: func(tx *store.Tx) error {
			p := PaymentsTable.Get(tx, store.S(id))
			if p == nil {
				return errPaymentNotFound
			}
			if cancellations.Get(tx, store.S(id)) == nil {
				cancellations.Put(tx, &cancellation{id, caller, now})
				p.UpdatedAt = now
				PaymentsTable.Put(tx, p) // conflicts with a concurrent freeKey
			}
			return nil
		},
	})
	if err != nil && !isNotFound(err) { // Unknown, because an earlier request may have recorded it
		return &retryproof.Error{Code: retryproof.CodeUnavailable, Message: "the database is unavailable", Err: err}
	}
	return err
}

// freeKey deletes a payment that the processor did not accept, so that its idempotency key can be
// used again. It returns an error if the payment was canceled, because a retry would then be
// charged as a new payment. Recovery later ends that payment as canceled.
func freeKey(tx *store.Tx, id retryproof.ID) error {
	if PaymentsTable.Get(tx, store.S(id)) != nil && cancellations.Get(tx, store.S(id)) != nil {
		return errors.New("payments: cannot free the idempotency key of a canceled payment, " +
			"because a retry would be charged as a new payment")
	}
	PaymentsTable.Delete(tx, store.S(id))
	return nil
}

// chargeUnlessCanceled sends a charge request to the processor. On a retry for a payment that has
// since been canceled, it sets [psp.ChargeRequest].Unconfirmed, which uses up the idempotency key
// without charging the card. If the processor reports that an earlier attempt already used the key,
// it resends the original request to get that attempt's stored result.
func (s *System) chargeUnlessCanceled(ctx context.Context, id retryproof.ID, r psp.ChargeRequest) (psp.Charge, error) {
	if attempt, _ := retryproof.AttemptFromContext(ctx); attempt.Repeat {
		var err error
		if r.Unconfirmed, err = s.cancelRequested(ctx, id); err != nil {
			return psp.Charge{}, fmt.Errorf("payments: check for a cancellation: %w", err)
		}
	}

	charge, err := s.deps.PSP.Charge(ctx, r)
	if r.Unconfirmed && retryproof.CodeOf(err) == retryproof.CodeKeyReused {
		r.Unconfirmed = false
		return s.deps.PSP.Charge(ctx, r)
	}
	return charge, err
}

// cancellationBatch is the number of stored cancellations that one call of finishCancellations
// examines.
const cancellationBatch = 20

// finishCancellations examines a batch of stored cancellations. Once a payment's outcome is final,
// it refunds the payment if it succeeded and deletes the cancellation. It returns the number
// deleted. Successive calls cycle through the table.
func (s *System) finishCancellations(ctx context.Context) (finished int, err error) {
	list := store.List{Limit: cancellationBatch}
	if after := s.cancelCursor.Swap(nil); after != nil {
		list.After = []store.Value{store.S(*after)}
	}

	listCtx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()
	rows, err := cancellations.Rows(listCtx, s.deps.DB, list)
	if len(rows) == cancellationBatch {
		s.cancelCursor.Store(&rows[len(rows)-1].paymentID)
	}

	for _, c := range rows {
		done, rowErr := s.finishCancellation(ctx, c)
		if err = errors.Join(err, rowErr); done {
			finished++
		}
	}
	return finished, err
}

func (s *System) finishCancellation(ctx context.Context, c *cancellation) (done bool, err error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, recoveryTimeout)
	defer cancel()

	now := s.deps.Clock.Now()
	switch p, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(c.paymentID)); {
	case err != nil:
		return false, err
	case p == nil: // a restore has lost it, and it may still be rebuilt
		done = now.Sub(c.createdAt) > s.config.ResponseTTL
	case p.State == retryproof.StateSucceeded:
		if done, err = s.refundCanceled(ctx, *p, c.caller); err != nil {
			return false, err
		}
	default:
		done = p.State.Final()
	}
	if !done {
		return false, nil
	}

	err = s.deps.DB.Update(ctx, store.Op{
		Name: "payments.canceled",
		Now:  now,
		Decide: func(tx *store.Tx) error {
			cancellations.Drop(tx, store.S(c.paymentID))
			return nil
		},
	})
	return err == nil, err
}

// refundCanceled fully refunds a payment that succeeded although it was canceled. It uses the same
// refund ID as a client's retry of the cancellation, so only one refund is made. It reports true
// once the refund has succeeded or its failure has been flagged for an operator.
func (s *System) refundCanceled(ctx context.Context, p Payment, caller string) (bool, error) {
	scope := cancelScope(p.ID, caller)
	refund := p.refundOf(s.refunds.id(scope), p.Amount)
	refund.Trace = p.Trace

	var info retryproof.Info
	_, err := s.refunds.runner.Do(ctx, scope, refund, retryproof.WithInfo(&info))
	switch code := retryproof.CodeOf(err); {
	case info.State == retryproof.StateSucceeded:
		return true, nil
	case info.State.Final() || code == retryproof.CodeLimitExceeded:
		const detail = "the payment was canceled before it succeeded, but its full refund failed or was not possible; " +
			"refund the remainder"
		_, err = s.client.RecordConflict(ctx, p.ID, "cancellation", detail)
		return err == nil, err
	case code == retryproof.CodeUnknown || code == retryproof.CodeInProgress:
		return false, nil
	}
	return false, err
}
