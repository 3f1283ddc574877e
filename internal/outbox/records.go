package outbox

import (
	"cmp"
	"context"
	"hash/fnv"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// slots is the number of partitions, and so of relays that can work concurrently.
const slots = 64

func slotOf(group string) int {
	h := fnv.New32a()
	_, _ = h.Write([]byte(group))
	return int(h.Sum32() % slots)
}

// eventRow is an unsent event. The primary key clusters each group in order, so that a scan can
// skip a blocked group in one step.
type eventRow struct {
	attempts int
	nextAt   time.Time
	reason   string
	Row
}

func eventColumns(r *Row, c *store.Columns) {
	c.Installation(&r.Installation)
	store.Text(c, "type", &r.Type)
	c.Bytes("body", &r.Body)
	c.Time("at", &r.At)
	store.Text(c, "trace", &r.Trace)
}

var events = store.NewTable("outbox_events", func(r *eventRow, c *store.Columns) {
	store.Int(c, "slot", &r.Slot)
	store.Text(c, "group_key", &r.Group)
	store.Int(c, "seq", &r.Seq)
	store.Text(c, "event_id", &r.ID)
	c.Key()
	eventColumns(&r.Row, c)
	c.Changes()
	store.Int(c, "attempts", &r.attempts)
	c.Time("next_attempt_at", &r.nextAt)
	store.Text(c, "reason", &r.reason)
})

// slotRow is the lease of a slot.
type slotRow struct {
	slot  int
	relay string
	until time.Time
}

var leases = store.NewTable("outbox_slots", func(r *slotRow, c *store.Columns) {
	store.Int(c, "slot", &r.slot)
	c.Key()
	c.Changes()
	store.Text(c, "lease_owner", &r.relay)
	c.Time("lease_expires_at", &r.until)
})

var deadLetters = store.NewTable("outbox_dead_letters", func(p *DeadLetter, c *store.Columns) {
	store.Text(c, "event_id", &p.ID)
	c.Key()
	c.Changes()
	store.Text(c, "group_key", &p.Group)
	store.Int(c, "seq", &p.Seq)
	eventColumns(&p.Row, c)
	store.Int(c, "attempts", &p.Attempts)
	store.Text(c, "reason", &p.Reason)
	c.Time("dead_lettered_at", &p.DeadLetteredAt)
}, store.Index{Name: "age", By: []string{"dead_lettered_at"}})

// Tables returns the tables of the outbox.
func Tables() []*store.Schema {
	return []*store.Schema{events.Schema, leases.Schema, deadLetters.Schema}
}

// Publish appends validated events to their groups in a row transaction. It does not check for
// duplicate IDs: the transaction commits once, and consumers deduplicate.
func Publish(tx *store.Tx, list ...core.Event) {
	for _, e := range list {
		events.Insert(tx, &eventRow{Row: Row{Event: e, Slot: slotOf(e.Group), Seq: tx.Stamp()}})
	}
}

// Records implements [Store] on a database.
type Records struct{ db store.DB }

var _ Store = Records{}

// In returns the outbox of a database or transaction.
func In(db store.DB) Records { return Records{db} }

// Publish validates events and stores them atomically.
func (r Records) Publish(ctx context.Context, list ...core.Event) error {
	var now time.Time
	for _, e := range list {
		if err := e.Check(); err != nil {
			return err
		}
		if e.At.IsZero() {
			return store.Invalid("outbox: Event.At is required")
		}
		if e.At.After(now) {
			now = e.At
		}
	}
	return r.db.Update(ctx, store.Op{Name: "outbox.publish", Deferred: true, Now: now, Decide: func(tx *store.Tx) error {
		Publish(tx, list...)
		return nil
	}})
}

func (r Row) key() []store.Value {
	return []store.Value{store.N(r.Slot), store.S(r.Group), store.N(r.Seq), store.S(r.ID)}
}

// Claim implements Store. It scans, leases the slots that it found, and scans again because their
// previous owner may have sent some events meanwhile. An idle outbox causes no writes.
func (r Records) Claim(ctx context.Context, c ClaimParams) ([]Row, error) {
	if c.Relay == "" {
		return nil, store.Invalid("outbox: ClaimParams.Relay is required")
	}
	candidates, err := r.sendable(ctx, c, nil)
	if err != nil || len(candidates) == 0 {
		return nil, err
	}
	mine, err := r.lease(ctx, c, slotsIn(candidates))
	if err != nil || len(mine) == 0 {
		return nil, err
	}
	rows, err := r.sendable(ctx, c, mine)

	// An event that committed during the scan may have been listed without its predecessor.
	rows = slices.DeleteFunc(rows, func(row Row) bool {
		return !slices.ContainsFunc(candidates, func(seen Row) bool { return seen.Group == row.Group && seen.Seq >= row.Seq })
	})
	if idle := slices.DeleteFunc(mine, func(slot int) bool { return slices.Contains(slotsIn(rows), slot) }); len(idle) > 0 && err == nil {
		var empty []Row
		for _, slot := range idle {
			empty = append(empty, Row{Slot: slot})
		}
		_, err = r.Finish(ctx, FinishParams{Relay: c.Relay, Now: c.Now, Batch: empty})
	}
	return rows, err
}

func slotsIn(rows []Row) []int {
	var out []int
	for _, row := range rows {
		if !slices.Contains(out, row.Slot) {
			out = append(out, row.Slot)
		}
	}
	return out
}

// lease acquires the slots that are free and returns them.
func (r Records) lease(ctx context.Context, c ClaimParams, slots []int) ([]int, error) {
	keys := make([]store.Key, len(slots))
	for i, slot := range slots {
		keys[i] = leases.At(store.N(slot))
	}
	return store.UpdateResult(ctx, store.Named(r.db, "outbox.claim"), c.Now, func(tx *store.Tx) (mine []int, _ error) {
		for _, slot := range slots {
			l := leases.Get(tx, store.N(slot))
			if l != nil && l.relay != "" && !l.until.Before(c.Now) {
				continue // even if it is ours, from a claim that was not acknowledged
			}
			leases.Put(tx, &slotRow{slot, c.Relay, c.Until})
			mine = append(mine, slot)
		}
		return mine, nil
	}, keys...)
}

// sendable lists rows from c.After on, wrapping around and skipping blocked groups. If slots is not
// nil, it lists only those.
func (r Records) sendable(ctx context.Context, c ClaimParams, slots []int) ([]Row, error) {
	start := []store.Value(nil)
	if c.After.Group != "" {
		start = []store.Value{store.N(c.After.Slot), store.S(c.After.Group)}
	}
	rows, err := r.scan(ctx, c, slots, start, c.Limit)
	if err != nil || start == nil || len(rows) >= c.Limit {
		return rows, err
	}
	before, err := r.scan(ctx, c, slots, nil, c.Limit-len(rows))
	for _, row := range before {
		if cmp.Or(cmp.Compare(row.Slot, c.After.Slot), cmp.Compare(row.Group, c.After.Group)) <= 0 {
			rows = append(rows, row)
		}
	}
	return rows, err
}

func (r Records) scan(ctx context.Context, c ClaimParams, slots []int, after []store.Value, limit int) (out []Row, err error) {
	const page = 64
	for held := (Row{}); len(out) < limit; {
		rows, err := events.Rows(ctx, r.db, store.List{After: after, Limit: page})
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			if row.Group != held.Group && (row.nextAt.After(c.Now) || slots != nil && !slices.Contains(slots, row.Slot)) {
				held = row.Row
			}
			if row.Group != held.Group && len(out) < limit {
				row.Attempts = row.attempts + 1
				out = append(out, row.Row)
			}
		}
		if len(rows) < page {
			break
		}
		last := rows[page-1]
		switch after = last.key(); { // skip the rest of a foreign slot or a blocked group
		case slots != nil && !slices.Contains(slots, last.Slot):
			after = after[:1]
		case last.Group == held.Group:
			after = after[:2]
		}
	}
	return out, nil
}

