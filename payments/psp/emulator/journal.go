package emulator

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/payments/internal/conv"
)

// Journal is an append-only log of the emulator's state changes. Records are opaque.
type Journal interface {
	// Append adds record to the journal and returns nil once it is durable. An error must mean that
	// the record was not and will not be stored, so an implementation that loses a commit
	// acknowledgement must check before returning. If the record was stored anyway, a retry of the
	// API request with the same idempotency key replaces it instead of creating a duplicate.
	Append(ctx context.Context, record []byte) error
	// Replay calls f for each record in append order and returns the first error from f.
	// f must not retain the slice.
	Replay(ctx context.Context, f func(record []byte) error) error
}

// MemoryJournal is an in-memory [Journal]. The zero value is an empty journal.
type MemoryJournal struct {
	mu      sync.Mutex
	records [][]byte
}

// Append keeps a copy of the record. It never fails.
func (j *MemoryJournal) Append(_ context.Context, record []byte) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.records = append(j.records, bytes.Clone(record))
	return nil
}

// Replay calls f with every record, oldest first.
func (j *MemoryJournal) Replay(_ context.Context, f func(record []byte) error) error {
	j.mu.Lock()
	records := slices.Clone(j.records)
	j.mu.Unlock()
	for _, r := range records {
		if err := f(bytes.Clone(r)); err != nil {
			return err
		}
	}
	return nil
}

// recordVersion is the only version of the journal's record format that is written or read.
const recordVersion = 1

// record is one state change. It stores results instead of requests, so replaying the journal
// with a newer version of the emulator cannot change past outcomes.
type record struct {
	Version int            `json:"v"`
	At      time.Time      `json:"at"`
	Write   *writeRecord   `json:"write,omitempty"`
	Webhook *webhookRecord `json:"webhook,omitempty"`
	Method  *methodRecord  `json:"method,omitempty"`
	Account *accountRecord `json:"account,omitempty"`
}

// writeRecord is an executed API write. The changed objects, stored response and webhooks share
// one record so that they persist atomically.
type writeRecord struct {
	Key string `json:"key,omitempty"`
	storedKey
	Intent *intent `json:"intent,omitempty"`
	Refund *refund `json:"refund,omitempty"`
	Events []event `json:"events,omitempty"`
}

// respond sets the write's response to the changed object.
func (w *writeRecord) respond(object any) { w.Status, w.Body = 200, conv.JSON(object) }

// reject sets the write's response to the error f. Retries with the same idempotency key receive
// that error too.
func (w *writeRecord) reject(f *failure) { w.Status, w.Body = f.status, f.body() }

// webhookRecord records a successful webhook delivery.
type webhookRecord struct {
	Event     string `json:"event"`
	Delivered int    `json:"delivered"`
}

// methodRecord is the journal record of a call to Core.SetMethod, which makes a payment method
// approve or decline charges.
type methodRecord struct {
	Method      string `json:"method"`
	DeclineCode string `json:"decline_code"`
}

// commit persists r and then applies it. On error the state is unchanged.
func (c *Core) commit(ctx context.Context, r record) error {
	r.Version = recordVersion
	if c.cfg.Journal != nil {
		if err := c.cfg.Journal.Append(ctx, conv.JSON(r)); err != nil {
			return fmt.Errorf("emulator: append to the journal: %w", err)
		}
	}
	c.apply(r)
	return nil
}

// rebuild decodes one journal record and applies it, when the emulator restores its state at startup.
func (c *Core) rebuild(b []byte) error {
	var r record
	if err := json.Unmarshal(b, &r); err != nil {
		return fmt.Errorf("emulator: corrupt journal record: %w", err)
	}
	if r.Version != recordVersion || (r.Write == nil && r.Webhook == nil && r.Method == nil && r.Account == nil) {
		return fmt.Errorf("emulator: a journal record (format version %d) has an unsupported version or record type; "+
			"this program reads version %d",
			r.Version, recordVersion)
	}
	c.apply(r)
	return nil
}

// apply updates the in-memory state from r. It is idempotent.
func (c *Core) apply(r record) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if w := r.Write; w != nil {
		c.applyWrite(w)
	}

	// A webhook was delivered. If a fault asks for a second delivery, that is due after e.Gap.
	if w := r.Webhook; w != nil {
		if e := c.events[w.Event]; e != nil && w.Delivered > e.delivered {
			e.delivered, e.attempts = w.Delivered, 0
			e.next = r.At.Add(e.Gap)
			if e.delivered >= e.Times {
				e.Payload = nil // free the memory; the journal keeps a copy
			}
		}
	}
	if m := r.Method; m != nil {
		c.methods[m.Method] = m.DeclineCode
	}
	if a := r.Account; a != nil {
		c.account = a.ID
	}
}

// applyWrite stores what one API write produced: the response under its idempotency key, the changed
// PaymentIntent and refund, and the webhooks. It adds new objects to the ordered lists and indexes.
// c.mu must be held.
func (c *Core) applyWrite(w *writeRecord) {
	if w.Key != "" {
		c.pruneResponses(w.FirstUse)
		c.expiryQueue = append(c.expiryQueue, keyUse{w.Key, w.FirstUse})
		c.keys[w.Key] = new(w.storedKey)
	}
	if i := w.Intent; i != nil {
		isNew, ref := c.intents[i.ID] == nil, i.Metadata[referenceKey]
		c.intentOrder = c.insertOrdered(c.intentOrder, isNew, i.Seq, i.ID)
		c.byReference[ref] = c.insertOrdered(c.byReference[ref], isNew && ref != "", i.Seq, i.ID)
		c.intents[i.ID] = i

		if d := i.Dispute; d != nil {
			c.disputeOrder = c.insertOrdered(c.disputeOrder, c.disputed[d.ID] == "", d.Seq, d.ID)
			c.disputed[d.ID] = i.ID
		}
	}
	if r := w.Refund; r != nil {
		isNew := c.refunds[r.ID] == nil
		c.refundOrder = c.insertOrdered(c.refundOrder, isNew, r.Seq, r.ID)
		c.refundsOf[r.Intent] = c.insertOrdered(c.refundsOf[r.Intent], isNew, r.Seq, r.ID)
		c.refunds[r.ID] = r
	}

	for _, e := range w.Events {
		isNew := c.events[e.ID] == nil
		e.next = e.Due
		c.eventOrder = c.insertOrdered(c.eventOrder, isNew, e.Seq, e.ID)
		c.undelivered = c.insertOrdered(c.undelivered, isNew, e.Seq, e.ID)
		c.events[e.ID] = &e
	}
}

// insertOrdered inserts id into order, which is sorted by sequence number, if isNew is set. In either
// case it advances c.seq to at least seq, so that the number is not assigned again. Records for
// different objects can reach the journal out of sequence, which must not affect list results.
func (c *Core) insertOrdered(order []numbered, isNew bool, seq int64, id string) []numbered {
	c.seq = max(c.seq, seq)
	if !isNew {
		return order
	}
	at, _ := slices.BinarySearchFunc(order, seq, func(n numbered, s int64) int { return int(n.seq - s) })
	return slices.Insert(order, at, numbered{seq, id})
}
