// Package hops counts the retries, duplicates and failures of each payment in the components that it
// passes through. A payment without any has no row, because its other rows show what happened. The
// counters are diagnostics; no guarantee depends on them.
package hops

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The names of the hops: the components that a payment passes through, as GET /payments/{id}/hops
// shows them.
const (
	Phone    = "phone"
	API      = "payment API"
	PSP      = "card processor"
	Ledger   = "ledger"
	Recovery = "recovery"
	Webhook  = "webhook"
	Relay    = "outbox relay"
	Queue    = "queue"
	Worker   = "worker"
	Push     = "push provider"
)

// maxBuffered limits the increments of per-payment diagnostic counters that are buffered between
// two database writes. Further increments are dropped.
const maxBuffered = 100_000

// batchSize is the most increments that one transaction writes.
const batchSize = 500

// increment is one increment of a diagnostic counter that GET /payments/{id}/hops shows.
type increment struct {
	paymentID    retrytype.ID
	hop, counter string
	at           time.Time
}

// Recorder buffers increments in memory, so that counting adds no write to the request path. A
// crash loses the unwritten ones.
type Recorder struct {
	DB    store.DB
	Clock clock.Clock

	mu     sync.Mutex
	events []increment
}

// Count increments one of a payment's counters. It does nothing if id or counter is empty.
func (r *Recorder) Count(id retrytype.ID, hop, counter string) {
	if id == "" || counter == "" {
		return
	}
	now := r.Clock.Now()

	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.events) < maxBuffered {
		r.events = append(r.events, increment{id, hop, counter, now})
	}
}

// Flush writes the buffered increments to the database. After an error, the unwritten ones are
// dropped. The returned count is always 0.
func (r *Recorder) Flush(ctx context.Context) (int, error) {
	r.mu.Lock()
	events := r.events
	r.events = nil
	r.mu.Unlock()

	writePart := func(part []increment) error { return write(ctx, r.DB, "payments.hops", r.Clock.Now(), part) }
	for batch := range slices.Chunk(events, batchSize) {
		if err := store.InParts(batch, writePart); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// Probe checks that db is writable, by incrementing a counter that belongs to no payment.
func Probe(ctx context.Context, db store.DB, now time.Time) error {
	return write(ctx, db, "payments.ready", now, []increment{{"readyz", Ledger, "probes", now}})
}

// Read returns the stored counters of a payment.
func Read(ctx context.Context, db store.DB, id retrytype.ID) (Counters, error) {
	row, err := Table.Find(ctx, db, store.S(id))
	if err != nil {
		return nil, err
	}
	return row.decode()
}

// paymentRow stores all diagnostic counters of a payment in one row, because they are always read
// together.
type paymentRow struct {
	paymentID retrytype.ID
	createdAt time.Time
	counters  []byte // a Counters value, encoded as JSON
}

// Counters holds a payment's diagnostic counters, by component (hop) and then by counter name.
// Each value is the count and the time of its last update in Unix microseconds.
type Counters map[string]map[string][2]int64

// Table holds one row of counters per payment.
var Table = store.NewTable("hop_counts", func(h *paymentRow, c *store.Columns) {
	store.Text(c, "payment_id", &h.paymentID)
	c.Key()
	c.Time("created_at", &h.createdAt)
	c.Changes()
	c.Bytes("counters", &h.counters)
},
	store.Index{Name: "created", By: []string{"created_at"}},
).Expires(store.Expiry{Index: "created", After: 90 * 24 * time.Hour})

// write adds increments to the stored per-payment counters in one transaction, which is
// labeled with name.
func write(ctx context.Context, db store.DB, name string, now time.Time, events []increment) error {
	byPayment := map[retrytype.ID][]increment{}
	for _, e := range events {
		byPayment[e.paymentID] = append(byPayment[e.paymentID], e)
	}

	update := func(tx *store.Tx) error {
		for _, id := range slices.Sorted(maps.Keys(byPayment)) {
			row := Table.GetFresh(tx, store.S(id))
			if row == nil {
				row = &paymentRow{paymentID: id, createdAt: now}
			}
			if err := row.add(byPayment[id]); err != nil {
				return err
			}
			Table.Put(tx, row)
		}
		return nil
	}
	return db.Update(ctx, store.Op{Name: name, Now: now, Wait: store.ShortWait, Decide: update})
}

// decode returns the row's counters. A nil row has none.
func (h *paymentRow) decode() (Counters, error) {
	counters := Counters{}
	if h == nil || h.counters == nil {
		return counters, nil
	}
	err := json.Unmarshal(h.counters, &counters)
	return counters, err
}

// add applies increments to the counters that the row holds as JSON.
func (h *paymentRow) add(events []increment) error {
	counters, err := h.decode()
	if err != nil {
		return err
	}

	for _, e := range events {
		if counters[e.hop] == nil {
			counters[e.hop] = map[string][2]int64{}
		}
		old := counters[e.hop][e.counter]
		count, updatedMicros := old[0], old[1]
		counters[e.hop][e.counter] = [2]int64{count + 1, max(updatedMicros, e.at.UnixMicro())}
	}

	h.counters, err = json.Marshal(counters)
	return err
}
