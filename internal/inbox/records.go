package inbox

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// message records an applied message and the time of its latest delivery.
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

// deadLetterRow stores raw bytes, because a poison message may not be valid text. Its key is a
// digest, because the ID may be of any length.
type deadLetterRow struct {
	digest string
	DeadLetter
}

func digest(k DeadLetterKey) string {
	return string(core.FingerprintOf(core.Text("consumer", k.Consumer), core.Text("id", k.ID)))
}

var deadLetters = store.NewTable("inbox_dead_letters", func(p *deadLetterRow, c *store.Columns) {
	store.Text(c, "digest", &p.digest)
	c.Key()
	store.Raw(c, "consumer", &p.Consumer)
	store.Raw(c, "message_id", &p.ID)
	store.Raw(c, "group_key", &p.Group)
	store.Raw(c, "type", &p.Type)
	c.Bytes("body", &p.Body)
	trace := p.Headers["traceparent"]
	if store.Raw(c, "trace", &trace); trace != p.Headers["traceparent"] {
		p.Headers = core.TraceHeaders(trace)
	}
	c.Time("sent_at", &p.SentAt)
	store.Int(c, "attempts", &p.Attempts)
	store.Text(c, "reason", &p.Reason)
	c.Time("dead_lettered_at", &p.DeadLetteredAt)
}, store.Index{Name: "age", By: []string{"dead_lettered_at"}})

// Tables returns the tables of the inbox.
func Tables() []*store.Schema { return []*store.Schema{messages.Schema, deadLetters.Schema} }

func at(k core.InboxKey) []store.Value {
	return []store.Value{store.S(k.Consumer), store.S(k.Source), store.S(k.EventID)}
}

// Once records a message and reports whether it is new. A duplicate restarts the retention, so a
// message that keeps arriving is never pruned. k must be valid.
func Once(tx *store.Tx, k core.InboxKey, now time.Time) bool {
	m := messages.GetFresh(tx, at(k)...)
	if first := m == nil; first || m.at.Before(now) {
		messages.Put(tx, &message{k, now})
		return first
	}
	return false
}

// Records accesses the inbox tables.
type Records struct{ db store.DB }

// In returns the inbox of a database or transaction.
func In(db store.DB) Records { return Records{db} }

// Once validates k, records the message and reports whether it is new.
func (r Records) Once(ctx context.Context, k core.InboxKey, now time.Time) (bool, error) {
	if err := k.Check(now); err != nil {
		return false, err
	}
	return store.UpdateResult(ctx, store.Named(r.db, "inbox.apply"), now, func(tx *store.Tx) (bool, error) {
		return Once(tx, k, now), nil
	})
}

// addDeadLetter stores p, or reports false if its key exists.
func (r Records) addDeadLetter(ctx context.Context, p DeadLetter) (bool, error) {
	if p.ID == "" {
		return false, store.Invalid("inbox: cannot dead-letter a message without an ID")
	}

	id := digest(p.key())
	return store.UpdateResult(ctx, store.Named(r.db, "inbox.dead_letter"), p.DeadLetteredAt, func(tx *store.Tx) (bool, error) {
		if deadLetters.GetFresh(tx, store.S(id)) != nil {
			return false, nil
		}
		deadLetters.Put(tx, &deadLetterRow{id, p})
		return true, nil
	})
}

func (r Records) findDeadLetter(ctx context.Context, k DeadLetterKey) (*DeadLetter, error) {
	row, err := deadLetters.Find(ctx, r.db, store.S(digest(k)))
	if err != nil || row == nil {
		return nil, err
	}
	return &row.DeadLetter, nil
}

// ListDeadLetters returns a page of dead letters, oldest first.
func (r Records) ListDeadLetters(ctx context.Context, l ListDeadLetters) ([]DeadLetter, error) {
	if l.Limit <= 0 {
		return nil, store.Invalid("inbox: the limit must be positive")
	}

	q := store.List{Index: "age"}
	if l.After.ID != "" {
		q.After = []store.Value{store.N(l.After.DeadLetteredAt.UnixMicro()), store.S(digest(l.After.key()))}
	}
	var out []DeadLetter
	err := deadLetters.Each(ctx, r.db, q, func(p *deadLetterRow) bool {
		if l.Consumer == p.Consumer {
			out = append(out, p.DeadLetter)
		}
		return len(out) < l.Limit
	})
	return out, err
}

// CountDeadLetters counts the dead letters of all consumers.
func (r Records) CountDeadLetters(ctx context.Context) (int64, error) {
	n, _, err := deadLetters.Count(ctx, r.db, "dead_lettered_at")
	return n, err
}

// Discard deletes a dead letter and reports whether it existed.
func (r Records) Discard(ctx context.Context, k DeadLetterKey) (bool, error) {
	id := store.S(digest(k))
	return store.UpdateResult(ctx, store.Named(r.db, "inbox.discard"), time.Time{}, func(tx *store.Tx) (bool, error) {
		if deadLetters.Get(tx, id) == nil {
			return false, nil
		}
		deadLetters.Delete(tx, id)
		return true, nil
	}, deadLetters.At(id))
}
