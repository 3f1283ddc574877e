package sequence

import (
	"context"

	"github.com/retryproof/retryproof/store"
)

var marks = store.NewTable("sequence_marks", func(m *Mark, c *store.Columns) {
	store.Text(c, "stream", &m.Stream)
	store.Text(c, "caller", &m.Caller)
	store.Text(c, "device", &m.Device)
	store.Text(c, "subject", &m.Subject)
	c.Key()
	c.Changes()
	store.Int(c, "version", &m.Version)
	store.Int(c, "rank", new(-m.Version)) // so that the index lists the highest version first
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

// Records stores the latest write to each object (Write.Subject) as a high-water [Mark].
//
// An error with the outcome NotDone means that nothing was written. After any other error the
// outcome is unknown, so retry the same write: [Duplicate] means that the first attempt committed.
type Records struct {
	db         store.DB
	errNoTable error // set if db was opened without Tables
}

// In returns a Records that reads and writes db. To use it inside your own transaction, pass the
// result of store.Transactor.Within. If the driver's Config.Tables lacks [Tables], the methods return
// CodeMisconfigured.
func In(db store.DB) Records {
	return Records{db: db, errNoTable: store.RequireTables(db, "sequence.Tables()", Tables())}
}

// Apply stores w, in one transaction, unless w.Subject already has a write with the same or a
// higher version from the same device. Make your own write only if the status is [Applied], and in
// the same transaction; see [In].
func (r Records) Apply(ctx context.Context, w Write) (Result, error) {
	if r.errNoTable != nil {
		return Result{}, r.errNoTable
	}
	w, err := checkWrite(w)
	if err != nil {
		return Result{}, err
	}

	key := append(w.at(), store.S(w.Subject))
	db := store.Named(r.db, "sequence.apply")
	return store.UpdateResult(ctx, db, w.Now, func(tx *store.Tx) (Result, error) {
		out := next(marks.Get(tx, key...), w)
		if out.Status == Applied {
			marks.Put(tx, &out.Mark)
		}
		return out, nil
	}, marks.At(key...))
}

// Last returns the counter's stored write with the highest version, or nil. If a faulty device used
// one version for two objects, it returns the write whose Subject sorts first.
func (r Records) Last(ctx context.Context, id CounterID) (*Mark, error) {
	last, err := r.Recent(ctx, id, Mark{}, 1)
	if err != nil || len(last) == 0 {
		return nil, err
	}
	return &last[0], nil
}

// Recent returns up to limit of a counter's stored writes, ordered by descending Version and then
// by Subject. Pass the last [Mark] of the previous page as after, or the zero Mark for the first
// page. Only the latest write to each subject is stored, so use a separate subject per action to
// keep a full history.
func (r Records) Recent(ctx context.Context, id CounterID, after Mark, limit int) ([]Mark, error) {
	if r.errNoTable != nil {
		return nil, r.errNoTable
	}

	q := store.List{Index: "newest", Prefix: id.at(), Limit: limit}
	if after.Version > 0 {
		q.After = append(id.at(), store.N(-after.Version), store.S(after.Subject))
	}
	rows, err := marks.Rows(ctx, r.db, q)
	out := make([]Mark, len(rows))
	for i, m := range rows {
		out[i] = *m
	}
	return out, err
}

// Get returns the counter's latest write to subject, or nil if there is none.
func (r Records) Get(ctx context.Context, id CounterID, subject string) (*Mark, error) {
	if r.errNoTable != nil {
		return nil, r.errNoTable
	}
	return marks.Find(ctx, r.db, append(id.at(), store.S(subject))...)
}
