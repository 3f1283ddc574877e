package payments

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/notify/delivery"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/queue"
)

// The hops of the table, in the order of the path.
const (
	hopPhone    = "phone"
	hopAPI      = "payment API"
	hopPSP      = "card processor"
	hopLedger   = "ledger"
	hopResolver = "resolver"
	hopWebhook  = "webhook"
	hopRelay    = "outbox relay"
	hopQueue    = "queue"
	hopWorker   = "worker"
	hopPush     = "push provider"
)

// maxSightings bounds what is kept in memory between two flushes; what comes on
// top is not counted.
const maxSightings = 100_000

// sightings gathers counts in memory, so that counting costs the hot path no
// write. A crash loses what was not flushed: the table explains, it guards
// nothing.
type sightings struct {
	mu      sync.Mutex
	entries []HopCount
}

// saw notes what a hop saw. The store adds up what is noted twice.
func (s *System) saw(id retryproof.ID, hop, what string) {
	if id == "" {
		return
	}
	now := s.deps.Clock.Now()
	t := &s.sightings
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.entries) < maxSightings {
		t.entries = append(t.entries, HopCount{PaymentID: id, Hop: hop, What: what, N: 1, At: now})
	}
}

// flushSightings writes the gathered counts. What cannot be written is dropped.
func (s *System) flushSightings(ctx context.Context) (int, error) {
	t := &s.sightings
	t.mu.Lock()
	entries := t.entries
	t.entries = nil
	t.mu.Unlock()
	const batch = 500
	for part := range slices.Chunk(entries, batch) {
		if err := s.deps.Store.Hops.AddHopCounts(ctx, part); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// paymentOf is the payment that an event id was derived from; empty for the events of
// refunds, which are no part of the payment's path.
func paymentOf(eventID string) retryproof.ID {
	id, what, _ := strings.Cut(eventID, ":")
	if what != "SUCCEEDED" || !strings.HasPrefix(id, "pay_") {
		return ""
	}
	return retryproof.ID(id)
}

// Hop is one line of the hop table of a payment.
type Hop struct {
	// Hop is the hop's name.
	Hop string `json:"hop"`
	// ID is what the hop knows the payment by.
	ID string `json:"id"`
	// Guard says what stops a repeat there, and Memory for how long.
	Guard  string `json:"guard"`
	Memory string `json:"memory"`
	// State is what the hop holds now; empty when it holds nothing.
	State string `json:"state,omitempty"`
	// Saw counts what passed: requests, duplicates dropped.
	Saw map[string]int64 `json:"saw"`
	// LastAt is when it saw something last.
	LastAt *time.Time `json:"last_at,omitempty"`
	// Messages are what the push providers said, one for each device.
	Messages []HopMessage `json:"messages,omitempty"`
}

// HopMessage is the notification on one device.
type HopMessage struct {
	Device   string         `json:"device"`
	Provider string         `json:"provider"`
	State    delivery.State `json:"state"`
	// MessageID is the provider's name of the message, and Replaces what it takes the place of
	// on the screen.
	MessageID string `json:"message_id,omitempty"`
	Replaces  string `json:"replaces,omitempty"`
}

// messages are what became of an event's notification on each device.
func (s *System) messages(ctx context.Context, id string) ([]HopMessage, error) {
	known, ok := s.deps.Push.(Devices)
	if !ok {
		return nil, nil
	}
	sends, err := known.Sends(ctx, id)
	var out []HopMessage
	for _, m := range sends {
		out = append(out, HopMessage{m.Device, m.Provider, m.State, m.MessageID, m.Replaces})
	}
	return out, err
}

// hops builds the table from the derived ids, the stored state and the sightings.
func (s *System) hops(ctx context.Context, p Payment) ([]Hop, error) {
	seen, err := s.deps.Store.Hops.HopCounts(ctx, p.ID)
	if err != nil {
		return nil, err
	}
	event := p.ID.Sub("SUCCEEDED")
	intent, err := s.deps.Store.Notify.Get(ctx, notify.Key{EventID: event, Channel: channelPush})
	if err != nil {
		return nil, err
	}
	notified := ""
	if intent != nil {
		notified = string(intent.State)
	}
	messages, err := s.messages(ctx, p.Key("SUCCEEDED"))
	if err != nil {
		return nil, err
	}
	queueGuard, queueMemory := guardOf(s.deps.Queue.Features())
	table := []Hop{
		{Hop: hopPhone, ID: "the key in the phone's journal", Guard: "one key per intent; only a definite no lets it go", Memory: "until it is forgotten there"},
		{Hop: hopAPI, ID: string(p.ID), Guard: "claim on (endpoint, caller, key), fingerprint compared", Memory: spell(s.config.ResponseTTL) + " after the answer"},
		{Hop: hopLedger, ID: string(p.ID), Guard: "payment row, unique on (endpoint, caller, key)", Memory: "as long as the payment", State: string(p.State)},
		{Hop: hopPSP, ID: p.Key("charge"), Guard: "the PSP's idempotency key; its reference afterwards", Memory: spell(s.config.PSPWindow), State: p.ChargeID},
		{Hop: hopResolver, ID: p.Key("charge"), Guard: "compare-and-set on state and lease", Memory: "as long as the payment"},
		{Hop: hopWebhook, ID: "the PSP's event id", Guard: "inbox on (consumer, source, event id), allowed moves", Memory: spell(s.config.InboxRetention)},
		{Hop: hopRelay, ID: event, Guard: "stored event id, deleted after the queue's answer", Memory: "until the queue has it"},
		{Hop: hopQueue, ID: p.Key("SUCCEEDED"), Guard: queueGuard, Memory: queueMemory},
		{Hop: hopWorker, ID: event, Guard: "inbox on (consumer, source, event id)", Memory: spell(s.config.InboxRetention)},
		{Hop: hopPush, ID: p.Key(), Guard: "intent (event, channel); replace id on the screen", Memory: "as long as the intent", State: notified, Messages: messages},
	}
	for i := range table {
		table[i].Saw = map[string]int64{}
		for _, sighting := range seen {
			if sighting.Hop == table[i].Hop {
				table[i].Saw[sighting.What] = sighting.N
				if last := table[i].LastAt; last == nil || sighting.At.After(*last) {
					table[i].LastAt = &sighting.At
				}
			}
		}
		if table[i].Hop == hopPSP {
			if n, known := s.chargesOf(ctx, p); known {
				table[i].Saw["charges"] = n
			}
		}
	}
	return table, nil
}

// chargesOf counts the payment's charges: at the PSP, where the truth is, when the
// configuration allows the question; else as the ledger knows them.
func (s *System) chargesOf(ctx context.Context, p Payment) (int64, bool) {
	if !s.config.HopsQueryPSP {
		if p.State == effect.Succeeded {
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

// spell writes a duration as people say it: "30 days", "24 h", "5 min".
func spell(d time.Duration) string {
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

// guardOf is what a queue does about repeats and order by itself, and for how long it
// remembers an id.
func guardOf(f queue.Features) (guard, memory string) {
	guard, memory = "none: the worker's inbox drops repeats", "none"
	if f.DedupWindow > 0 {
		guard, memory = "dedup id", spell(f.DedupWindow)
	}
	if f.Order == queue.OneAtATime {
		guard += ", one at a time per merchant"
	}
	return guard, memory
}

// What the parts report is counted, and noted for the table.

func (s *System) sawEffect(o effect.Observation) {
	s.deps.Metrics.Add("retryproof_payments_total", 1, "result", o.What)
	id := retryproof.ID(o.GuardID)
	switch o.What {
	case effect.ObservedFirst:
		s.saw(id, hopAPI, "first requests")
	case effect.ObservedReplay, effect.ObservedNotFinal, effect.ObservedBusy:
		s.saw(id, hopAPI, "retries served")
	case effect.ObservedMismatch:
		s.saw(id, hopAPI, "mismatches rejected")
	case effect.ObservedTakeover:
		s.saw(id, hopAPI, "takeovers")
	case effect.ObservedFenced:
		s.saw(id, hopLedger, "late writes fenced")
	case effect.ObservedUnknown:
		s.saw(id, hopPSP, "no definite answer")
	}
}

func (s *System) sawRefund(o effect.Observation) {
	s.deps.Metrics.Add("retryproof_refunds_total", 1, "result", o.What)
}

func (s *System) sawResolver(what string, g effect.Guard) {
	s.deps.Metrics.Add("retryproof_payment_recovery_total", 1, "result", what)
	s.saw(g.ID, hopResolver, what)
}

func (s *System) sawRefundResolver(what string, g effect.Guard) {
	s.deps.Metrics.Add("retryproof_refund_recovery_total", 1, "result", what)
	if r, ok := g.Row.(Refund); ok {
		s.saw(r.PaymentID, hopResolver, "refund "+what)
	}
}

func (s *System) sawRelay(what string, e retryproof.Event) {
	s.deps.Metrics.Add("retryproof_outbox_events_total", 1, "result", what)
	switch what {
	case outbox.ObservedSent:
		s.saw(paymentOf(e.ID), hopRelay, "sends")
	case outbox.ObservedFailed:
		s.saw(paymentOf(e.ID), hopRelay, "failed sends")
	case outbox.ObservedParked:
		s.setAside(hopRelay, e.ID)
	}
}

// sawDelivery tells the hop table what the consumer did with a delivery.
func (s *System) sawDelivery(what string, d queue.Delivery) {
	s.deps.Metrics.Add("retryproof_inbox_messages_total", 1, "result", what)
	if what == inbox.ObservedLate {
		return // this delivery was counted
	}
	s.delivered.Store(&delivered{s.deps.Clock.Now(), d.SentAt})
	id := paymentOf(d.ID)
	s.saw(id, hopQueue, "deliveries")
	switch what {
	case inbox.ObservedApplied:
		s.saw(id, hopWorker, "credits")
	case inbox.ObservedRepeat:
		s.saw(id, hopWorker, "duplicates dropped")
	case inbox.ObservedParked:
		s.setAside(hopWorker, d.ID)
	}
}

func (s *System) sawIntent(what string, i notify.Record) {
	s.deps.Metrics.Add("retryproof_notifications_total", 1, "result", what)
	id := paymentOf(i.EventID)
	switch what {
	case "sent":
		s.saw(id, hopPush, "sends")
	case "skipped":
		s.saw(id, hopPush, "duplicates dropped")
	case "failed":
		s.saw(id, hopPush, "failed sends")
	case "rejected":
		s.saw(id, hopPush, "rejected")
		s.deps.Log.Warn("a notification is not sent any more; the reason is with its intent", "event", i.EventID)
	}
}

func (s *System) showHops(r *http.Request) (any, error) {
	p, _, err := s.own(r)
	if err != nil {
		return nil, err
	}
	table, err := s.hops(r.Context(), p)
	return map[string]any{"payment_id": p.ID, "state": publicState(p.State), "hops": table}, err
}
