package payments

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// maxHopEvents limits the increments of per-payment diagnostic counters that are buffered between
// two database writes. Further increments are dropped.
const maxHopEvents = 100_000

// hopEvent is one increment of a diagnostic counter that GET /payments/{id}/hops shows.
type hopEvent struct {
	paymentID    retryproof.ID
	hop, counter string
	at           time.Time
}

// hopBuffer holds increments of the per-payment diagnostic counters in memory, so that counting
// adds no write to the request path. A crash loses the unwritten ones; no guarantee depends on
// them.
type hopBuffer struct {
	mu     sync.Mutex
	events []hopEvent
}

// countHop increments a payment's diagnostic counter for one hop, such as the API or the queue. It
// does nothing if id or counter is empty.
func (s *System) countHop(id retryproof.ID, hop, counter string) {
	if id == "" || counter == "" {
		return
	}
	now := s.deps.Clock.Now()

	buffer := &s.hopBuffer
	buffer.mu.Lock()
	defer buffer.mu.Unlock()
	if len(buffer.events) < maxHopEvents {
		buffer.events = append(buffer.events, hopEvent{id, hop, counter, now})
	}
}

// flushHops writes the buffered increments of the per-payment diagnostic counters to the database.
// After an error, the unwritten ones are dropped.
func (s *System) flushHops(ctx context.Context) (int, error) {
	buffer := &s.hopBuffer
	buffer.mu.Lock()
	events := buffer.events
	buffer.events = nil
	buffer.mu.Unlock()

	write := func(part []hopEvent) error { return s.writeHopEvents(ctx, "payments.hops", part) }
	for batch := range slices.Chunk(events, pageOfRecords) {
		if err := store.InParts(batch, write); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// hopRow stores all diagnostic counters of a payment in one row, because they are always read
// together.
type hopRow struct {
	paymentID retryproof.ID
	createdAt time.Time
	counters  []byte // a hopCounters value, encoded as JSON
}

// hopCounters holds a payment's diagnostic counters, by component (hop) and then by counter name.
// Each value is the count and the time of its last update in Unix microseconds.
type hopCounters map[string]map[string][2]int64

var hopCounts = store.NewTable("hop_counts", func(h *hopRow, c *store.Columns) {
	store.Text(c, "payment_id", &h.paymentID)
	c.Key()
	c.Time("created_at", &h.createdAt)
	c.Changes()
	c.Bytes("counters", &h.counters)
},
	store.Index{Name: "created", By: []string{"created_at"}},
).Expires(store.Expiry{Index: "created", After: 90 * 24 * time.Hour})

// writeHopEvents adds increments to the stored per-payment counters in one transaction, which is
// labeled with name.
func (s *System) writeHopEvents(ctx context.Context, name string, events []hopEvent) error {
	now := s.deps.Clock.Now()
	byPayment := map[retryproof.ID][]hopEvent{}
	for _, e := range events {
		byPayment[e.paymentID] = append(byPayment[e.paymentID], e)
	}

	update := func(tx *store.Tx) error {
		for _, id := range slices.Sorted(maps.Keys(byPayment)) {
			row := hopCounts.GetFresh(tx, store.S(id))
			if row == nil {
				row = &hopRow{paymentID: id, createdAt: now}
			}
			if err := row.add(byPayment[id]); err != nil {
				return err
			}
			hopCounts.Put(tx, row)
		}
		return nil
	}
	return s.deps.DB.Update(ctx, store.Op{Name: name, Now: now, Wait: store.ShortWait, Decide: update})
}

// decode returns the row's counters. A nil row has none.
func (h *hopRow) decode() (hopCounters, error) {
	counters := hopCounters{}
	if h == nil || h.counters == nil {
		return counters, nil
	}
	err := json.Unmarshal(h.counters, &counters)
	return counters, err
}

func (h *hopRow) add(events []hopEvent) error {
	counters, err := h.decode()
	if err != nil {
		return err
	}

	for _, e := range events {
		if counters[e.hop] == nil {
			counters[e.hop] = map[string][2]int64{}
		}
		old := counters[e.hop][e.counter]
		counters[e.hop][e.counter] = [2]int64{old[0] + 1, max(old[1], e.at.UnixMicro())}
	}

	h.counters, err = json.Marshal(counters)
	return err
}
