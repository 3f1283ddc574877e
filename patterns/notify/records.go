package notify

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// row is the stored form of a notification. While it is PENDING, the indexed field due holds
// NextAt, or CreatedAt before the first attempt.
type row struct {
	Record
	due time.Time
	// expires is when a SENT or REJECTED notification may be deleted. Each row has its own, so that
	// services with different retentions can share the table.
	expires time.Time
}

// defaultRetention is how long a sent or rejected notification is stored if Record.Retention is
// zero. It counts from the send, or from the creation of a rejected notification.
const defaultRetention = 90 * 24 * time.Hour

var notifications = store.NewTable("notifications", func(r *row, c *store.Columns) {
	store.Text(c, "event_id", &r.EventID)
	store.Text(c, "channel", &r.Channel)
	store.Text(c, "source", &r.Source)
	store.Text(c, "consumer", &r.Consumer)
	c.Key()
	c.Installation(&r.Installation)
	store.Text(c, "replace_id", &r.ReplaceID)
	store.Text(c, "type", &r.Type)
	store.Text(c, "recipient", &r.To)
	store.Text(c, "title", &r.Title)
	store.Text(c, "body", &r.Body)
	c.Time("created_at", &r.CreatedAt)
	store.Int(c, "retention_ns", &r.Retention)
	c.Changes()
	store.Text(c, "state", &r.State)
	store.Int(c, "attempts", &r.Attempts)
	c.Time("sent_at", &r.SentAt)
	c.Time("next_attempt_at", &r.NextAt)
	store.Text(c, "reason", &r.Reason)
	c.Time("due_at", &r.due)
	c.Time("expires_at", &r.expires)
},
	store.Index{Name: "due", By: []string{"due_at"}},
	store.Index{Name: "expiry", By: []string{"expires_at"}},
).Expires(store.Expiry{Index: "expiry"})

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{notifications.Schema} }

func (k Key) at() []store.Value {
	return []store.Value{store.S(k.EventID), store.S(k.Channel), store.S(k.Source), store.S(k.Consumer)}
}

func (r *row) put(tx *store.Tx) {
	switch {
	case r.State != Pending:
		from := r.SentAt
		if r.State == Rejected {
			from = r.CreatedAt
		}
		r.due, r.expires = time.Time{}, from.Add(cmp.Or(r.Retention, defaultRetention))
	case r.NextAt.IsZero():
		r.due = r.CreatedAt
	default:
		r.due = r.NextAt
	}
	notifications.Put(tx, r)
}

// Add inserts notifications as PENDING in tx and skips those that already exist. CreatedAt defaults
// to now. Call [Record.Check] on each first.
func Add(tx *store.Tx, now time.Time, list ...Record) {
	for _, rec := range list {
		if notifications.GetFresh(tx, rec.at()...) != nil {
			continue
		}
		rec.State, rec.Attempts, rec.SentAt, rec.NextAt, rec.Reason = Pending, 0, time.Time{}, time.Time{}, ""
		if rec.CreatedAt.IsZero() {
			rec.CreatedAt = now
		}
		(&row{Record: rec}).put(tx)
	}
}

// Records adds and reads stored notifications.
type Records struct{ db store.DB }

// In returns a Records that reads and writes db. To use it inside your own transaction, pass the
// result of store.Transactor.Within.
func In(db store.DB) Records { return Records{db} }

// Add validates and inserts notifications. A [Notifier] sends them after the commit.
func (r Records) Add(ctx context.Context, now time.Time, list ...Record) error {
	for _, rec := range list {
		if err := rec.Check(); err != nil {
			return err
		}
	}
	return r.db.Update(ctx, store.Op{Name: "notify.add", Now: now, Decide: func(tx *store.Tx) error {
		Add(tx, now, list...)
		return nil
	}})
}

// Get returns the notification with key k, or nil if it does not exist.
func (r Records) Get(ctx context.Context, k Key) (*Record, error) {
	row, err := notifications.Find(ctx, r.db, k.at()...)
	if err != nil || row == nil {
		return nil, err
	}
	return &row.Record, nil
}

// getMany reads several notifications in one call and returns one entry per
// key, which is nil if that notification does not exist.
func (r Records) getMany(ctx context.Context, keys []Key) ([]*Record, error) {
	at := make([]store.Key, len(keys))
	for i, k := range keys {
		at[i] = notifications.At(k.at()...)
	}
	rows, err := r.db.Read(ctx, at...)
	if err != nil {
		return nil, err
	}

	records := make([]*Record, len(keys))
	for i, stored := range rows {
		if stored != nil {
			records[i] = &notifications.Decode(r.db.ID(), stored).Record
		}
	}
	return records, nil
}

// change lets the callback move modify a PENDING notification, and stores the result if move
// returns true. It reports whether the notification was updated.
func (r Records) change(ctx context.Context, name string, k Key, move func(*Record) bool) (bool, error) {
	db := store.Named(r.db, name)
	return store.UpdateResult(ctx, db, time.Time{}, func(tx *store.Tx) (bool, error) {
		rec := notifications.Get(tx, k.at()...)
		if rec == nil || rec.State != Pending || !move(&rec.Record) {
			return false, nil
		}
		rec.put(tx)
		return true, nil
	}, notifications.At(k.at()...))
}

// markSent moves a notification from PENDING to SENT, and returns false if
// it was not PENDING.
func (r Records) markSent(ctx context.Context, k Key, now time.Time) (bool, error) {
	return r.change(ctx, "notify.mark_sent", k, func(rec *Record) bool {
		rec.State, rec.SentAt, rec.NextAt = Sent, now, time.Time{}
		rec.Attempts++
		return true
	})
}

// fail records a failed attempt and either schedules a retry or marks the
// notification REJECTED. It returns false unless the notification is PENDING with f.Attempts
// attempts.
func (r Records) fail(ctx context.Context, f failure) (bool, error) {
	return r.change(ctx, "notify.fail", f.Key, func(rec *Record) bool {
		if rec.Attempts != f.Attempts {
			return false
		}
		rec.Attempts++
		if rec.Reason, rec.NextAt = f.Reason, f.NextAt; f.Rejected {
			rec.State, rec.NextAt = Rejected, time.Time{}
		}
		return true
	})
}

// claim leases up to c.Limit due notifications by setting their NextAt to
// c.Until, and returns them as they were before that, earliest due first. It skips locked rows.
func (r Records) claim(ctx context.Context, c claimParams) ([]Record, error) {
	due := func(rec *row) bool {
		untried := rec.NextAt.IsZero() && !rec.CreatedAt.After(c.OverdueAt)
		return rec.Channel == c.Channel && rec.State == Pending &&
			(untried || !rec.NextAt.IsZero() && !rec.NextAt.After(c.Now))
	}

	var keys []store.Key
	err := notifications.Each(ctx, r.db, store.List{Index: "due", Limit: 100}, func(rec *row) bool {
		if due(rec) && len(keys) < c.Limit {
			keys = append(keys, notifications.At(rec.at()...))
		}
		return len(keys) < c.Limit && !rec.due.After(c.Now)
	})
	if err != nil {
		return nil, err
	}

	found := map[store.Key]Record{}
	db := store.Named(r.db, "notify.claim")
	claimed, err := store.Sweep(ctx, db, c.Now, keys, func(tx *store.Tx, k store.Key) bool {
		rec := notifications.Get(tx, k.Values()...)
		if rec == nil || !due(rec) {
			return false
		}
		found[k] = rec.Record
		rec.NextAt = c.Until
		rec.put(tx)
		return true
	})

	var out []Record
	for _, k := range claimed {
		out = append(out, found[k])
	}
	return out, err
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
