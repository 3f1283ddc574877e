package notify

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// row is a notification as it is kept. due is when it is worth a look, as long as it is PENDING: its
// NextAt, or CreatedAt of one that nobody has tried.
type row struct {
	Record
	due time.Time
	// ended is when it became final.
	ended time.Time
}

var notifications = store.NewTable("notifications", func(r *row, c *store.Columns) {
	store.Text(c, "event_id", &r.EventID)
	store.Text(c, "channel", &r.Channel)
	c.Key()
	c.Installation(&r.Installation)
	store.Text(c, "replace_id", &r.ReplaceID)
	store.Text(c, "recipient", &r.To)
	store.Text(c, "title", &r.Title)
	store.Text(c, "body", &r.Body)
	c.Time("created_at", &r.CreatedAt)
	c.Changes()
	store.Text(c, "state", &r.State)
	store.Int(c, "attempts", &r.Attempts)
	c.Time("sent_at", &r.SentAt)
	c.Time("next_attempt_at", &r.NextAt)
	store.Text(c, "reason", &r.Reason)
	c.Time("due_at", &r.due)
	c.Time("ended_at", &r.ended)
}, store.Index{Name: "due", By: []string{"due_at"}}, store.Index{Name: "ended", By: []string{"ended_at"}}).
	Expires(store.Expiry{Index: "ended", After: 90 * 24 * time.Hour})

// Tables are those of notifications.
func Tables() []*store.Schema { return []*store.Schema{notifications.Schema} }

func (k Key) at() []store.Value { return []store.Value{store.S(k.EventID), store.S(k.Channel)} }

func (r *row) put(tx *store.Tx) {
	switch {
	case r.State != Pending:
		r.due = time.Time{}
		if r.ended = r.SentAt; r.State == Rejected {
			r.ended = r.CreatedAt
		}
	case r.NextAt.IsZero():
		r.due = r.CreatedAt
	default:
		r.due = r.NextAt
	}
	notifications.Put(tx, r)
}

// Add stores notifications as PENDING in a decision, created now unless they say when; one that is
// there is left. Check them first.
func Add(tx *store.Tx, now time.Time, list ...Record) {
	for _, i := range list {
		if notifications.GetFresh(tx, i.at()...) != nil {
			continue
		}
		i.State, i.Attempts, i.SentAt, i.NextAt, i.Reason = Pending, 0, time.Time{}, time.Time{}, ""
		if i.CreatedAt.IsZero() {
			i.CreatedAt = now
		}
		(&row{Record: i}).put(tx)
	}
}

// Records are the Store of notifications in a database, or in a transaction of yours.
type Records struct{ db store.DB }

var _ Store = Records{}

// In gives the notifications of a database, or of a transaction of yours.
func In(db store.DB) Records { return Records{db} }

// Add records notifications, which Finish and RunOnce send once they are committed.
func (r Records) Add(ctx context.Context, now time.Time, list ...Record) error {
	for _, i := range list {
		if err := i.Check(); err != nil {
			return err
		}
	}
	return r.db.Update(ctx, store.Op{Name: "notify.add", Now: now, Decide: func(tx *store.Tx) error {
		Add(tx, now, list...)
		return nil
	}})
}

// Get implements Store.
func (r Records) Get(ctx context.Context, k Key) (*Record, error) {
	row, err := notifications.Find(ctx, r.db, k.at()...)
	if err != nil || row == nil {
		return nil, err
	}
	return &row.Record, nil
}

// change moves a notification that is PENDING, and reports whether it was.
func (r Records) change(ctx context.Context, name string, k Key, move func(*Record) bool) (bool, error) {
	return store.UpdateResult(ctx, store.Named(r.db, name), time.Time{}, func(tx *store.Tx) (bool, error) {
		i := notifications.Get(tx, k.at()...)
		if i == nil || i.State != Pending || !move(&i.Record) {
			return false, nil
		}
		i.put(tx)
		return true, nil
	}, notifications.At(k.at()...))
}

// MarkSent implements Store.
func (r Records) MarkSent(ctx context.Context, k Key, now time.Time) (bool, error) {
	return r.change(ctx, "notify.mark_sent", k, func(i *Record) bool {
		i.State, i.SentAt, i.NextAt = Sent, now, time.Time{}
		i.Attempts++
		return true
	})
}

// Fail implements Store.
func (r Records) Fail(ctx context.Context, f Failure) (bool, error) {
	return r.change(ctx, "notify.fail", f.Key, func(i *Record) bool {
		if i.Attempts != f.Attempts {
			return false
		}
		i.Attempts++
		if i.Reason, i.NextAt = f.Reason, f.NextAt; f.Rejected {
			i.State, i.NextAt = Rejected, time.Time{}
		}
		return true
	})
}

// Claim implements Store.
func (r Records) Claim(ctx context.Context, c ClaimParams) ([]Record, error) {
	due := func(i *row) bool {
		untried := i.NextAt.IsZero() && !i.CreatedAt.After(c.OverdueAt)
		return i.Channel == c.Channel && i.State == Pending && (untried || !i.NextAt.IsZero() && !i.NextAt.After(c.Now))
	}
	var keys []store.Key
	err := notifications.Each(ctx, r.db, store.List{Index: "due", Limit: 100}, func(i *row) bool {
		if due(i) && len(keys) < c.Limit {
			keys = append(keys, notifications.At(i.at()...))
		}
		return len(keys) < c.Limit && !i.due.After(c.Now)
	})
	if err != nil {
		return nil, err
	}
	found := map[store.Key]Record{}
	claimed, err := store.Sweep(ctx, store.Named(r.db, "notify.claim"), c.Now, keys, func(tx *store.Tx, k store.Key) bool {
		i := notifications.Get(tx, k.Values()...)
		if i == nil || !due(i) {
			return false
		}
		found[k] = i.Record
		i.NextAt = c.Until
		i.put(tx)
		return true
	})
	var out []Record
	for _, k := range claimed {
		out = append(out, found[k])
	}
	return out, err
}

// Count counts notifications by state.
func (r Records) Count(ctx context.Context) (map[State]int64, error) {
	out := map[State]int64{}
	return out, notifications.Each(ctx, r.db, store.List{}, func(i *row) bool { out[i.State]++; return true })
}
