package payments

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const (
	subscriptionCredit = "merchant-credit"

	// ChannelPush begins the names of the operations that send the buyers' notifications.
	ChannelPush = "push"

	// creditBatch is the maximum number of merchant credits that share a database transaction.
	creditBatch = 32

	// creditAttempts limits the attempts at a message, except in an outage. With the library's default,
	// a forged message about a payment that does not exist could block its merchant's messages for a
	// day.
	creditAttempts = 20

	// lateSuccess is the age from which a payment or refund changes the merchant's balance in the same
	// transaction that records its success, rather than through the queue. Package repair checks each
	// request for a lost event only once, in order of creation, so it may already have passed a request
	// that succeeds late.
	lateSuccess = 5 * time.Minute
)

// errOtherInstallation rejects a message on a shared queue that was published by another
// installation (a deployment with a separate database), so that it is redelivered to that
// installation's workers. The code CodeUnavailable keeps this consumer from dead-lettering the
// message for a day.
var errOtherInstallation = retrytype.Reject(retrytype.CodeUnavailable,
	"payments: the message belongs to another installation (a separate database) that shares this queue", nil)

// aroundCredit is the middleware of the subscription that credits merchants. It does the I/O that
// cannot run in the message's transaction: verifying it, and opening conflicts, as for an order that
// was paid twice.
//
// apply runs that transaction. An informational event, such as a failure or a dispute, moves no money
// here, so it needs no verification.
func (s *System) aroundCredit(
	ctx context.Context,
	m retryproof.Message,
	apply func(context.Context) error,
) (err error) {
	ctx, endSpan := s.deps.Tracer.Start(ctx, "process "+m.Type, m.Trace)
	defer func() { endSpan(err) }()
	now := s.deps.Clock.Now()
	s.lastMessage.Store(&LastMessage{At: now, DelaySeconds: max(0, now.Sub(m.SentAt).Seconds())})

	ours := m.Source == "" || m.Source == string(s.deps.DB.ID())
	if informational(m.Type) && ours {
		var event eventBody

		// Review the event even though it moves no money: a failed refund can leave an order paid
		// twice.
		if json.Unmarshal(m.Body, &event) == nil {
			// Only the event of a success may set DuplicateOf. This body is not verified, so ignore the
			// field.
			event.DuplicateOf = ""
			if err := s.reviewEvent(ctx, event); err != nil {
				return err
			}
		}
		return apply(ctx)
	}
	event, err := s.decodeMessage(m)
	if err != nil {
		return err
	}
	if err := s.verifyEvent(ctx, event); err != nil {
		return err
	}
	s.recordLag(m, event.MerchantID)

	if err := s.reviewEvent(ctx, event); err != nil {
		return err
	}
	return apply(ctx)
}

func (s *System) handleCredit(ctx context.Context, tx *store.Tx, m retryproof.Message) error {
	if informational(m.Type) {
		return nil
	}
	event, err := s.decodeMessage(m)
	if err != nil {
		return err
	}
	return s.credit(ctx, tx, event)
}

// decodeMessage returns the body of a queue message that reports a successful payment or refund. It
// returns an error for another installation's message, for any other event type, and if the message's
// ID or type contradicts its body.
func (s *System) decodeMessage(m retryproof.Message) (eventBody, error) {
	var e eventBody
	switch {
	case m.Source != "" && m.Source != string(s.deps.DB.ID()):
		return e, errOtherInstallation
	case m.Type == "":
		return e, malformed("the queue message has no event type", nil)
	case m.Type != EventSucceeded && m.Type != EventRefunded:
		return e, fmt.Errorf("payments: %w: %q", retryproof.ErrUnknownType, m.Type)
	}

	if err := readEvent(m.Body, &e, &e.Caller, &e.OrderID, &e.MerchantID, &e.Currency); err != nil {
		return e, err
	}
	typeMatches := (e.RefundID != "") == (m.Type == EventRefunded)
	if e.id() != m.ID || !typeMatches {
		return e, malformed("the queue message's ID or event type does not match its body", nil)
	}
	return e, nil
}

// malformed returns an error that makes the consumer dead-letter a malformed queue message without
// retrying it.
func malformed(message string, cause error) error {
	return retrytype.Reject(retrytype.CodePermanent, "payments: "+message, cause)
}

// readEvent decodes an event body and checks that the required fields are set. It ignores unknown
// members, which a later release may have added.
func readEvent(body []byte, to any, required ...*string) error {
	if err := json.Unmarshal(body, to); err != nil {
		return malformed("the event body is not valid JSON for its type", err)
	}
	if slices.ContainsFunc(required, func(field *string) bool { return *field == "" }) {
		return malformed("the event body is missing a required field (caller, order_id, "+
			"merchant_id or currency)", nil)
	}
	return nil
}

