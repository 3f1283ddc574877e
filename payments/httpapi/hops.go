package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/hops"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// Hop is one row of GET /payments/{id}/hops: what one component knows about a payment.
type Hop struct {
	// Hop is the name of the component that the payment passes through, such as "card processor".
	Hop string `json:"hop"`
	// ID is the identifier that the component uses for the payment, or a description of it.
	ID string `json:"id"`
	// Guard describes how the component stops duplicates, and Retention for how long.
	Guard     string `json:"guard"`
	Retention string `json:"retention"`
	// State is the component's current state for the payment, if it has one.
	State string `json:"state,omitempty"`
	// Counts holds the component's diagnostic counters for the payment, by name, such as "first
	// requests" and "duplicates dropped".
	Counts map[string]int64 `json:"counts"`
	// LastAt is when the component last saw a retry, a duplicate or a failure.
	LastAt *time.Time `json:"last_at,omitempty"`
	// Messages holds the push provider's result for each device.
	Messages []HopMessage `json:"messages,omitempty"`
}

// HopMessage is the delivery status of a notification on one device.
type HopMessage struct {
	Device   string       `json:"device"`
	Provider string       `json:"provider"`
	State    notify.State `json:"state"`
	// MessageID is the provider's ID for the message. Replaces is its collapse key: the message
	// replaces any earlier one with that key on the device.
	MessageID string `json:"message_id,omitempty"`
	Replaces  string `json:"replaces,omitempty"`
}

// hops returns the rows of GET /payments/{id}/hops: for each component that the payment passes
// through, its ID there, its state and its counters.
func (s *Server) hops(ctx context.Context, p payments.Payment) ([]Hop, error) {
	counters, err := hops.Read(ctx, s.deps.DB, p.ID)
	if err != nil {
		return nil, err
	}
	push, err := s.pushHop(ctx, p)
	if err != nil {
		return nil, err
	}

	credited, err := ledger.Posted(ctx, s.deps.DB, p.ID.Sub("SUCCEEDED"))
	if err != nil {
		return nil, err
	}

	// Every payment takes each of these steps once, so the stored counters hold only the repetitions.
	// The first occurrence is inferred from the payment's state, and added below. An amount of 0 marks
	// a key that was voided before any request arrived.
	first := map[string]struct {
		counter string
		done    bool
	}{
		hops.API:    {"first requests", p.Amount > 0},
		hops.Ledger: {"payments", p.Amount > 0},
		hops.PSP:    {"calls", p.Amount > 0},
		hops.Relay:  {"sends", credited},
		hops.Queue:  {"deliveries", credited},
		hops.Worker: {"credits", credited},
		hops.Push:   {"sends", push.State == string(notify.Sent)},
	}

	table := append(s.describeHops(p), push)
	for i := range table {
		hop := &table[i]
		hop.Counts = map[string]int64{}
		if step := first[hop.Hop]; step.done {
			hop.Counts[step.counter] = 1
		}
		for name, counter := range counters[hop.Hop] { // order: irrelevant to a maximum
			count, updatedMicros := counter[0], counter[1]
			hop.Counts[name] += count
			if at := time.UnixMicro(updatedMicros).UTC(); hop.LastAt == nil || at.After(*hop.LastAt) {
				hop.LastAt = &at
			}
		}

		if hop.Hop == hops.PSP {
			if n, known := s.chargesOf(ctx, p); known {
				hop.Counts["charges"] = n
			}
		}
	}
	return table, nil
}

// describeHops returns the rows of GET /payments/{id}/hops without their counters. It omits the
// push provider's row, which needs I/O.
func (s *Server) describeHops(p payments.Payment) []Hop {
	const permanent = "as long as the payment is stored"
	event, config := p.ID.Sub("SUCCEEDED"), s.system.Config()
	queueGuard, queueRetention := guardOf(s.deps.Queue.Features())

	return []Hop{{
		Hop:       hops.Phone,
		ID:        "the idempotency key saved on the phone",
		Guard:     "one idempotency key per payment, reused until the outcome is final",
		Retention: "until the phone deletes the idempotency key",
	}, {
		Hop:       hops.API,
		ID:        string(p.ID),
		Guard:     "one record per (endpoint, caller, idempotency key); a retry must match the first request",
		Retention: formatDuration(config.ResponseTTL) + " after the response",
	}, {
		Hop:       hops.Ledger,
		ID:        string(p.ID),
		Guard:     "one payment row per (endpoint, caller, idempotency key)",
		Retention: permanent,
		State:     string(p.State),
	}, {
		Hop:       hops.PSP,
		ID:        p.Installation.ProviderKey(p.ID, retrytype.KeyCompact),
		Guard:     "the idempotency key sent to the processor, then a search for the charge by payment reference",
		Retention: formatDuration(config.PSPWindow),
		State:     p.ChargeID,
	}, {
		Hop:       hops.Recovery,
		ID:        p.Key(),
		Guard:     "compare-and-set on the payment's state and lease",
		Retention: permanent,
	}, {
		Hop:       hops.Webhook,
		ID:        "the processor's event ID",
		Guard:     "the inbox drops events already handled; invalid payment state changes are not applied",
		Retention: formatDuration(config.InboxRetention),
	}, {
		Hop:       hops.Relay,
		ID:        event,
		Guard:     "every resend of an outbox event carries the same event ID",
		Retention: "until the queue acknowledges the event",
	}, {
		Hop:       hops.Queue,
		ID:        p.Key("SUCCEEDED"),
		Guard:     queueGuard,
		Retention: queueRetention,
	}, {
		Hop:       hops.Worker,
		ID:        event,
		Guard:     "the inbox handles each event once per (consumer, source, event ID)",
		Retention: formatDuration(config.InboxRetention),
	}}
}

