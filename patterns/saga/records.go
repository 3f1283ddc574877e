package saga

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// sagaRow is the stored form of a saga. The indexed field due equals NextAt, and is zero once the
// saga has finished.
type sagaRow struct {
	Record
	log []byte
	due time.Time
	// ended is when the saga reached a final state, until the row has shrunk.
	ended time.Time
}

var sagas = store.NewTable("sagas", func(r *sagaRow, c *store.Columns) {
	store.Text(c, "id", &r.ID)
	c.Key()
	c.Installation(&r.Installation)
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
	store.Text(c, "lease_owner", &r.Owner)
	c.Time("lease_expires_at", &r.Until)
	store.Text(c, "saved_by", &r.SavedBy)
	c.Time("next_attempt_at", &r.NextAt)
	c.Time("updated_at", &r.UpdatedAt)
	c.Time("due_at", &r.due)
	c.Time("ended_at", &r.ended)
},
	store.Index{Name: "due", By: []string{"due_at"}},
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

func (r *sagaRow) put(tx *store.Tx) error {
	var err error
	if r.due = r.NextAt; r.State.Final() {
		r.due, r.ended = time.Time{}, r.UpdatedAt
	}
	r.log, err = EncodeLog(r.Log)
	sagas.Put(tx, r)
	return err
}

func (r *sagaRow) record() (*Record, error) {
	if r == nil {
		return nil, nil
	}
	var err error
	r.Log, err = DecodeLog(r.log)
	return &r.Record, err
}

// check decodes the row's log and passes the saga to accept.
func (r *sagaRow) check(accept func(*Record) error) error {
	rec, err := r.record()
	if err != nil {
		return err
	}
	return accept(rec)
}

// Records reads and writes the tables directly, for listing sagas, and for starting a saga or
// writing a [Barrier] in the application's own transaction.
//
// After an error with the outcome NotDone, nothing was written; after any other, the write may have
// committed. Every method is safe to retry with the same arguments.
type Records struct{ db store.DB }

// In returns a Records that reads and writes db. To use it inside your own transaction, pass the
// result of store.Transactor.Within.
func In(db store.DB) Records { return Records{db} }

// Start inserts a RUNNING saga unless its ID exists. It returns the stored saga, whose name or
// fingerprint may then differ from those in s.
func (r Records) Start(ctx context.Context, s Start) (Record, error) {
	if err := s.check(); err != nil {
		return Record{}, err
	}

	db := store.Named(r.db, "saga.start")
	return store.UpdateResult(ctx, db, s.Now, func(tx *store.Tx) (Record, error) {
		row := sagas.GetFresh(tx, store.S(s.ID))
		if row == nil {
			row = &sagaRow{Record: Record{
				ID:           s.ID,
				Installation: r.db.ID(),
				Name:         s.Name,
				Fingerprint:  s.Fingerprint,
				Input:        s.Input,
				steps:        strings.Join(s.Steps, " "),
				State:        Running,
				Version:      1,
				NextAt:       s.Now,
				CreatedAt:    s.Now,
				UpdatedAt:    s.Now,
			}}
			if err := row.put(tx); err != nil {
				return Record{}, err
			}
		}

		rec, err := sagas.Get(tx, store.S(s.ID)).record()
		return *rec, err
	})
}

// lease makes l.Owner the owner of one due saga, or of the saga l.ID, and returns that saga. It
// returns nil if none is available.
func (r Records) lease(ctx context.Context, l leaseRequest) (*Record, error) {
	if err := l.check(); err != nil {
		return nil, err
	}

	free := func(row *sagaRow) bool {
		return row != nil && !row.State.Final() && (row.Owner == "" || clock.Stale(row.Until, l.Now, l.ClockSkew)) &&
			(l.ID != "" || !row.NextAt.After(l.Now)) && row.check(l.Check) == nil
	}

	ids := []retrytype.ID{l.ID}
	if l.ID == "" {
		ids = nil
		err := sagas.Each(ctx, r.db, store.List{Index: "due", Limit: 50}, func(row *sagaRow) bool {
			if free(row) {
				ids = append(ids, row.ID)
			}
			return len(ids) < 10 && !row.due.After(l.Now)
		})
		if err != nil {
			return nil, err
		}
	}

	for _, id := range ids { // another runner may lease a candidate first
		db := store.Named(r.db, "saga.lease")
		rec, err := store.UpdateResult(ctx, db, l.Now, func(tx *store.Tx) (*Record, error) {
			row := sagas.Get(tx, store.S(id))
			if !free(row) {
				return nil, nil
			}

			row.Owner, row.Until, row.SavedBy = l.Owner, l.Until, ""
			row.Version++
			return &row.Record, row.put(tx)
		}, sagas.At(store.S(id)))
		if err != nil || rec != nil {
			return rec, err
		}
	}
	return nil, nil
}

// save writes a saga's progress. It returns false, and writes nothing, if the saga has finished or
// its owner or version differs from s.
func (r Records) save(ctx context.Context, s saveRequest) (bool, error) {
	if err := s.check(); err != nil {
		return false, err
	}

	db := store.Named(r.db, "saga.save")
	return store.UpdateResult(ctx, db, s.Now, func(tx *store.Tx) (bool, error) {
		row := sagas.Get(tx, store.S(s.ID))
		if row == nil || row.State.Final() || row.Owner != s.Owner || row.Version != s.Version {
			return false, nil
		}
		row.State, row.Log, row.Reason = s.State, s.Log, s.Reason
		row.NextAt, row.UpdatedAt, row.SavedBy = s.NextAt, s.Now, s.Owner
		row.Version++
		if row.Owner, row.Until = "", (time.Time{}); s.keepsLease() {
			row.Owner, row.Until = s.Owner, s.Until
		}
		return true, row.put(tx)
	}, sagas.At(store.S(s.ID)))
}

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
