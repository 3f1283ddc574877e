package inbox

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var messages = store.NewTable("inbox", func(m *core.InboxEntry, c *store.Columns) {
	store.Text(c, "consumer", &m.Consumer)
	store.Text(c, "source", &m.Source)
	store.Text(c, "event_id", &m.EventID)
	store.Text(c, "type", &m.Type)
	c.Key()
	c.ShardKey(new(string))
	c.Changes()
	c.Time("expires_at", &m.ExpiresAt)
}, store.Index{Name: "expiry", By: []string{"expires_at"}}).
	Expires(store.Expiry{Index: "expiry"}).
	Disposable(func(*core.InboxEntry) bool { return true })

// DeadLetter is a message that could not be handled. The queue no longer has the message, so it is
// never pruned.
type DeadLetter struct {
	queue.Message

	// Key identifies the dead letter. It is the message's ID, or a hash of its queue position and send
	// time if it has no ID. A suffix is added if another dead letter already has that key.
	Key string

	SentAt         time.Time // when the queue accepted the message
	Attempts       int
	Reason         string // the error of the last attempt
	DeadLetteredAt time.Time
}

// deadLetterRow is the database row of a [DeadLetter]. It stores the message's fields as raw bytes,
// because they may not be valid text. Its key is a digest, because the ID may be of any length.
type deadLetterRow struct {
	service, subscription, digest string
	DeadLetter

	parts int // number of [bodyPart] rows that hold the rest of a large Body
}

var deadLetters = store.NewTable("inbox_dead_letters", func(p *deadLetterRow, c *store.Columns) {
	store.Text(c, "service", &p.service)
	store.Text(c, "subscription", &p.subscription)
	store.Text(c, "digest", &p.digest)
	c.Key()
	store.Raw(c, "id", &p.Key)
	store.Raw(c, "source", &p.Source)
	store.Raw(c, "message_id", &p.ID)
	store.Raw(c, "group_key", &p.Group)
	store.Raw(c, "type", &p.Type)
	c.Bytes("body", &p.Body)
	store.Int(c, "parts", &p.parts)

	headers := core.EncodeHeaders(p.Headers)
	c.Bytes("headers", &headers)
	if p.Headers == nil { // this function also decodes rows
		p.Headers = core.DecodeHeaders(headers)
	}

	c.Time("sent_at", &p.SentAt)
	store.Int(c, "attempts", &p.Attempts)
	store.Text(c, "reason", &p.Reason)
	c.Time("dead_lettered_at", &p.DeadLetteredAt)
}, store.Index{Name: "age", By: []string{"service", "subscription", "dead_lettered_at"}})

// Tables returns the tables of the inbox.
func Tables() []*store.Schema {
	return []*store.Schema{messages.Schema, deadLetters.Schema, bodyParts.Schema, failures.Schema}
}

// RowKey returns the primary key of the inbox row that records the message k as handled.
func RowKey(k core.InboxEntry) store.Key {
	return messages.At(store.S(k.Consumer), store.S(k.Source), store.S(k.EventID), store.S(k.Type))
}

// Once records a message in the inbox and reports whether it is new. A duplicate extends the
// entry's expiry, so a message that keeps arriving is never pruned. k must pass its Check method.
func Once(tx *store.Tx, k core.InboxEntry) bool {
	m := messages.GetFresh(tx, RowKey(k).Values()...)
	first := m == nil
	if first || m.ExpiresAt.Before(k.ExpiresAt) {
		messages.Put(tx, &k)
	}
	return first
}

// Record calls [Once] to add each message in keys to the inbox, and reports which of them are new.
// db must be a transaction whose store.TxOptions.Reads includes the [RowKey] of each message. The
// inserts are deferred until COMMIT, which fails if a concurrent duplicate has committed first.
func Record(ctx context.Context, db store.DB, keys []core.InboxEntry, now time.Time) ([]bool, error) {
	for _, k := range keys {
		if err := k.Check(); err != nil {
			return nil, err
		}
	}

	first := make([]bool, len(keys))
	return first, db.Update(ctx, store.Op{Name: "inbox.apply", Deferred: true, Now: now, Decide: func(tx *store.Tx) error {
		for i, k := range keys {
			first[i] = Once(tx, k)
		}
		return nil
	}})
}

// Records reads and writes the dead letters of one subscription.
type Records struct {
	DB           store.DB
	Service      string
	Subscription string
}

// Name returns "service/subscription", which identifies the subscription at the broker and in the
// inbox.
func (r Records) Name() string { return r.Service + "/" + r.Subscription }

func (r Records) digest(id string) string { return string(retrytype.Derive("msg", r.Name(), id)) }

// contentDigest returns a hash of the message's ID, body and metadata. It distinguishes different
// messages even if they have the same ID, or carry their ID only in a header.
func (r Records) contentDigest(m queue.Message) string {
	headers := string(core.EncodeHeaders(m.Headers))
	return string(retrytype.Derive("msg", r.Name(), m.Source, m.Type, m.ID, m.Group, headers, string(m.Body)))
}

func (r Records) deadLetterKey(id string) []store.Value {
	return []store.Value{store.S(r.Service), store.S(r.Subscription), store.S(r.digest(id))}
}

// addDeadLetter stores p, and returns the key under which it is stored.
func (r Records) addDeadLetter(ctx context.Context, p DeadLetter) (string, error) {
	db := store.Named(r.DB, "inbox.dead_letter")
	return store.UpdateResult(ctx, db, p.DeadLetteredAt, func(tx *store.Tx) (string, error) {
		// If a failover has lost the message, a redrive would act on an event that never happened.
		if err := core.CheckLineage(ctx); err != nil {
			return "", err
		}
		return r.Put(tx, p), nil
	})
}