// pushHop returns the push provider's row of GET /payments/{id}/hops: the state of the buyer's
// notification about the payment's success, on each device.
func (s *Server) pushHop(ctx context.Context, p payments.Payment) (Hop, error) {
	hop := Hop{
		Hop:       hops.Push,
		ID:        p.Key(),
		Guard:     "one notification per (event, channel); a resend replaces the earlier copy on the device",
		Retention: formatDuration(s.system.Config().HistoryRetention),
	}

	notification, err := s.reader.Notification(ctx, p.Caller, p.ID.Sub("SUCCEEDED"))
	if err != nil {
		return Hop{}, err
	}
	if notification == nil {
		return hop, nil
	}

	hop.State = string(notification.State)
	for _, m := range notification.Sends {
		hop.Messages = append(hop.Messages, HopMessage{
			Device:    m.Device,
			Provider:  m.Provider,
			State:     m.State,
			MessageID: m.MessageID,
			Replaces:  m.Replaces,
		})
	}
	return hop, nil
}

// chargesOf counts a payment's successful charges, at the processor if Config.HopsQueryPSP is set
// and otherwise from the payment's state. It reports false if the count is unknown.
func (s *Server) chargesOf(ctx context.Context, p payments.Payment) (int64, bool) {
	if !s.config.HopsQueryPSP {
		if p.State == retrytype.StateSucceeded {
			return 1, true
		}
		return 0, p.State.Final()
	}

	ctx, cancel := s.deps.Clock.WithTimeout(ctx, time.Second)
	defer cancel()
	found, err := s.deps.PSP.Find(ctx, p.Key())
	if err != nil {
		return 0, false
	}

	n := int64(0)
	for _, c := range found {
		if c.State == psp.Succeeded {
			n++
		}
	}
	return n, true
}

// formatDuration formats a duration for display: "30 days", "24 h", "5 min".
func formatDuration(d time.Duration) string {
	switch {
	case d >= 48*time.Hour && d%(24*time.Hour) == 0:
		return fmt.Sprintf("%d days", d/(24*time.Hour))
	case d >= time.Hour && d%time.Hour == 0:
		return fmt.Sprintf("%d h", d/time.Hour)
	case d >= time.Minute && d%time.Minute == 0:
		return fmt.Sprintf("%d min", d/time.Minute)
	}
	return d.String()
}

// guardOf returns the Guard and Retention text of the queue's [Hop]: how the queue deduplicates and
// orders messages, and for how long it detects duplicates.
func guardOf(f queue.Features) (guard, retention string) {
	guard, retention = "none: the worker's inbox drops duplicates", "none"
	if f.DedupWindow > 0 {
		guard, retention = "deduplication ID", formatDuration(f.DedupWindow)
	}
	if f.Order == queue.FIFO {
		guard += "; each merchant's messages are delivered one at a time"
	}
	return guard, retention
}

// showHops serves GET /payments/{id}/hops, a table with one row for each component that the payment
// passes through.
func (s *Server) showHops(r *http.Request) (any, error) {
	p, who, err := s.authorizedPayment(r)
	if err != nil {
		return nil, err
	}

	table, err := s.hops(r.Context(), p)
	if err != nil {
		return nil, err
	}
	// The first row is the phone's. Only the buyer may see the idempotency key that it holds.
	if who.buyer == p.Caller && p.IdempotencyKey != "" {
		table[0].ID = string(p.IdempotencyKey)
	}
	if who.merchant != "" {
		for i := range table {
			table[i].Messages = nil // they name the buyer's devices
		}
	}
	if s.config.AmendHops != nil {
		table = s.config.AmendHops(p.ID, table)
	}
	return map[string]any{"payment_id": p.ID, "state": payments.PublicState(p.State), "hops": table}, nil
}
