package locator

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

var locators = store.NewTable("locators", func(r *Record, c *store.Columns) {
	store.Text(c, "kind", &r.Kind)
	store.Text(c, "owner", &r.Owner)
	store.Text(c, "id", &r.ID)
	c.Key()
	store.Text(c, "fingerprint", &r.Fingerprint)
	c.Time("created_at", &r.CreatedAt)
	c.Changes()
	store.Text(c, "state", &r.State)
	store.Text(c, "place", &r.Place)
	store.Int(c, "revision", &r.Revision)
	c.Bytes("value", &r.Value)
	c.Time("changed_at", &r.ChangedAt)
}, store.Index{Name: "place", By: []string{"kind", "owner", "place"}})

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{locators.Schema} }

func (n Name) at() []store.Value {
	return []store.Value{store.S(n.Kind), store.S(n.Owner), store.S(n.ID)}
}

// Records stores locators, the records of where each item is. Each method is one transaction and is
// safe to retry with the same arguments. An error with the outcome NotDone means that nothing was
// written; after any other error, the write may have committed. An unmet precondition, such as a
// missing item, is reported as a [Status], not as an error.
type Records struct{ db store.DB }

// In returns a Records that reads and writes db. To use it inside your own transaction, pass the
// result of store.Transactor.Within.
func In(db store.DB) Records { return Records{db} }

// Put creates the item if its name was never used. The status is Created, Exists, Gone or
// Mismatch.
func (r Records) Put(ctx context.Context, p Put) (Result, error) {
	p, err := p.Check()
	if err != nil {
		return Result{}, err
	}
	return r.change(ctx, "locator.put", p.Name, p.Now, p.Next)
}

// Move moves the item from m.From to m.To. The status is Moved, AlreadyMoved, Conflict, Gone or
// NotFound.
func (r Records) Move(ctx context.Context, m Move) (Result, error) {
	if err := m.Check(); err != nil {
		return Result{}, err
	}
	return r.change(ctx, "locator.move", m.Name, m.Now, m.Next)
}

// Delete replaces the item with a tombstone, regardless of its place. The status is Deleted, Gone
// or NotFound.
func (r Records) Delete(ctx context.Context, d Delete) (Result, error) {
	if err := d.Validate(); err != nil {
		return Result{}, err
	}
	return r.change(ctx, "locator.delete", d.Name, d.Now, d.Next)
}

func (r Records) change(
	ctx context.Context,
	name string,
	n Name,
	now time.Time,
	next func(*Record) Result,
) (Result, error) {
	db := store.Named(r.db, name)
	return store.UpdateResult(ctx, db, now, func(tx *store.Tx) (Result, error) {
		out := next(locators.Get(tx, n.at()...))
		if out.Status == Created || out.Status == Moved || out.Status == Deleted {
			locators.Put(tx, out.Record)
		}
		return out, nil
	}, locators.At(n.at()...))
}

// Get returns the record of the named item, even if it was deleted, or nil if the name was never
// used.
func (r Records) Get(ctx context.Context, n Name) (*Record, error) {
	return locators.Find(ctx, r.db, n.at()...)
}

// List returns the items at a place, in byte order of their IDs.
func (r Records) List(ctx context.Context, l List) ([]Record, error) {
	if l.Place == "" { // would match tombstones
		return nil, nil
	}

	q := store.List{
		Index:  "place",
		Prefix: []store.Value{store.S(l.Kind), store.S(l.Owner), store.S(l.Place)},
		Limit:  l.Limit,
	}
	if l.After != "" {
		q.After = append(q.Prefix, store.S(l.After))
	}

	rows, err := locators.Rows(ctx, r.db, q)
	var out []Record
	for _, row := range rows {
		out = append(out, *row)
	}
	return out, err
}
