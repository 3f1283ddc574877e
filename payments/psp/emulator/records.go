package emulator

import "time"

// ChargeRecord describes a successful charge. Tests use these records as the ground truth for
// how many times a card was charged.
type ChargeRecord struct {
	// ID identifies the charge, and Intent identifies its PaymentIntent.
	ID     string `json:"id"`
	Intent string `json:"intent"`
	// Key is the idempotency key of the request, if it had one.
	Key string `json:"key"`
	// Reference is the value of the payment_id metadata key.
	Reference string `json:"reference"`
	// Amount, Refunded and Disputed are minor units of Currency. Failed refunds, inquiries and
	// reinstated funds do not count.
	Amount   int64  `json:"amount"`
	Refunded int64  `json:"refunded"`
	Disputed int64  `json:"disputed"`
	Currency string `json:"currency"`
	// At is when the card was charged.
	At time.Time `json:"at"`
	// Requests counts the requests received with Key since the process started.
	// Replays counts those that received the stored response.
	Requests int `json:"requests"`
	Replays  int `json:"replays"`
}

// Charges returns all successful charges, ordered by the creation of their PaymentIntents.
func (c *Core) Charges() []ChargeRecord {
	now := c.clock.Now()
	c.mu.Lock()
	defer c.mu.Unlock()

	out := []ChargeRecord{}
	for _, o := range c.intentOrder {
		i := c.intents[o.id]
		if i.ChargeID == "" || i.status(now) != statusSucceeded {
			continue
		}
		out = append(out, ChargeRecord{
			ID:        i.ChargeID,
			Intent:    i.ID,
			Key:       i.ChargeKey,
			Reference: i.Metadata[referenceKey],
			Amount:    i.Amount,
			Refunded:  i.refunded(now),
			Disputed:  i.Dispute.held(),
			Currency:  i.Currency,
			At:        i.ChargedAt,
			Requests:  c.received[i.ChargeKey],
			Replays:   c.replays[i.ChargeKey],
		})
	}
	return out
}

// RefundRecord describes a refund. Tests use these records as the ground truth for how many
// times a charge was refunded.
type RefundRecord struct {
	ID string `json:"id"`
	// Charge and Intent identify the refunded charge and its PaymentIntent.
	Charge string `json:"charge"`
	Intent string `json:"intent"`
	// Key is the idempotency key of the request, if it had one.
	Key string `json:"key"`
	// Reference and Payment are the values of the refund_id and payment_id metadata keys.
	Reference string `json:"reference"`
	Payment   string `json:"payment"`
	// Amount is in minor units of Currency.
	Amount   int64  `json:"amount"`
	Currency string `json:"currency"`
	// Status is the current status: pending, succeeded or failed.
	Status string `json:"status"`
	// At is when the refund was created.
	At time.Time `json:"at"`
	// Requests counts the requests received with Key since the process started. Replays counts those
	// that received the stored response.
	Requests int `json:"requests"`
	Replays  int `json:"replays"`
}

// Refunds returns all refunds, including failed ones, in creation order.
func (c *Core) Refunds() []RefundRecord { return c.RefundsAfter(0) }

// RefundsAfter returns the refunds in creation order, including failed ones, and skips the first n.
func (c *Core) RefundsAfter(n int) []RefundRecord {
	now := c.clock.Now()
	c.mu.Lock()
	defer c.mu.Unlock()

	out := []RefundRecord{}
	for _, o := range c.refundOrder[min(max(n, 0), len(c.refundOrder)):] {
		r := c.refunds[o.id]
		out = append(out, RefundRecord{
			ID:        r.ID,
			Charge:    r.Charge,
			Intent:    r.Intent,
			Key:       r.Key,
			Reference: r.Metadata[refundKey],
			Payment:   r.Metadata[referenceKey],
			Amount:    r.Amount,
			Currency:  r.Currency,
			Status:    r.status(now),
			At:        r.Created,
			Requests:  c.received[r.Key],
			Replays:   c.replays[r.Key],
		})
	}
	return out
}

// WebhookRecord describes a webhook and its delivery status.
type WebhookRecord struct {
	ID   string `json:"id"`
	Type string `json:"type"`
	// Expected is how many times the webhook should be delivered, and Delivered is how many times
	// it has been.
	Expected  int `json:"expected"`
	Delivered int `json:"delivered"`
	// Failures counts failed attempts since the last delivery, in this process.
	Failures int `json:"failures"`
	// Next is the time of the next attempt, if a delivery is pending.
	Next      time.Time `json:"next"`
	LastError string    `json:"last_error,omitempty"`
}

// Webhooks returns all webhooks in creation order.
func (c *Core) Webhooks() []WebhookRecord {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := []WebhookRecord{}
	for _, n := range c.eventOrder {
		e := c.events[n.id]
		out = append(out, WebhookRecord{
			ID:        e.ID,
			Type:      e.Type,
			Expected:  e.Times,
			Delivered: e.delivered,
			Failures:  e.attempts,
			Next:      e.next,
			LastError: e.lastError,
		})
	}
	return out
}