// Finish implements Store.
func (r Records) Finish(ctx context.Context, f FinishParams) ([]Row, error) {
	lost, err := r.finish(ctx, f)
	n := len(f.Batch)
	if n < 2 || core.CodeOf(err) != core.CodeTooLarge {
		return lost, err
	}
	head, rest := f.of(f.Batch[:n/2]), f.of(f.Batch[n/2:])
	head.keep = append(slotsIn(rest.Batch), f.keep...)
	if lost, err = r.Finish(ctx, head); err != nil {
		return nil, err
	}
	more, err := r.Finish(ctx, rest)
	return append(lost, more...), err
}

// of returns f restricted to the given rows.
func (f FinishParams) of(rows []Row) FinishParams {
	other := func(row Row) bool { return !slices.ContainsFunc(rows, row.same) }
	failed := func(d Failure) bool { return other(d.Row) }
	f.Batch, f.Sent = rows, slices.DeleteFunc(slices.Clone(f.Sent), other)
	f.Failed, f.DeadLetters = slices.DeleteFunc(slices.Clone(f.Failed), failed), slices.DeleteFunc(slices.Clone(f.DeadLetters), failed)
	return f
}

func (r Records) finish(ctx context.Context, f FinishParams) ([]Row, error) {
	var reads []store.Key
	slots := slotsIn(f.Batch)
	for _, slot := range slots {
		reads = append(reads, leases.At(store.N(slot)))
	}
	for _, d := range slices.Concat(f.Failed, f.DeadLetters) {
		reads = append(reads, events.At(d.key()...))
	}
	return store.UpdateResult(ctx, store.Named(r.db, "outbox.finish"), f.Now, func(tx *store.Tx) (lost []Row, _ error) {
		var mine []int
		for _, slot := range slots {
			if l := leases.Get(tx, store.N(slot)); l != nil && l.relay == f.Relay {
				mine = append(mine, slot)
				if !slices.Contains(f.keep, slot) {
					leases.Put(tx, &slotRow{slot: slot})
				}
			}
		}
		for _, row := range f.Batch {
			if !slices.Contains(mine, row.Slot) {
				lost = append(lost, row)
			}
		}
		f.write(tx, func(row Row) bool { return slices.Contains(mine, row.Slot) })
		return lost, nil
	}, reads...)
}

