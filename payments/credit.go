package payments

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/queue"
)

// The parts of the inbox keys.
const (
	consumerCredit  = "merchant-credit"
	consumerWebhook = "psp-webhook"
	sourcePayments  = "payments"
	sourcePSP       = "psp"
	channelPush     = "push"
	// consumerLost keeps what the processor knows and the ledger does not.
	consumerLost = "lost-records"
	// consumerConflicts keeps what contradicts the ledger, until a person has looked.
	consumerConflicts = "conflicts"
)

// apply is what an event does, once.
func (s *System) apply(ctx context.Context, d queue.Delivery) (inbox.Apply, error) {
	if _, _, elsewhere := retryproof.CutInstallation(d.ID); elsewhere {
		return inbox.Apply{}, errElsewhere
	}
	switch d.Type {
	case EventSucceeded, EventRefunded:
		return s.credit(ctx, d)
	case "": // no release leaves it out
		return inbox.Apply{}, unreadable("the message has no type", nil)
	}
	return inbox.Apply{}, fmt.Errorf("payments: %w: %q", inbox.ErrUnknownType, d.Type)
}

// unreadable is the error of a message that never can be applied.
func unreadable(message string, cause error) error {
	return retryproof.Reject(retryproof.CodePermanent, "payments: "+message, cause)
}

// readEvent reads a body that this package wrote. Later versions may have added members; needed
// are those that no version leaves out.
func readEvent(body []byte, to any, needed ...*string) error {
	if err := json.Unmarshal(body, to); err != nil {
		return unreadable("the event's body is not its JSON", err)
	}
	if slices.ContainsFunc(needed, func(text *string) bool { return *text == "" }) {
		return unreadable("the event's body lacks a member", nil)
	}
	return nil
}

// credit is what the event of a success does, once: the merchant is credited with a payment, or
// debited with a refund, and the buyer's notification is recorded.
func (s *System) credit(ctx context.Context, d queue.Delivery) (inbox.Apply, error) {
	var e succeededEvent
	if err := readEvent(d.Body, &e, &e.Caller, &e.OrderID, &e.MerchantID, &e.Currency); err != nil {
		return inbox.Apply{}, err
	}
	what, id, transit, amount, title := "payment", e.PaymentID, accountTransit, e.Amount, "Payment received"
	if d.Type == EventRefunded {
		what, id, transit, amount, title = "refund", e.RefundID, accountRefunds, -e.Amount, "Refund sent"
	}
	if id.Sub("SUCCEEDED") != d.ID {
		return inbox.Apply{}, unreadable("the event's id is not that of its "+what, nil)
	}
	if d.Type == EventSucceeded {
		if err := s.flagDuplicate(ctx, e); err != nil {
			return inbox.Apply{}, err
		}
	}
	return inbox.Apply{
		Key: core.InboxKey{Consumer: consumerCredit, Source: sourcePayments, EventID: d.ID},
		Now: s.deps.Clock.Now(), At: e.At,
		Postings: entry(d.ID, transit, MerchantAccount(e.MerchantID), amount, e.Currency),
		Notifications: []notify.Record{{
			Key: notify.Key{EventID: d.ID, Channel: channelPush}, ReplaceID: string(id), To: e.Caller,
			Title: title, Body: s.deps.Currencies.Format(e.Amount, e.Currency) + " for order " + clip.Line(e.OrderID),
			State: notify.Pending, CreatedAt: s.deps.Clock.Now(),
		}},
	}, nil
}

// outdated keeps quiet about a payment whose money has gone back since: its refund has a
// notification of its own. When that cannot be read, one notification too many is better than
// none.
func (s *System) outdated(ctx context.Context, i notify.Record) bool {
	id := paymentOf(i.EventID)
	if id == "" {
		return false
	}
	p, err := s.deps.Store.Ledger.Payment(ctx, id, AnyCaller)
	if err != nil || p.Refunded < p.Amount {
		return false
	}
	refunds, err := s.deps.Store.Ledger.Refunds(ctx, id)
	returned := int64(0)
	for _, r := range refunds {
		if r.State == effect.Succeeded {
			returned += r.Amount
		}
	}
	return err == nil && returned == p.Amount
}
