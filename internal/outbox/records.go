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

// slots is how many relays can work at once. A group is always in the same slot.
const slots = 64

func slotOf(group string) int {
	h := fnv.New32a()
	_, _ = h.Write([]byte(group))
	return int(h.Sum32() % slots)
}

// eventRow is an event that waits. The key keeps groups together, each in its order, so that a
// group which cannot be sent is passed over in one step.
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

var parked = store.NewTable("outbox_dead_letters", func(p *Parked, c *store.Columns) {
	store.Text(c, "event_id", &p.ID)
	c.Key()
	c.Changes()
	store.Text(c, "group_key", &p.Group)
	store.Int(c, "seq", &p.Seq)
	eventColumns(&p.Row, c)
	store.Int(c, "attempts", &p.Attempts)
	store.Text(c, "reason", &p.Reason)
	c.Time("parked_at", &p.DeadLetteredAt)
}, store.Index{Name: "parked", By: []string{"parked_at"}})

// Tables are those of the outbox.
func Tables() []*store.Schema {
	return []*store.Schema{events.Schema, leases.Schema, parked.Schema}
}

// Publish stores events in a decision, behind all that the decision has seen of their groups.
// Check them first. Nobody looks for an id that is there: a decision lands once, and consumers
// know an event by its id.
func Publish(tx *store.Tx, list ...core.Event) {
	for _, e := range list {
		events.Insert(tx, &eventRow{Row: Row{Event: e, Slot: slotOf(e.Group), Seq: tx.Stamp()}})
	}
}

// Records are the Store of an outbox in a database.
type Records struct{ db store.DB }

var _ Store = Records{}

// In gives the outbox of a database, or of a transaction of yours.
func In(db store.DB) Records { return Records{db} }

// Publish stores events in a transaction of its own, or in the one that the records are of. Each
// needs its time.
func (r Records) Publish(ctx context.Context, list ...core.Event) error {
	var now time.Time
	for _, e := range list {
		if err := e.Check(); err != nil {
			return err
		}
		if e.At.IsZero() {
			return store.Invalid("an event lacks its time")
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

// Claim implements Store. It looks, leases the slots of what it has seen, and looks again: the
// relay before may have sent some of it. While nothing can be sent it writes nothing.
func (r Records) Claim(ctx context.Context, c ClaimParams) ([]Row, error) {
	if c.Relay == "" {
		return nil, store.Invalid("the relay has no token")
	}
	can, err := r.sendable(ctx, c, nil)
	if err != nil || len(can) == 0 {
		return nil, err
	}
	mine, err := r.lease(ctx, c, slotsIn(can))
	if err != nil || len(mine) == 0 {
		return nil, err
	}
	rows, err := r.sendable(ctx, c, mine)
	// What was committed while that list was made may be in it without an event before it.
	rows = slices.DeleteFunc(rows, func(row Row) bool {
		return !slices.ContainsFunc(can, func(seen Row) bool { return seen.Group == row.Group && seen.Seq >= row.Seq })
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

// lease takes those of the slots that are free.
func (r Records) lease(ctx context.Context, c ClaimParams, slots []int) ([]int, error) {
	keys := make([]store.Key, len(slots))
	for i, slot := range slots {
		keys[i] = leases.At(store.N(slot))
	}
	return store.UpdateResult(ctx, store.Named(r.db, "outbox.claim"), c.Now, func(tx *store.Tx) (mine []int, _ error) {
		for _, slot := range slots {
			l := leases.Get(tx, store.N(slot))
			if l != nil && l.relay != "" && !l.until.Before(c.Now) {
				continue // its own too: the answer to that claim may have been lost
			}
			leases.Put(tx, &slotRow{slot, c.Relay, c.Until})
			mine = append(mine, slot)
		}
		return mine, nil
	}, keys...)
}

// sendable lists rows behind c.After and then those before, without the groups whose head waits;
// with slots only theirs.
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
		switch after = last.key(); { // pass over the rest of what cannot be sent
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

// of is what became of some rows of the batch.
func (f FinishParams) of(rows []Row) FinishParams {
	other := func(row Row) bool { return !slices.ContainsFunc(rows, row.same) }
	failed := func(d Failure) bool { return other(d.Row) }
	f.Batch, f.Sent = rows, slices.DeleteFunc(slices.Clone(f.Sent), other)
	f.Failed, f.Parked = slices.DeleteFunc(slices.Clone(f.Failed), failed), slices.DeleteFunc(slices.Clone(f.Parked), failed)
	return f
}

func (r Records) finish(ctx context.Context, f FinishParams) ([]Row, error) {
	var reads []store.Key
	slots := slotsIn(f.Batch)
	for _, slot := range slots {
		reads = append(reads, leases.At(store.N(slot)))
	}
	for _, d := range slices.Concat(f.Failed, f.Parked) {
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

// write does what was found out about the rows that are still the relay's.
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
	for _, d := range f.Parked {
		if mine(d.Row) && events.Get(tx, d.key()...) != nil {
			events.Delete(tx, d.key()...)
			parked.Put(tx, &Parked{Row: d.Row, Reason: d.Reason, DeadLetteredAt: f.Now})
		}
	}
}

// Redrive implements Store.
func (r Records) Redrive(ctx context.Context, d Redrive) (bool, error) {
	return store.UpdateResult(ctx, store.Named(r.db, "outbox.redrive"), d.Now, func(tx *store.Tx) (bool, error) {
		p := parked.Get(tx, store.S(d.EventID))
		if p == nil {
			return false, nil
		}
		parked.Delete(tx, store.S(d.EventID))
		if d.Body != nil {
			p.Body = d.Body
		}
		p.Slot = slotOf(p.Group)
		events.Put(tx, &eventRow{Row: p.Row})
		return true, nil
	}, parked.At(store.S(d.EventID)))
}

// Stats implements Store.
func (r Records) Stats(ctx context.Context) (Stats, error) {
	waiting, oldest, err := events.Count(ctx, r.db, "at")
	if err != nil {
		return Stats{}, err
	}
	aside, _, err := parked.Count(ctx, r.db, "parked_at")
	s := Stats{Waiting: waiting, Parked: aside}
	if oldest.Kind != store.Null {
		s.OldestAt = time.UnixMicro(oldest.Int).UTC()
	}
	return s, err
}

// ListDeadLetters implements Store.
func (r Records) ListDeadLetters(ctx context.Context, l ListDeadLetters) ([]Parked, error) {
	if l.Limit <= 0 {
		return nil, store.Invalid("a list needs a limit")
	}
	q := store.List{Index: "parked", Limit: l.Limit}
	if l.After.ID != "" {
		q.After = []store.Value{store.N(l.After.DeadLetteredAt.UnixMicro()), store.S(l.After.ID)}
	}
	rows, err := parked.Rows(ctx, r.db, q)
	out := make([]Parked, len(rows))
	for i, p := range rows {
		out[i] = *p
	}
	return out, err
}
