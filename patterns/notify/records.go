package notify

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/store"
)

// row is the stored form of a notification. Its item holds the Attempts and NextAt of its Record.
type row struct {
	Record
	service string
	item    scheduler.Item
	copies  int // sends without a ReplaceID that timed out

	// expires is when a SENT or REJECTED notification may be deleted. Each row has its own, so that
	// services with different retentions can share the table.
	expires time.Time
}

// defaultRetention is how long a sent or rejected notification is stored if Record.Retention is
// zero. It counts from the send, or from the creation of a rejected notification.
const defaultRetention = 90 * 24 * time.Hour

var notifications = &scheduler.Table[row]{Table: table, Kind: "notification", Describe: func(r *row) (*scheduler.Item, scheduler.Work) {
	// Operators do not see the text, which may be a login code.
	return &r.item, scheduler.Work{Service: r.service, Queue: r.Channel, Tenant: r.To, Input: []byte(r.Type), Done: r.State != Pending}
}}

var table = store.NewTable("notifications", func(r *row, c *store.Columns) {
	store.Text(c, "event_id", &r.EventID)
	store.Text(c, "channel", &r.Channel)
	store.Text(c, "scope", new(r.scope()))
	c.Key()
	store.Text(c, "source", &r.Source)
	store.Text(c, "consumer", &r.Consumer)
	c.Installation(&r.Installation)
	store.Text(c, "service", &r.service)
	store.Text(c, "replace_id", &r.ReplaceID)
	store.Text(c, "type", &r.Type)
	store.Text(c, "recipient", &r.To)
	store.Text(c, "title", &r.Title)
	store.Text(c, "body", &r.Body)
	c.Time("created_at", &r.CreatedAt)
	store.Int(c, "retention_ns", &r.Retention)
	c.Changes()
	store.Text(c, "state", &r.State)
	c.Time("sent_at", &r.SentAt)
	store.Text(c, "reason", &r.Reason)
	c.Time("expires_at", &r.expires)
	store.Int(c, "copies", &r.copies)
	r.item.Columns(c)
},
	scheduler.Index,
	store.Index{Name: "expiry", By: []string{"expires_at"}},
).Expires(store.Expiry{Index: "expiry"})

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{notifications.Schema} }

func (k Key) at() []store.Value {
	return []store.Value{store.S(k.EventID), store.S(k.Channel), store.S(k.scope())}
}

// scope stands for Source and Consumer in the primary key, which must fit in an index entry.
func (k Key) scope() string {
	if k.Source == "" && k.Consumer == "" {
		return ""
	}
	return k.id()
}

// end gives the notification a final state, and keeps it for its retention after the given time.
func (r *row) end(state State, from time.Time) {
	r.State, r.expires = state, from.Add(cmp.Or(r.Retention, defaultRetention))
	r.item.Finish()
}

// Records reads stored notifications.
type Records struct{ db store.DB }

// In returns a Records that reads db.
func In(db store.DB) Records { return Records{db} }

// Get returns the notification with key k, or nil if it does not exist.
func (r Records) Get(ctx context.Context, k Key) (*Record, error) {
	row, err := notifications.Find(ctx, r.db, k.at()...)
	if err != nil || row == nil {
		return nil, err
	}
	if row.Attempts = row.item.Tries; row.Attempts > 0 {
		row.NextAt = row.item.NextAt
	}
	return &row.Record, nil
}

// Count counts the notifications of a channel by state.
func (r Records) Count(ctx context.Context, channel string) (map[State]int64, error) {
	out := map[State]int64{}
	return out, notifications.Each(ctx, r.db, store.List{}, func(rec *row) bool {
		if rec.Channel == channel {
			out[rec.State]++
		}
		return true
	})
}
