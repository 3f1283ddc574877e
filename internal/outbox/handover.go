package outbox

// This file gives kept events to a subscription that has begun to want their type.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// newcomer is a subscription that was added to a topic in the last three hours.
type newcomer struct {
	RegisteredAt time.Time
	CreatedAt    time.Time     `json:",omitzero"` // from then on, it has existed at the broker
	Replay       time.Duration `json:",omitzero"` // as in queue.Features

	// Started reports that it has taken its kept events, and may have handled others since.
	Started bool `json:",omitzero"`
}

// noteNewcomers records which of the subscriptions that are about to be registered are new.
func (q *Queue) noteNewcomers(tx *store.Tx, seen Subscriptions, names []string) error {
	added := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return len(seen[name]) > 0 })

	// Before a topic's first subscription, nothing has skipped an event.
	if !q.Keeps || len(seen) == 0 || len(added) == 0 {
		return nil
	}

	c, err := q.getCatalog(tx)
	if err != nil {
		return err
	}
	for _, name := range added {
		c.Newcomers[name] = &newcomer{RegisteredAt: q.Clock.Now()}
	}
	return q.putCatalog(tx, c)
}

// owes reports whether the named subscription, if it wants e, can get it only from the pack p.
func (c *catalog) owes(name string, p *pack, e keptEvent) bool {
	if p.SkippedBy == "" {
		return !slices.Contains(e.Recipients, name)
	}
	if p.SkippedBy == name {
		return true
	}

	// A broker has given its own copy to each subscription that existed then.
	n := c.Newcomers[name]
	if n == nil {
		return false
	}
	if n.CreatedAt.IsZero() {
		return true
	}

	sentAt := cmp.Or(e.SentAt, p.KeptAt)
	if n.Replay == 0 {
		return !sentAt.After(n.CreatedAt)
	}

	// The broker replays recent and unacknowledged messages. Half of its period is a margin for clocks.
	acknowledged := !p.KeptAt.After(n.CreatedAt)
	return acknowledged && n.CreatedAt.Sub(sentAt) > n.Replay/2
}

// inOrder reports whether the named subscription, which wants types, handles the events of p before any
// later event of their groups, and after any earlier one.
func (c *catalog) inOrder(name string, types Types, p *pack, now time.Time) bool {
	n := c.Newcomers[name]
	if n == nil || n.Started {
		return false
	}
	if n.Replay == 0 {
		return true
	}

	// The broker may replay an earlier event afterwards. That is harmless only if it is a duplicate.
	if len(c.Types) >= maxTypes {
		return false // a type may have been unknown for a while, with none of its events kept
	}
	for typeName, t := range c.Types { // order: any match gives the same result
		keptInFull := t.keeps(now) && !p.Wanted.hasEscaped(typeName)
		if types.hasEscaped(typeName) && !keptInFull {
			return false
		}
	}
	return true
}

func (t Types) hasEscaped(name string) bool {
	return len(t) == 0 || slices.ContainsFunc(t, func(own string) bool { return retrytype.EscapeID(own) == name })
}

// Handover gives a running subscription the events that it has missed, of those that were kept before the
// first call of [Handover.Next]. A process must complete one before it consumes the subscription.
//
// It queues the events, unless later events of their groups may have been handled. A late update could then
// revive a deleted row, so those become dead letters.
type Handover struct {
	Queue  *Queue
	Inbox  inbox.Records
	Types  Types
	Replay time.Duration // as in queue.Features

	// CanQueue reports that the database has the table in which Queue stores messages.
	CanQueue bool

	// Record returns the key of the inbox row that shows a message as handled.
	Record func(queue.Message) store.Key

	lastPack *int64
}

// Handed is what one call of [Handover.Next] has done.
type Handed struct {
	Queued      int
	DeadLetters []queue.Delivery
	More        bool // there may be more to hand over now
}

// brokerGrace is how long a started subscription waits before it takes what another has skipped. If the broker
// has given it the message after all, it has been handled by then.
const brokerGrace = time.Minute

// Next hands over one pack. If there is nothing to hand over, it costs one query.
func (h *Handover) Next(ctx context.Context) (Handed, error) {
	q := h.Queue
	if !q.Keeps {
		return Handed{}, nil
	}

	name, now := h.Inbox.Name(), q.Clock.Now()
	c, err := q.readCatalog(ctx)
	if err != nil {
		return Handed{}, err
	}

	if h.lastPack == nil { // or a busy relay could keep the subscription from ever starting
		h.lastPack = &c.Packs
	}

	number, n := h.nextPack(c, now), c.Newcomers[name]
	if number == 0 && (n == nil || n.Started) {
		return Handed{}, nil
	}

	update := func(with Handover) (Handed, error) {
		decide := func(tx *store.Tx) (Handed, error) { return with.decide(tx, now) }
		return store.UpdateResult(ctx, store.Named(q.DB, "queue.hand_over"), now, decide, q.keptKey(0), q.keptKey(number))
	}
	handed, err := update(*h)
	if retrytype.CodeOf(err) == retrytype.CodeTooLarge {
		asDeadLetters := *h // unlike a queued message, a dead letter can span several rows
		asDeadLetters.CanQueue = false
		handed, err = update(asDeadLetters)
	}
	if handed.Queued > 0 {
		q.Signal(name).Notify()
	}
	return handed, err
}

