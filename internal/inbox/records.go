package inbox

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// message is one that was applied, and when it last came.
type message struct {
	core.InboxKey
	at time.Time
}

var messages = store.NewTable("inbox", func(m *message, c *store.Columns) {
	store.Text(c, "consumer", &m.Consumer)
	store.Text(c, "source", &m.Source)
	store.Text(c, "event_id", &m.EventID)
	c.Key()
	c.Changes()
	c.Time("seen_at", &m.at)
}, store.Index{Name: "seen", By: []string{"seen_at"}}).Expires(store.Expiry{Index: "seen", After: 30 * 24 * time.Hour})

// parkedRow keeps what came from the queue as bytes: a message that cannot be applied may be
// anything. Its key has one size for every id.
type parkedRow struct {
	digest string
	Parked
}

func digest(k DeadLetterKey) string {
	return string(core.FingerprintOf(core.Text("consumer", k.Consumer), core.Text("id", k.ID)))
}

var parked = store.NewTable("inbox_dead_letters", func(p *parkedRow, c *store.Columns) {
	store.Text(c, "digest", &p.digest)
	c.Key()
	store.Raw(c, "consumer", &p.Consumer)
	store.Raw(c, "message_id", &p.ID)
	store.Raw(c, "group_key", &p.Group)
	store.Raw(c, "type", &p.Type)
	c.Bytes("body", &p.Body)
	store.Raw(c, "trace", &p.Trace)
	c.Time("sent_at", &p.SentAt)
	store.Int(c, "attempts", &p.Attempts)
	store.Text(c, "reason", &p.Reason)
	c.Time("parked_at", &p.DeadLetteredAt)
}, store.Index{Name: "parked", By: []string{"parked_at"}})

// Tables are those of the inbox.
func Tables() []*store.Schema { return []*store.Schema{messages.Schema, parked.Schema} }

func at(k core.InboxKey) []store.Value {
	return []store.Value{store.S(k.Consumer), store.S(k.Source), store.S(k.EventID)}
}

// Once notes a message in a decision and reports whether it is the first of its key. A repeat
// only moves its time on, so that a message which still comes is not forgotten. Check the key
// first.
func Once(tx *store.Tx, k core.InboxKey, now time.Time) bool {
	m := messages.GetFresh(tx, at(k)...)
	if first := m == nil; first || m.at.Before(now) {
		messages.Put(tx, &message{k, now})
		return first
	}
	return false
}

// Records are the Store of an inbox in a database, or in a transaction of yours.
type Records struct{ db store.DB }

var (
	_ Store           = Records{}
	_ DeadLetterStore = Records{}
)

// In gives the inbox of a database, or of a transaction of yours.
func In(db store.DB) Records { return Records{db} }

// Once notes a message, and reports whether it is the first of its key: a caller that is told
// false has nothing left to do.
func (r Records) Once(ctx context.Context, k core.InboxKey, now time.Time) (bool, error) {
	return r.Apply(ctx, Apply{Key: k, Now: now})
}

// Apply implements Store.
func (r Records) Apply(ctx context.Context, a Apply) (bool, error) {
	if err := a.Check(); err != nil {
		return false, err
	}
	return store.UpdateResult(ctx, store.Named(r.db, "inbox.apply"), a.Now, func(tx *store.Tx) (bool, error) {
		if !Once(tx, a.Key, a.Now) {
			return false, nil
		}
		notify.Add(tx, a.Now, a.Notifications...)
		outbox.Publish(tx, a.Events...)
		at := a.At
		if at.IsZero() {
			at = a.Now
		}
		return true, ledger.Post(tx, a.Postings, at)
	})
}

// Park implements DeadLetterStore.
func (r Records) Park(ctx context.Context, p Parked) (bool, error) {
	if err := p.Check(); err != nil {
		return false, err
	}
	id := digest(p.Key())
	return store.UpdateResult(ctx, store.Named(r.db, "inbox.dead_letter"), p.DeadLetteredAt, func(tx *store.Tx) (bool, error) {
		if parked.GetFresh(tx, store.S(id)) != nil {
			return false, nil
		}
		parked.Put(tx, &parkedRow{id, p})
		return true, nil
	})
}

// Parked implements DeadLetterStore.
func (r Records) Parked(ctx context.Context, k DeadLetterKey) (*Parked, error) {
	row, err := parked.Find(ctx, r.db, store.S(digest(k)))
	if err != nil || row == nil {
		return nil, err
	}
	return &row.Parked, nil
}

// ListDeadLetters implements DeadLetterStore.
func (r Records) ListDeadLetters(ctx context.Context, l ListDeadLetters) ([]Parked, error) {
	if l.Limit <= 0 {
		return nil, store.Invalid("a list needs a limit")
	}
	q := store.List{Index: "parked"}
	if l.After.ID != "" {
		q.After = []store.Value{store.N(l.After.DeadLetteredAt.UnixMicro()), store.S(digest(l.After.Key()))}
	}
	var out []Parked
	err := parked.Each(ctx, r.db, q, func(p *parkedRow) bool {
		if l.Consumer == "" || l.Consumer == p.Consumer {
			out = append(out, p.Parked)
		}
		return len(out) < l.Limit
	})
	return out, err
}

// CountDeadLetters implements DeadLetterStore.
func (r Records) CountDeadLetters(ctx context.Context, consumer string) (n int64, err error) {
	if consumer == "" {
		n, _, err = parked.Count(ctx, r.db, "parked_at")
		return n, err
	}
	err = parked.Each(ctx, r.db, store.List{}, func(p *parkedRow) bool {
		if p.Consumer == consumer {
			n++
		}
		return true
	})
	return n, err
}

// Unpark implements DeadLetterStore.
func (r Records) Unpark(ctx context.Context, k DeadLetterKey) (bool, error) {
	id := store.S(digest(k))
	return store.UpdateResult(ctx, store.Named(r.db, "inbox.discard"), time.Time{}, func(tx *store.Tx) (bool, error) {
		if parked.Get(tx, id) == nil {
			return false, nil
		}
		parked.Delete(tx, id)
		return true, nil
	}, parked.At(id))
}