// credit credits the merchant for a payment, or debits it for a refund, and records the buyer's
// notification. Both writes are keyed by the event ID, so repeating them changes nothing.
func (s *System) credit(ctx context.Context, tx *store.Tx, e eventBody) error {
	transit := accountTransit
	amount := e.Amount
	title := "Payment received"
	eventType := EventSucceeded
	if e.RefundID != "" {
		transit = accountRefunds
		amount = -e.Amount
		title = "Refund sent"
		eventType = EventRefunded
	}

	id := e.id()
	now := s.deps.Clock.Now()
	notification := s.notification(id, eventType, title, e)
	if s.lost(e.At) {
		notification.Since = e.At // tells the notifier that it may have been sent
	}
	if s.notifies(e.Caller) {
		if err := s.notifier.Add(ctx, tx, notification); err != nil {
			return err
		}
	}

	// The posting has the event's date, so that a late message counts toward the right day's total.
	return post(tx, id, transit, MerchantAccount(e.MerchantID), amount, e.Currency, cmp.Or(e.At, now))
}

// notification returns the buyer's push notification for the event e, which has the given ID and type.
func (s *System) notification(id, eventType, title string, e eventBody) notify.Message {
	return notify.Message{
		Key:       notify.Key{To: e.Caller, EventID: id},
		Type:      eventType,
		ReplaceID: string(e.subject()),
		Title:     title,
		Body:      s.deps.Currencies.Format(e.Amount, e.Currency) + " for order " + conv.Printable(e.OrderID),
	}
}

// notifies reports whether the creator of a payment gets push notifications. Only buyers do, and
// only if a provider is configured; a merchant informs its own customers.
func (s *System) notifies(caller string) bool { return s.notifier != nil && IsBuyer(caller) }

// Notification returns the status of a buyer's notification about an event, or nil if there is none, as
// when the event has not been processed yet.
func (r Reader) Notification(ctx context.Context, buyer, eventID string) (*notify.Status, error) {
	status, err := notify.NewReader(r.client, ChannelPush).Get(ctx, notify.Key{To: buyer, EventID: eventID})
	if errors.Is(err, retryproof.ErrNotFound) {
		return nil, nil
	}
	return status, err
}

// Notifier returns what sends the buyers' notifications, or nil if they get none.
func (s *System) Notifier() *notify.Notifier[*store.Tx] { return s.notifier }

// outdated reports whether n announces a refund that has since been returned, or a payment that has
// been reversed or fully refunded, in which case it is not sent. If that cannot be read it reports
// false, because an extra notification is better than none.
func (s *System) outdated(ctx context.Context, n notify.Message) bool {
	// The ReplaceID of a refund's notification is the refund's ID.
	if n.Type == EventRefunded {
		refund, err := s.reader.Refund(ctx, retrytype.ID(n.ReplaceID))
		return err == nil && refund.Reversed()
	}

	id := paymentOf(n.EventID)
	if id == "" {
		return false
	}
	p, err := s.reader.Payment(ctx, id, AnyCaller)
	if err != nil {
		return false
	}
	if p.isUnpaid() {
		return true
	}
	if p.Refunded < p.Amount {
		return false
	}

	// p.Refunded includes pending refunds, which may yet fail, so add up the completed ones.
	refunds, err := s.reader.Refunds(ctx, id)
	if err != nil {
		return false
	}
	refunded := int64(0)
	for _, r := range refunds {
		if r.State == retrytype.StateSucceeded && !r.Reversed() {
			refunded += r.Amount
		}
	}
	return refunded == p.Amount
}

// ReplayEvent credits or debits the merchant for a successful payment or refund without the queue,
// unless the ledger already has that entry, and reports whether it did. It makes up for an event that
// the queue has lost, or whose effect the database has lost. Before it writes, it calls missed with the
// event's time, so that the caller can schedule a recount of that day's totals.
func (o *Operation) ReplayEvent(
	ctx context.Context,
	id retrytype.ID,
	missed func(context.Context, time.Time) error,
) (applied bool, err error) {
	eventID := id.Sub("SUCCEEDED")
	posted, err := ledger.Posted(ctx, o.s.deps.DB, eventID)
	if err != nil {
		return false, err
	}
	if posted {
		return false, nil
	}
	if err := o.s.applyLostEvent(ctx, o, id, missed); err != nil {
		return false, err
	}
	return true, nil
}

// applyLostEvent does what the queue's consumer would have done for the successful payment or refund
// id, whose event never arrived. It rebuilds the event from the operation's record, opens any
// conflict that the event calls for, and credits or debits the merchant. It calls missed with the
// event's time just before that write.
func (s *System) applyLostEvent(
	ctx context.Context,
	op *Operation,
	id retrytype.ID,
	missed func(context.Context, time.Time) error,
) error {
	stored, err := op.Runner.Get(ctx, id)
	if err != nil {
		return err
	}

	event := s.successOf(stored.Input, stored.FirstCallAt, stored.UpdatedAt)

	// This transaction only reads. It finds out whether another payment had already paid the order.
	db := store.Named(s.deps.DB, "payments.order")
	event.DuplicateOf, err = store.UpdateResult(ctx, db, s.deps.Clock.Now(),
		func(tx *store.Tx) (retrytype.ID, error) { return s.duplicateOf(tx, stored.Input) })
	if err != nil {
		return err
	}
	if err := s.reviewEvent(ctx, event); err != nil {
		return err
	}
	if err := missed(ctx, event.At); err != nil {
		return err
	}
	return s.deps.DB.Update(ctx, store.Op{
		Name:   "payments.replay",
		Now:    s.deps.Clock.Now(),
		Decide: func(tx *store.Tx) error { return s.credit(ctx, tx, event) },
	})
}