// Put stores a dead letter unless it is already stored, as after a redelivery. If a different
// message has the same key, it adds a suffix, so that both are kept. It returns the final key.
func (r Records) Put(tx *store.Tx, letter DeadLetter) string {
	content := r.contentDigest(letter.Message)
	stored := deadLetters.GetFresh(tx, r.deadLetterKey(letter.Key)...)
	if stored != nil && r.contentDigest(cmp.Or(stored.get(tx), &DeadLetter{}).Message) != content {
		letter.Key += "~" + content
		stored = deadLetters.GetFresh(tx, r.deadLetterKey(letter.Key)...)
	}

	if stored == nil {
		row := deadLetterRow{
			service:      r.Service,
			subscription: r.Subscription,
			digest:       r.digest(letter.Key),
			DeadLetter:   letter,
		}
		row.put(tx)
	}
	return letter.Key
}

// FindDeadLetter returns a dead letter, or nil if there is none.
func (r Records) FindDeadLetter(ctx context.Context, id string) (*DeadLetter, error) {
	row, err := deadLetters.Find(ctx, r.DB, r.deadLetterKey(id)...)
	if err != nil || row == nil {
		return nil, err
	}
	return row.read(ctx, r.DB)
}

// DeadLetters returns a page of dead letters, oldest first. after is the last dead letter of the
// previous page, or the zero value for the first page. Unless bodies is set, the bodies may be missing
// or incomplete.
func (r Records) DeadLetters(ctx context.Context, after DeadLetter, limit int, bodies bool) ([]DeadLetter, error) {
	service, subscription := store.S(r.Service), store.S(r.Subscription)
	q := store.List{Index: "age", Prefix: []store.Value{service, subscription}, Limit: limit}
	if !bodies {
		q.Omit = "body"
	}
	if after.Key != "" {
		q.After = []store.Value{
			service,
			subscription,
			store.N(after.DeadLetteredAt.UnixMicro()),
			store.S(r.digest(after.Key)),
		}
	}
	rows, err := deadLetters.Rows(ctx, r.DB, q)
	if err != nil {
		return nil, err
	}

	page := make([]DeadLetter, 0, len(rows))
	for _, row := range rows {
		if !bodies {
			page = append(page, row.DeadLetter)
			continue
		}
		letter, err := row.read(ctx, r.DB)
		if err != nil {
			return nil, err
		}

		// letter is nil if it was discarded meanwhile. List it anyway, because the caller treats a
		// page with fewer than limit entries as the last page.
		page = append(page, *cmp.Or(letter, &row.DeadLetter))
	}
	return page, nil
}

// CountDeadLetters counts the dead letters of a service.
func CountDeadLetters(ctx context.Context, db store.DB, service string) (int64, error) {
	n, _, err := deadLetters.Count(ctx, db, "dead_lettered_at", store.S(service))
	return n, err
}

// CountDeadLetters counts the dead letters of the subscription.
func (r Records) CountDeadLetters(ctx context.Context) (int64, error) {
	n, _, err := deadLetters.Count(ctx, r.DB, "dead_lettered_at", store.S(r.Service), store.S(r.Subscription))
	return n, err
}

// NextWithDeadLetters returns the service's first subscription that has dead letters and a name
// greater than after, or "". It reads the database, so it also finds subscriptions that this
// process does not handle.
func NextWithDeadLetters(ctx context.Context, db store.DB, service, after string) (string, error) {
	cursor := []store.Value{store.S(service), store.S(after)}
	rows, err := deadLetters.Rows(ctx, db, store.List{Prefix: cursor[:1], After: cursor, Limit: 1})
	if err != nil || len(rows) == 0 {
		return "", err
	}
	return rows[0].subscription, nil
}

// Discard deletes a dead letter and reports whether it existed.
func (r Records) Discard(ctx context.Context, id string) (bool, error) {
	return r.discardIf(ctx, id, func(*store.Tx) error { return nil })
}

var errRedriveLost = retrytype.Reject(retrytype.CodeUnavailable, "the database has lost the redrive's commit", nil)

// discardHandled deletes a dead letter that a redrive has handled, unless the database has lost that commit.
// The letter is then the only copy of the message. records are the inbox rows that the commit has left.
func (r Records) discardHandled(ctx context.Context, id string, records []store.Key) error {
	_, err := r.discardIf(ctx, id, func(tx *store.Tx) error {
		// Without a row in this database to prove the commit, any failover stops the deletion.
		if len(records) == 0 || core.Shards(r.DB) != nil {
			return core.CheckLineage(ctx)
		}
		if tx.Row(records[0]) == nil {
			return errRedriveLost
		}
		return nil
	})
	return err
}

// discardIf is like [Records.Discard], but fails with the error of check, which runs in its transaction.
func (r Records) discardIf(ctx context.Context, id string, check func(*store.Tx) error) (bool, error) {
	key := r.deadLetterKey(id)
	named := store.Named(r.DB, "inbox.discard")
	return store.UpdateResult(ctx, named, time.Time{}, func(tx *store.Tx) (bool, error) {
		row := deadLetters.Get(tx, key...)
		if err := check(tx); err != nil {
			return false, err
		}
		if row != nil {
			row.delete(tx)
		}
		return row != nil, nil
	}, deadLetters.At(key...))
}