func (h *Handover) decide(tx *store.Tx, now time.Time) (Handed, error) {
	q := h.Queue
	c, err := q.getCatalog(tx)
	if err != nil {
		return Handed{}, err
	}

	name := h.Inbox.Name()
	n := c.Newcomers[name]
	if n != nil && n.CreatedAt.IsZero() {
		n.CreatedAt, n.Replay = now, h.Replay
	}

	number := h.nextPack(c, now)
	if number == 0 {
		if n != nil {
			n.Started = true
		}
		return Handed{}, q.putCatalog(tx, c)
	}

	p, err := q.getPack(tx, number)
	if err != nil {
		return Handed{}, err
	}
	skippedByOther := p.SkippedBy != "" && p.SkippedBy != name
	if skippedByOther && n != nil && n.Started && now.Sub(p.KeptAt) < brokerGrace {
		return Handed{}, nil
	}

	handed := h.give(tx, c, p, now)
	for typeName, t := range c.Types { // order: the types are independent
		if t.isNew(now) && h.Types.hasEscaped(typeName) {
			t.take(name, number)
		}
	}
	return handed, q.putCatalog(tx, c)
}

// nextPack returns the number of the first pack that may have an event for the subscription, or zero.
func (h *Handover) nextPack(c *catalog, now time.Time) int64 {
	next := *h.lastPack + 1
	for typeName, t := range c.Types { // order: the result is a minimum
		taken := max(t.Taken[h.Inbox.Name()], c.Deleted)
		if t.isNew(now) && h.Types.hasEscaped(typeName) && taken < t.LastPack {
			next = min(next, taken+1)
		}
	}

	if next > *h.lastPack {
		return 0
	}
	return next
}

// The reasons of the dead letters of a handover.
const (
	reasonLate = "the message was published before the subscription wanted its type, so later messages of its group " +
		"may have been handled; check that it will not overwrite their effect, and redrive it"
	reasonNoQueue = "the message was published before the subscription wanted its type, and could not be queued; redrive it"
)

// give queues or dead-letters the events of p that the subscription is owed.
func (h *Handover) give(tx *store.Tx, c *catalog, p *pack, now time.Time) Handed {
	name, handed := h.Inbox.Name(), Handed{More: true}
	inOrder := c.inOrder(name, h.Types, p, now)

	for i, e := range p.Events {
		d := e.delivery()
		wants := h.Types.Has(d.Type) && c.isNew(e, now)
		if !wants || c.typeOf(d.Type).Taken[name] >= p.number || !c.owes(name, p, e) {
			continue
		}

		late := !inOrder && hasGroup(d.Message)
		if h.CanQueue && !late {
			row := h.Queue.keptRow(tx, name, d, p)
			row.Seq = math.MinInt64/2 + p.number*packEvents + int64(i) // before every other message
			queued.Insert(tx, row)
			handed.Queued++
			continue
		}

		if p.SkippedBy != name && p.SkippedBy != "" && tx.Row(h.Record(d.Message)) != nil {
			continue // the broker has delivered it after all
		}
		reason := reasonNoQueue
		if late {
			reason = reasonLate
		}

		// Dead letters are listed and redriven by their time, so no two may share it.
		h.Inbox.Put(tx, h.Inbox.NewDeadLetter(d, reason, time.UnixMicro(tx.Stamp()).UTC()))
		handed.DeadLetters = append(handed.DeadLetters, d)
	}
	return handed
}

// hasGroup reports whether m was published with a group. An event without one has its ID as the group.
func hasGroup(m queue.Message) bool {
	_, id, ours := retrytype.CutInstallation(m.ID)
	if !ours {
		return m.Group != ""
	}
	return m.Group != id || core.HasHeader(m.Headers, core.GroupedHeader)
}

// originalHeader marks a queued row that holds a broker's message. Its value has the fields
// that the row's columns cannot hold unchanged. No producer can set it, because Publish rejects its prefix.
const originalHeader = "retryproof-original"

// keptRow returns the row that delivers a kept event of the pack p to the named subscription.
func (q *Queue) keptRow(tx *store.Tx, name string, d queue.Delivery, p *pack) *Row {
	if p.SkippedBy == "" {
		return q.queuedRow(tx, name, d)
	}

	original := newKeptEvent(d, nil)
	original.Body = nil
	encoded, _ := json.Marshal(original) // its fields can always be encoded

	headers := map[string]string{originalHeader: string(encoded)}
	core.CallersIn(d.Headers).AddTo(headers) // for the report of an erasure

	id := retrytype.EscapeID(cmp.Or(d.ID, d.Position, fmt.Sprint(p.number)))
	return newRow(tx, name, core.Event{
		ID:      id,
		Type:    retrytype.EscapeID(d.Type),
		Group:   core.StorableGroup(cmp.Or(d.Group, id)),
		Headers: headers,
		Body:    d.Body,
		At:      cmp.Or(d.SentAt, p.KeptAt),
	})
}

// restoreOriginal gives d, the delivery of row, the fields that its message had at the broker, if any.
func restoreOriginal(d *queue.Delivery, row *Row) {
	encoded, fromBroker := row.Headers[originalHeader]
	if !fromBroker {
		return
	}

	var original keptEvent
	if json.Unmarshal([]byte(encoded), &original) == nil {
		original.Body = row.Body
		d.Message, d.RecordID = original.delivery().Message, original.RecordID
	}
}

// HasGroup reports whether the named subscription has a queued message of a broker's ordering group.
func (q *Queue) HasGroup(ctx context.Context, name, group string) (bool, error) {
	first := store.List{Prefix: prefixOf(name, core.StorableGroup(group)), Limit: 1, MaxBlob: 1}
	rows, err := queued.Rows(ctx, q.DB, first)
	return len(rows) > 0, err
}
