package sequence

import (
	"context"

	"github.com/retryproof/retryproof/store"
)

// markRow is the stored form of a [Mark], the latest write to one object (its subject). rank is the
// negated version, so that the index lists the highest version first.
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

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{marks.Schema} }

func (id CounterID) at() []store.Value {
	return []store.Value{store.S(id.Stream), store.S(id.Caller), store.S(id.Device)}
}

// Records implements [Store]: it keeps each counter's latest write to each object (Write.Subject)
// in a table of a store.DB.
type Records struct{ db store.DB }

var _ Store = Records{}

// In returns a Records that reads and writes db. To use it inside your own transaction, pass the
// result of store.Transactor.Within.
func In(db store.DB) Records { return Records{db} }

// Apply implements [Store]: in one transaction, it stores w unless the object that it changes,
// w.Subject, already has a write with the same or a higher version.
func (r Records) Apply(ctx context.Context, w Write) (Result, error) {
	w, err := Check(w)
	if err != nil {
		return Result{}, err
	}

	key := append(w.at(), store.S(w.Subject))
	db := store.Named(r.db, "sequence.apply")
	return store.UpdateResult(ctx, db, w.Now, func(tx *store.Tx) (Result, error) {
		var current *Mark
		if m := marks.Get(tx, key...); m != nil {
			current = &m.Mark
		}
		out := Next(current, w)
		if out.Status == Applied {
			marks.Put(tx, &markRow{out.Mark, -out.Mark.Version})
		}
		return out, nil
	}, marks.At(key...))
}

// Last implements [Store]: it returns the counter's stored write with the highest version, or nil.
func (r Records) Last(ctx context.Context, id CounterID) (*Mark, error) {
	last, err := r.Recent(ctx, id, Mark{}, 1)
	if err != nil || len(last) == 0 {
		return nil, err
	}
	return &last[0], nil
}

// Recent implements [Store]: it returns one page of the counter's latest writes, one per changed
// object (Write.Subject), highest version first.
func (r Records) Recent(ctx context.Context, id CounterID, after Mark, limit int) ([]Mark, error) {
	q := store.List{Index: "newest", Prefix: id.at(), Limit: limit}
	if after.Version > 0 {
		q.After = append(id.at(), store.N(-after.Version), store.S(after.Subject))
	}
	rows, err := marks.Rows(ctx, r.db, q)
	out := make([]Mark, len(rows))
	for i, m := range rows {
		out[i] = m.Mark
	}
	return out, err
}

// Get implements [Store]: it returns the latest write that the counter id numbered for the object
// named by subject, or nil if there is none.
func (r Records) Get(ctx context.Context, id CounterID, subject string) (*Mark, error) {
	row, err := marks.Find(ctx, r.db, append(id.at(), store.S(subject))...)
	if err != nil || row == nil {
		return nil, err
	}
	return &row.Mark, nil
}
