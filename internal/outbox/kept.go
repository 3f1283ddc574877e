package outbox

// A program may publish a new type of event before the program that subscribes to it is deployed. So while a
// type is new, the events that a subscription does not want are kept, and a subscription that begins to want
// the type takes them (handover.go). After that, the type is known as unwanted. A later subscriber gets no
// history, which other code may have acted on already.
//
// Without a broker, the relay keeps one copy for all subscriptions. With one, each subscription keeps the
// messages that it skips, before it acknowledges them.

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const (
	newFor       = 3 * time.Hour // longer than a deployment
	maxKeptBytes = 64 << 20      // for each type
	maxTypes     = 500           // further types never count as new
)

// catalog is the stored record of a topic's types and kept events.
type catalog struct {
	Types     map[string]*typeRecord // by escaped type
	Newcomers map[string]*newcomer   `json:",omitempty"` // by subscription

	// The packs with the numbers from Deleted+1 to Packs exist.
	Deleted, Packs int64
}

type typeRecord struct {
	FirstAt time.Time // when the type's first event was seen

	Bytes    int   `json:",omitzero"` // of its kept events
	LastPack int64 `json:",omitzero"` // the latest that has one of them

	// Taken has, by subscription, the pack up to which it is owed no event of the type.
	Taken map[string]int64 `json:",omitempty"`
}

func (t *typeRecord) isNew(now time.Time) bool { return now.Sub(t.FirstAt) < newFor }
func (t *typeRecord) full() bool               { return t.Bytes >= maxKeptBytes }
func (t *typeRecord) keeps(now time.Time) bool { return t.isNew(now) && !t.full() }

func (t *typeRecord) take(subscription string, pack int64) {
	if t.Taken == nil {
		t.Taken = map[string]int64{}
	}
	t.Taken[subscription] = max(t.Taken[subscription], pack)
}

// typeOf returns the record of a message's type, or nil.
func (c *catalog) typeOf(messageType string) *typeRecord {
	return c.Types[retrytype.EscapeID(messageType)]
}

// knownTypes is what a process has seen of the catalog. A type never becomes new again, so the events of
// an established type cost no query.
type knownTypes struct {
	mu    sync.Mutex
	types map[string]typeRecord
}

// need reports whether the catalog must be read for a message. unwanted is whether it may have to be kept.
func (k *knownTypes) need(messageType string, unwanted bool, now time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	t, known := k.types[retrytype.EscapeID(messageType)]
	if !known {
		return len(k.types) < maxTypes
	}
	return unwanted && t.keeps(now)
}

