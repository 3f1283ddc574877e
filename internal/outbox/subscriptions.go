package outbox

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Subscriptions maps each subscription of a service to its definitions, in the order in which they
// first ran. There are several during a deployment that changes the types.
type Subscriptions map[string][]Definition

// Definition is a subscription as one release defines it.
type Definition struct {
	Types   Types
	TopicID string    // as in queue.Features
	SeenAt  time.Time // when a running process last registered it
}

// Types selects messages by type. If it is empty, it selects all.
type Types []string

// Has reports whether t selects messages of the given type.
func (t Types) Has(name string) bool { return len(t) == 0 || slices.Contains(t, name) }

// liveFor is how long a definition counts as running. Processes register theirs every minute.
const liveFor = 10 * time.Minute

// Names returns the names in order.
func (s Subscriptions) Names() []string { return slices.Sorted(maps.Keys(s)) }

// Live reports whether a process has registered the subscription in the last 10 minutes.
func (s Subscriptions) Live(name string, now time.Time) bool {
	return slices.ContainsFunc(s[name], func(d Definition) bool { return now.Sub(d.SeenAt) < liveFor })
}

// Register adds or refreshes own, one release's definition of the named subscription. It removes
// the subscription's definitions that no process has registered for liveFor.
func (s Subscriptions) Register(name string, own Definition) {
	if i := s.index(name, own.Types); i >= 0 {
		s[name][i] = own
	} else {
		s[name] = append(s[name], own)
	}
	s[name] = slices.DeleteFunc(s[name], func(d Definition) bool { return own.SeenAt.Sub(d.SeenAt) >= liveFor })
}

func (s Subscriptions) index(name string, types Types) int {
	return slices.IndexFunc(s[name], func(d Definition) bool { return slices.Equal(d.Types, types) })
}

// Added reports whether a newer release of the named subscription wants messages of the type other.
// own holds the types that this release subscribes to, which identify its definition.
func (s Subscriptions) Added(name string, own Types, other string) bool {
	// Definitions are in the order in which they first ran. If own is not among them, all count as
	// newer.
	return wanted(s[name][s.index(name, own)+1:], other)
}

func wanted(by []Definition, name string) bool {
	return slices.ContainsFunc(by, func(d Definition) bool { return d.Types.Has(name) })
}

// topic is the row that lists a service's subscriptions. Services with a broker have one too, so
// that a subscription which no process defines is noticed.
type topic struct {
	service string
	seen    string // Subscriptions as JSON
}

var topics = store.NewTable("inbox_subscriptions", func(t *topic, c *store.Columns) {
	store.Text(c, "service", &t.service)
	c.Key()
	c.Changes()
	store.Text(c, "subscriptions", &t.seen)
})

func (t *topic) decode() (seen Subscriptions, err error) {
	if t == nil {
		return Subscriptions{}, nil
	}
	err = json.Unmarshal([]byte(t.seen), &seen)
	return seen, err
}

// updateTopic runs change on the service's subscriptions in the update op, and writes their row
// back. [Queue.move] also calls it, without changing them: rewriting the row gives new messages
// higher sequence numbers than those of earlier sends from any host.
//
// A shard's transaction cannot include that row, so there change may only read the subscriptions.
// The shard numbers its messages itself.
func (q *Queue) updateTopic(ctx context.Context, op string, change func(*store.Tx, Subscriptions) error) error {
	if q.onShard {
		seen, err := q.Subscriptions(ctx)
		if err != nil {
			return err
		}
		return q.DB.Update(ctx, store.Op{Name: op, Decide: func(tx *store.Tx) error { return change(tx, seen) }})
	}

	key := store.S(q.Service)
	update := store.Op{Name: op, Now: q.Clock.Now(), Reads: []store.Key{topics.At(key)}}
	update.Decide = func(tx *store.Tx) error {
		seen, err := topics.Get(tx, key).decode()
		if err != nil {
			return err
		}
		if err := change(tx, seen); err != nil {
			return err
		}

		text, err := json.Marshal(seen)
		topics.Put(tx, &topic{service: q.Service, seen: string(text)})
		return err
	}
	return q.DB.Update(ctx, update)
}

// Update changes the stored subscriptions in one write. change may run repeatedly.
func (q *Queue) Update(ctx context.Context, change func(Subscriptions) error) error {
	return q.updateTopic(ctx, "queue.subscribe", func(_ *store.Tx, seen Subscriptions) error {
		return change(seen)
	})
}

// Subscriptions returns the stored subscriptions, including those that have no running consumer.
func (q *Queue) Subscriptions(ctx context.Context) (Subscriptions, error) {
	t, err := topics.Find(ctx, q.DB, store.S(q.Service))
	if err != nil {
		return nil, err
	}
	return t.decode()
}

var errLive = &retrytype.Error{
	Outcome: retrytype.NotDone,
	Code:    retrytype.CodeInProgress,
	Message: "cannot delete a subscription that a process has consumed in the last 10 minutes",
	Hint:    "remove its Subscribe call, finish the deployment, and try again later",
}

// Unsubscribe deletes a subscription and its messages, unless it is live. After an error, call it
// again.
func (q *Queue) Unsubscribe(ctx context.Context, name string) error {
	// A page and the row of subscriptions must fit in one transaction together.
	list := store.List{Prefix: []store.Value{store.S(name)}, Limit: maxDeliveries - 1, MaxBlob: 1}

	// The first pass deletes only the name. Every pass checks that no consumer has returned.
	var rows []*Row
	for {
		now := q.Clock.Now()
		err := q.updateTopic(ctx, "queue.unsubscribe", func(tx *store.Tx, seen Subscriptions) error {
			if seen.Live(name, now) {
				return errLive
			}
			delete(seen, name)
			for _, row := range rows {
				queued.Drop(tx, row.key()...)
			}
			return nil
		})
		if err != nil {
			return err
		}
		for shard, db := range core.Shards(q.DB) { // order: shards are independent
			if err := q.On(shard, db).Unsubscribe(ctx, name); err != nil {
				return err
			}
		}
		rows, err = queued.Rows(ctx, q.DB, list)
		if len(rows) == 0 {
			return err
		}
	}
}
