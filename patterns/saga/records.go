package saga

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// sagaRow is the stored form of a saga. Its item holds the Owner and NextAt of its Record.
type sagaRow struct {
	Record
	service string
	log     []byte
	item    scheduler.Item

	// savedBy is the lease token of the latest write of progress, which shows whether a write whose
	// COMMIT was not acknowledged took effect.
	savedBy string

	// ended is when the saga reached a final state, until the row has shrunk.
	ended time.Time
}

// Each saga is a tenant and a destination of its own. Its steps call different participants, so the
// failures of other sagas must not slow it down.
var sagas = &scheduler.Table[sagaRow]{Table: table, Kind: "saga", Describe: func(r *sagaRow) (*scheduler.Item, scheduler.Work) {
	return &r.item, scheduler.Work{Service: r.service, Queue: r.Name, Tenant: string(r.ID), Input: r.Input, Done: r.State.Final()}
}}

var table = store.NewTable("sagas", func(r *sagaRow, c *store.Columns) {
	store.Text(c, "id", &r.ID)
	c.Key()
	c.Installation(&r.Installation)
	store.Text(c, "service", &r.service)
	store.Text(c, "name", &r.Name)
	store.Text(c, "fingerprint", &r.Fingerprint)
	store.Text(c, "steps", &r.steps)
	c.Time("created_at", &r.CreatedAt)
	c.Changes()
	c.Bytes("input", &r.Input)
	store.Text(c, "state", &r.State)
	c.Bytes("log", &r.log)
	store.Text(c, "reason", &r.Reason)
	store.Int(c, "version", &r.Version)
	store.Text(c, "saved_by", &r.savedBy)
	c.Time("updated_at", &r.UpdatedAt)
	c.Time("ended_at", &r.ended)
	r.item.Columns(c)
},
	scheduler.Index,
	store.Index{Name: "created", By: []string{"created_at"}},
	store.Index{Name: "ended", By: []string{"ended_at"}},
).Expires(store.Expiry{Index: "ended", After: 90 * 24 * time.Hour}).EndedBy(shrink)

// shrink clears what may be personal data from a finished saga. The row stays, so that a late retry
// of Start runs nothing.
func shrink(tx *store.Tx, t *store.Table[sagaRow], r *sagaRow, _ time.Time) bool {
	r.Input, r.log, r.Reason, r.ended = nil, []byte("[]"), "", time.Time{}
	t.Put(tx, r)
	return true
}

var barriers = store.NewTable("saga_barriers", func(m *Barrier, c *store.Columns) {
	store.Text(c, "action_key", &m.Key)
	c.Key()
	c.Time("created_at", &m.CreatedAt)
	c.Changes()
	store.Text(c, "state", &m.State)
	c.Bytes("result", &m.Result)
	c.Time("updated_at", &m.UpdatedAt)
})

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{sagas.Schema, barriers.Schema} }

func (r *sagaRow) record() (*Record, error) {
	if r == nil {
		return nil, nil
	}
	var err error
	r.Log, err = DecodeLog(r.log)
	r.Owner, r.NextAt = r.item.Owner, r.item.NextAt
	return &r.Record, err
}

// Records reads and writes the tables directly, for listing sagas, and for writing a [Barrier]
// in the application's own transaction.
//
// After an error with the outcome NotDone, nothing was written; after any other, the write may have
// committed. Every method is safe to retry with the same arguments.
type Records struct{ db store.DB }

// In returns a Records that reads and writes db. To use it inside your own transaction, pass the
// result of store.Transactor.Within.
func In(db store.DB) Records { return Records{db} }

// Read returns the saga with the given ID, or nil if it does not exist.
func (r Records) Read(ctx context.Context, id retrytype.ID) (*Record, error) {
	row, err := sagas.Find(ctx, r.db, store.S(id))
	if err != nil {
		return nil, err
	}
	return row.record()
}

// List returns one page of the sagas that match q, oldest first.
func (r Records) List(ctx context.Context, q Query) ([]Record, error) {
	l := store.List{Index: "created"}
	if q.After != nil {
		l.After = []store.Value{store.N(q.After.CreatedAt.UnixMicro()), store.S(q.After.ID)}
	}

	var out []Record
	var decodeErr error
	err := sagas.Each(ctx, r.db, l, func(row *sagaRow) bool {
		if len(out) < q.Limit && (row.State == q.State || q.State == "" && !row.State.Final()) {
			rec, err := row.record()
			if err != nil {
				decodeErr = err
				return false
			}
			out = append(out, *rec)
		}
		return len(out) < q.Limit
	})
	return out, cmp.Or(err, decodeErr)
}

// Mark inserts m, timestamped m.CreatedAt, unless its key exists. It returns the stored barrier and
// whether this call inserted it, which is false on a retry after a lost response.
func (r Records) Mark(ctx context.Context, m Barrier) (Barrier, bool, error) {
	if err := m.Check(); err != nil {
		return Barrier{}, false, err
	}

	type found struct {
		Barrier
		first bool
	}

	db := store.Named(r.db, "saga.barrier_mark")
	existing, err := store.UpdateResult(ctx, db, m.CreatedAt, func(tx *store.Tx) (found, error) {
		first := barriers.GetFresh(tx, store.S(m.Key)) == nil
		if first {
			m.UpdatedAt = m.CreatedAt
			barriers.Put(tx, &m)
		}
		return found{*barriers.Get(tx, store.S(m.Key)), first}, nil
	})
	return existing.Barrier, existing.first, err
}

// Move changes the state and result of a [Barrier]. It returns false if its state was not m.From.
func (r Records) Move(ctx context.Context, m BarrierMove) (bool, error) {
	if err := m.Check(); err != nil {
		return false, err
	}

	db := store.Named(r.db, "saga.barrier_move")
	return store.UpdateResult(ctx, db, m.Now, func(tx *store.Tx) (bool, error) {
		existing := barriers.Get(tx, store.S(m.Key))
		if existing == nil || existing.State != m.From {
			return false, nil
		}
		existing.State, existing.Result, existing.UpdatedAt = m.To, m.Result, m.Now
		barriers.Put(tx, existing)
		return true, nil
	}, barriers.At(store.S(m.Key)))
}