// write records the outcome of the rows that the relay still holds.
func (f FinishParams) write(tx *store.Tx, mine func(Row) bool) {
	for _, row := range f.Sent {
		if mine(row) {
			events.Drop(tx, row.key()...)
		}
	}
	for _, d := range f.Failed {
		if !mine(d.Row) {
			continue
		}
		row := eventRow{Row: d.Row, attempts: d.Attempts, nextAt: d.NextAt, reason: d.Reason}
		if d.Uncounted {
			row.attempts--
		}
		if events.Get(tx, d.key()...) != nil {
			events.Put(tx, &row)
		}
	}
	for _, d := range f.DeadLetters {
		if mine(d.Row) && events.Get(tx, d.key()...) != nil {
			events.Delete(tx, d.key()...)
			deadLetters.Put(tx, &DeadLetter{Row: d.Row, Reason: d.Reason, DeadLetteredAt: f.Now})
		}
	}
}

// Redrive implements Store.
func (r Records) Redrive(ctx context.Context, d Redrive) (bool, error) {
	return store.UpdateResult(ctx, store.Named(r.db, "outbox.redrive"), d.Now, func(tx *store.Tx) (bool, error) {
		p := deadLetters.Get(tx, store.S(d.EventID))
		if p == nil {
			return false, nil
		}
		deadLetters.Delete(tx, store.S(d.EventID))
		if d.Body != nil {
			p.Body = d.Body
		}
		p.Slot = slotOf(p.Group)
		events.Put(tx, &eventRow{Row: p.Row})
		return true, nil
	}, deadLetters.At(store.S(d.EventID)))
}

// Stats implements Store.
func (r Records) Stats(ctx context.Context) (Stats, error) {
	waiting, oldest, err := events.Count(ctx, r.db, "at")
	if err != nil {
		return Stats{}, err
	}
	dead, _, err := deadLetters.Count(ctx, r.db, "dead_lettered_at")
	s := Stats{Waiting: waiting, DeadLetters: dead}
	if oldest.Kind != store.Null {
		s.OldestAt = time.UnixMicro(oldest.Int).UTC()
	}
	return s, err
}

// ListDeadLetters implements Store.
func (r Records) ListDeadLetters(ctx context.Context, l ListDeadLetters) ([]DeadLetter, error) {
	if l.Limit <= 0 {
		return nil, store.Invalid("outbox: the limit must be positive")
	}
	q := store.List{Index: "age", Limit: l.Limit}
	if l.After.ID != "" {
		q.After = []store.Value{store.N(l.After.DeadLetteredAt.UnixMicro()), store.S(l.After.ID)}
	}
	rows, err := deadLetters.Rows(ctx, r.db, q)
	out := make([]DeadLetter, len(rows))
	for i, p := range rows {
		out[i] = *p
	}
	return out, err
}
