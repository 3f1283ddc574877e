package sequence

import (
	"context"

	"github.com/retryproof/retryproof/store"
)

// markRow is a mark as it is kept. rank is the version below zero, so that the highest comes
// first.
type markRow struct {
	Mark
	rank int64
}

var marks = store.NewTable("sequence_marks", func(m *markRow, c *store.Columns) {
	store.Text(c, "stream", &m.Stream)
	store.Text(c, "caller", &m.Caller)
	store.Text(c, "device", &m.Device)
	store.Text(c, "subject", &m.Subject)
	c.Key()
	c.Changes()
	store.Int(c, "version", &m.Version)
	store.Int(c, "rank", &m.rank)
	store.Text(c, "action", &m.Action)
	store.Text(c, "fingerprint", &m.Fingerprint)
	c.Bytes("value", &m.Value)
	c.Time("at", &m.At)
}, store.Index{Name: "newest", By: []string{"stream", "caller", "device", "rank"}})

// Tables are those of versions.
func Tables() []*store.Schema { return []*store.Schema{marks.Schema} }

func (l CounterID) at() []store.Value {
	return []store.Value{store.S(l.Stream), store.S(l.Caller), store.S(l.Device)}
}

// Records are the Store of versions in a database, or in a transaction of yours.
type Records struct{ db store.DB }

var _ Store = Records{}

// In gives the versions of a database, or of a transaction of yours.
func In(db store.DB) Records { return Records{db} }

// Apply implements Store.
func (r Records) Apply(ctx context.Context, w Write) (Result, error) {
	w, err := Check(w)
	if err != nil {
		return Result{}, err
	}
	key := append(w.at(), store.S(w.Subject))
	return store.UpdateResult(ctx, store.Named(r.db, "sequence.apply"), w.Now, func(tx *store.Tx) (Result, error) {
		var have *Mark
		if m := marks.Get(tx, key...); m != nil {
			have = &m.Mark
		}
		out := Next(have, w)
		if out.Status == Applied {
			marks.Put(tx, &markRow{out.Mark, -out.Mark.Version})
		}
		return out, nil
	}, marks.At(key...))
}

// Last implements Store.
func (r Records) Last(ctx context.Context, l CounterID) (*Mark, error) {
	last, err := r.Recent(ctx, l, Mark{}, 1)
	if err != nil || len(last) == 0 {
		return nil, err
	}
	return &last[0], nil
}

// Recent implements Store.
func (r Records) Recent(ctx context.Context, l CounterID, after Mark, limit int) ([]Mark, error) {
	q := store.List{Index: "newest", Prefix: l.at(), Limit: limit}
	if after.Version > 0 {
		q.After = append(l.at(), store.N(-after.Version), store.S(after.Subject))
	}
	rows, err := marks.Rows(ctx, r.db, q)
	out := make([]Mark, len(rows))
	for i, m := range rows {
		out[i] = m.Mark
	}
	return out, err
}

// Get implements Store.
func (r Records) Get(ctx context.Context, l CounterID, subject string) (*Mark, error) {
	row, err := marks.Find(ctx, r.db, append(l.at(), store.S(subject))...)
	if err != nil || row == nil {
		return nil, err
	}
	return &row.Mark, nil
}
