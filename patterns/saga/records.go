package saga

import (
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
	store.Index{Name: "ended", By: []string{"ended_at"}},
).Expires(store.Expiry{Index: "ended", After: 90 * 24 * time.Hour}).EndedBy(shrink)

// shrink clears what may be personal data from a finished saga. The row stays, so that a late retry
// of Start runs nothing.
func shrink(tx *store.Tx, t *store.Table[sagaRow], r *sagaRow, _ time.Time) bool {
	r.Input, r.log, r.Reason, r.ended = nil, []byte("[]"), "", time.Time{}
	t.Put(tx, r)
	return true
}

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

// Read is like [Runner.Read], for a process that has no Runner.
func Read(ctx context.Context, db store.DB, id retrytype.ID) (*Record, error) {
	row, err := sagas.Find(ctx, db, store.S(id))
	if err != nil {
		return nil, err
	}
	return row.record()
}
