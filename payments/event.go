package payments

import (
	"context"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The types of the events for a payment or refund that ended without moving money.
const (
	EventFailed       = "payment.failed"
	EventRefundFailed = "refund.failed"
)

// The types of the events for an [Adjustment]: a dispute, a refund made directly at the processor,
// or the reversal of a dispute, a refund or a payment that was wrongly recorded as successful.
const (
	EventReversed           = "payment.reversed"
	EventDisputed           = "payment.disputed"
	EventDisputeReversed    = "payment.dispute_reversed"
	EventRefundedExternally = "refund.external"
	EventRefundReversed     = "refund.reversed"
)

// eventSigns gives the direction in which each type of event changes the merchant's balance.
var eventSigns = map[string]int64{
	EventSucceeded:          1,
	EventRefunded:           -1,
	EventFailed:             0,
	EventRefundFailed:       0,
	EventReversed:           -1,
	EventDisputed:           -1,
	EventDisputeReversed:    1,
	EventRefundedExternally: -1,
	EventRefundReversed:     1,
}

// informational reports whether an event type is known and needs no work from the consumer that
// credits merchants. That is true of the events for failures and for an [Adjustment], such as a
// dispute.
func informational(eventType string) bool {
	_, known := eventSigns[eventType]
	return known && eventType != EventSucceeded && eventType != EventRefunded
}

// publish adds an event to the outbox, in the transaction of the change that it reports. It also
// queues the merchant's webhook, if the merchant has an endpoint.
func (s *System) publish(ctx context.Context, tx *store.Tx, eventType string, e eventBody) error {
	// The event's ID is "<payment or refund>:SUCCEEDED", unless it reports an adjustment or a
	// failure.
	id := e.id()
	switch {
	case e.AdjustmentID != "":
		id = string(e.AdjustmentID)
	case eventSigns[eventType] == 0: // only failures leave the balance unchanged
		id = e.subject().Sub("FAILED")
	}

	if err := s.notifyShop(ctx, tx, id, eventType, e); err != nil {
		return err
	}
	return s.client.Publish(ctx, tx, retryproof.Event{
		ID:    id,
		Type:  eventType,
		Group: e.MerchantID,
		Body:  conv.JSON(e),
		At:    e.At,
		Trace: e.trace,
	})
}

// paymentOf extracts the payment ID from the ID of a payment.succeeded event, which has the form
// "pay_…:SUCCEEDED". It returns "" for other events.
func paymentOf(eventID string) retrytype.ID {
	id, what, _ := strings.Cut(eventID, ":")
	if what != "SUCCEEDED" || !strings.HasPrefix(id, "pay_") {
		return ""
	}
	return retrytype.ID(id)
}
