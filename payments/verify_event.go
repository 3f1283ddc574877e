package payments

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// eventSkew is how far an event's date may lie outside the lifetime of its row. It allows for the
// processor's clock, and still keeps a message from choosing any day's total.
const eventSkew = 24 * time.Hour

// verifyEvent returns nil if the database confirms the success that a queue message reports. Access
// to the broker must not be enough to move money.
//
// It runs before the message's transaction, so that a batch of credits locks no payment. That is safe
// because the compared fields never change, and because a correction that reverses the payment
// meanwhile posts the credit itself before taking it back. The message then moves no money.
func (s *System) verifyEvent(ctx context.Context, e eventBody) error {
	p, err := namedRow(ctx, s, PaymentsTable, e.PaymentID)
	if err != nil {
		return err
	}
	state, amount := p.State, p.Amount
	createdAt, updatedAt := p.CreatedAt, p.UpdatedAt

	if e.RefundID != "" {
		r, err := namedRow(ctx, s, RefundsTable, e.RefundID)
		if err != nil {
			return err
		}
		if r.PaymentID != p.ID {
			return e.contradicts("payment")
		}
		state, amount = r.State, r.Amount
		createdAt, updatedAt = r.CreatedAt, r.UpdatedAt
	}

	misdated := e.At.Before(createdAt.Add(-eventSkew)) || e.At.After(updatedAt.Add(eventSkew))
	switch {
	case e.Amount != amount, e.Currency != p.Currency:
		return e.contradicts("amount or currency")
	case !e.isForOrderOf(p):
		return e.contradicts("merchant, caller or order")
	case !state.Final() && s.lost(createdAt):
		return errs.Unavailable("payments: recovery has yet to finish "+string(e.subject()), nil)
	case !state.Final():
		return s.unconfirmed(ctx, e.subject(), "has not finished")
	case state != retrytype.StateSucceeded:
		return s.verifyReversed(ctx, e)
	case misdated && !e.At.IsZero():
		return e.contradicts("date")
	}
	return s.verifyDuplicate(ctx, e)
}

// verifyReversed checks a message that reports the success of a payment or refund that the database
// shows as failed. That is valid only if the payment was recorded as successful, and was corrected
// while the message was in the queue. The correction has already posted the credit, so the message
// moves no money.
func (s *System) verifyReversed(ctx context.Context, e eventBody) error {
	id := e.subject()
	reversal, err := AdjustmentsTable.Find(ctx, s.deps.DB, store.S(id), store.S(reversalID(id)))
	if err != nil {
		return errs.Unavailable("payments: cannot read the adjustments of "+string(id), err)
	}
	if reversal == nil {
		return e.contradicts("outcome")
	}
	return s.verifyDuplicate(ctx, e)
}

// verifyDuplicate checks that e.DuplicateOf, if set, names another payment of the same order. A
// forged value could lead an operator to refund a valid payment.
func (s *System) verifyDuplicate(ctx context.Context, e eventBody) error {
	if e.DuplicateOf == "" {
		return nil
	}
	first, err := namedRow(ctx, s, PaymentsTable, e.DuplicateOf)
	if err != nil {
		return err
	}
	if first.ID == e.PaymentID || !e.isForOrderOf(first) {
		return e.contradicts("order")
	}
	return nil
}

func (e eventBody) isForOrderOf(p *Payment) bool {
	return e.MerchantID == p.MerchantID && e.Caller == p.Caller && e.OrderID == p.OrderID
}

func (e eventBody) contradicts(field string) error {
	return malformed(fmt.Sprintf("the message contradicts the %s of %s; check who can write to the broker",
		field, e.subject()), nil)
}

// namedRowsKey is the context key of the rows that preloadNamedRows has read.
type namedRowsKey struct{}

// preloadNamedRows reads the payments and refunds that a batch of messages names. It returns a context
// that carries those rows for [namedRow]. A merchant's messages are handled in order, so a separate
// read for each message would limit them to one per round trip to the database. Errors are ignored
// here, because namedRow reads any row that was not preloaded.
func (s *System) preloadNamedRows(ctx context.Context, batch []retryproof.Message) context.Context {
	var keys []store.Key
	add := func(table *store.Schema, id retrytype.ID) {
		key := table.At(store.S(id))
		if checkNamedID(id) == nil && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	for _, m := range batch {
		e, err := s.decodeMessage(m)
		if err != nil {
			continue
		}
		add(PaymentsTable.Schema, e.PaymentID)
		if e.RefundID != "" {
			add(RefundsTable.Schema, e.RefundID)
		}
	}
	if len(keys) < 2 {
		return ctx
	}

	rows, err := s.deps.DB.Read(ctx, keys...)
	if err != nil {
		return ctx
	}
	byKey := make(map[store.Key]store.Row, len(keys))
	for i, key := range keys {
		byKey[key] = rows[i]
	}
	return context.WithValue(ctx, namedRowsKey{}, byKey)
}

func checkNamedID(id retrytype.ID) error {
	if err := retrytype.CheckIDs("payment or refund ID", string(id)); err != nil || id == "" {
		return malformed("the event body has an invalid ID", err)
	}
	return nil
}

// namedRow returns the payment or refund whose ID a queue message contains. It uses the row that
// preloadNamedRows has put in ctx, if there is one, and otherwise reads the database. Its error is
// meant to be returned from the message's handler.
func namedRow[T any](ctx context.Context, s *System, table *store.Table[T], id retrytype.ID) (*T, error) {
	if err := checkNamedID(id); err != nil {
		return nil, err
	}
	preloaded, _ := ctx.Value(namedRowsKey{}).(map[store.Key]store.Row)
	if row := preloaded[table.At(store.S(id))]; row != nil {
		return table.Decode(s.deps.DB.ID(), row), nil
	}

	row, err := table.Find(ctx, s.deps.DB, store.S(id))
	if err != nil {
		return nil, errs.Unavailable("payments: cannot read "+string(id), err)
	}
	if row == nil {
		return nil, s.unconfirmed(ctx, id, "is not in the database")
	}
	return row, nil
}

// unconfirmed returns the error for a message about a success that the database does not show.
// problem completes the error's text. Until the database has been checked for lost commits, the error
// is an outage, which does not count toward creditAttempts. After that, the message is dead-lettered
// once it has used up its attempts.
func (s *System) unconfirmed(ctx context.Context, id retrytype.ID, problem string) error {
	if err := restore.Checked(ctx, s.client); err != nil {
		return err
	}
	return fmt.Errorf("payments: the message reports a success of %s, which %s", id, problem)
}