func (k *knownTypes) learn(c *catalog) {
	types := make(map[string]typeRecord, len(c.Types))
	for name, t := range c.Types { // order: the result is a map
		types[name] = typeRecord{FirstAt: t.FirstAt, Bytes: t.Bytes}
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	k.types = types
}

// lists reports whether a running subscription names the type in its Types.
func (s Subscriptions) lists(messageType string) bool {
	for _, definitions := range s { // order: any match gives the same result
		for _, d := range definitions {
			if !d.retired() && slices.Contains(d.Types, messageType) {
				return true
			}
		}
	}
	return false
}

// keeping collects the events that one transaction keeps. Without a catalog, it keeps nothing.
type keeping struct {
	catalog *catalog
	now     time.Time

	skippedBy string // as in pack
	wanted    Types

	events  []keptEvent
	changed bool     // the catalog has a new type
	filled  []string // the types that have reached maxKeptBytes
}

// see records the type of d, if this is its first event.
func (k *keeping) see(d queue.Delivery) {
	if k.catalog.typeOf(d.Type) != nil || len(k.catalog.Types) >= maxTypes {
		return
	}

	// A type that a subscription meets in a broker's history is as old as that history.
	first := k.now
	if !d.SentAt.IsZero() && d.SentAt.Before(first) {
		first = d.SentAt
	}
	k.catalog.Types[retrytype.EscapeID(d.Type)] = &typeRecord{FirstAt: first}
	k.changed = true
}

// keep keeps d if its type is new. recipients are the subscriptions that get it now.
func (k *keeping) keep(d queue.Delivery, recipients []string) {
	if k.catalog == nil {
		return
	}
	t := k.catalog.typeOf(d.Type)
	if t == nil || !t.keeps(k.now) {
		return
	}

	e := newKeptEvent(d, recipients)
	k.events = append(k.events, e)
	if t.Bytes += e.size(); t.full() {
		k.filled = append(k.filled, retrytype.EscapeID(d.Type))
	}
}

// updateAndKeep is like [Queue.updateTopic] for a change that may keep some of the deliveries.
func (q *Queue) updateAndKeep(
	ctx context.Context, op store.Op, deliveries []queue.Delivery, change func(*store.Tx, Subscriptions, *keeping) error,
) error {
	withoutKeeping := func(tx *store.Tx, seen Subscriptions) error { return change(tx, seen, &keeping{}) }

	now := q.Clock.Now()
	isNew := func(d queue.Delivery) bool { return q.types.need(d.Type, true, now) }
	if !q.Keeps || !slices.ContainsFunc(deliveries, isNew) {
		return q.updateTopic(ctx, op, withoutKeeping)
	}

	withCatalog := op
	withCatalog.Reads = append(slices.Clip(op.Reads), q.keptKey(0))

	var latest atomic.Pointer[keeping] // of the last run of the update
	err := q.updateTopic(ctx, withCatalog, func(tx *store.Tx, seen Subscriptions) error {
		c, err := q.getCatalog(tx)
		if err != nil {
			return err
		}

		k := &keeping{catalog: c, now: now}
		for _, d := range deliveries {
			k.see(d)
		}
		if err := change(tx, seen, k); err != nil {
			return err
		}
		latest.Store(k)
		return q.putKept(tx, k, seen.Names())
	})

	// The event must not block its group because the database cannot hold a copy of it.
	if retrytype.CodeOf(err) == retrytype.CodeTooLarge && len(deliveries) == 1 {
		q.Logger.Warn("an event of a new type is too large to keep for a later subscriber", "id", deliveries[0].ID)
		return q.updateTopic(ctx, op, withoutKeeping)
	}
	if err != nil {
		return err
	}

	k := latest.Load()
	q.types.learn(k.catalog)
	for _, name := range k.filled {
		q.Logger.Warn("64 MiB of a new type's events are kept; a later subscriber will miss further ones", "type", name)
	}
	return nil
}

// putKept stores what k has collected. names are the topic's subscriptions.
func (q *Queue) putKept(tx *store.Tx, k *keeping, names []string) error {
	c := k.catalog
	for _, events := range inPacks(k.events) {
		c.Packs++
		p := &pack{KeptAt: k.now, SkippedBy: k.skippedBy, Wanted: k.wanted, Events: events, number: c.Packs}
		if err := q.putJSON(tx, p.number, p); err != nil {
			return err
		}
		c.add(p, names)
	}

	if !k.changed && len(k.events) == 0 {
		return nil
	}
	return q.putJSON(tx, 0, c)
}

// add notes the types of a new pack. A subscription that was owed no event of a type, and is owed none of
// this pack, need not read the pack later.
func (c *catalog) add(p *pack, names []string) {
	byType := map[*typeRecord][]keptEvent{}
	for _, e := range p.Events {
		t := c.typeOf(string(e.Type))
		byType[t] = append(byType[t], e)
	}

	for t, events := range byType { // order: the types are independent
		for _, name := range names {
			owed := slices.ContainsFunc(events, func(e keptEvent) bool { return c.owes(name, p, e) })
			if !owed && t.Taken[name] >= t.LastPack {
				t.take(name, p.number)
			}
		}
		t.LastPack = p.number
	}
}

var errNowWanted = errors.New("a release that wants the message's type has just started")

// Skip is called with the messages that a subscription has received from a broker, and with those of them
// that it is about to acknowledge without handling. It keeps those whose type is new. own holds the types of
// this release of the subscription.
func (q *Queue) Skip(ctx context.Context, name string, own Types, all, skipped []queue.Delivery) error {
	if !q.Keeps {
		return nil
	}

	now, op := q.Clock.Now(), store.Op{Name: "queue.keep"}
	skipped = slices.DeleteFunc(slices.Clone(skipped), func(d queue.Delivery) bool {
		return !q.types.need(d.Type, true, now)
	})
	err := store.InParts(skipped, func(part []queue.Delivery) error {
		if len(part) == 0 {
			return nil
		}
		return q.updateAndKeep(ctx, op, part, func(_ *store.Tx, seen Subscriptions, k *keeping) error {
			k.skippedBy, k.wanted = name, own
			for _, d := range part {
				if seen.Added(name, own, d.Type, now) {
					return errNowWanted
				}
				k.keep(d, nil)
			}
			return nil
		})
	})
	if err != nil {
		return err
	}

	// Record the other types too, or one would count as new when a subscription first skips it. That is
	// harmless, so a failure must not delay the messages.
	unseen := slices.DeleteFunc(slices.Clone(all), func(d queue.Delivery) bool {
		return !own.Has(d.Type) || !q.types.need(d.Type, false, now)
	})
	if len(unseen) > 0 {
		_ = q.updateAndKeep(ctx, op, unseen, func(*store.Tx, Subscriptions, *keeping) error { return nil })
	}
	return nil
}
