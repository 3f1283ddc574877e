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

// Tables are those of locators.
func Tables() []*store.Schema { return []*store.Schema{locators.Schema} }

func (n Name) at() []store.Value {
	return []store.Value{store.S(n.Kind), store.S(n.Owner), store.S(n.ID)}
}

// Records keep locators in a database, or in a transaction of yours. Each method is one transaction.
// Errors are as in effect.Store; a condition that does not hold is a verdict. Every method may be
// repeated with the same arguments and then changes nothing more.
type Records struct{ db store.DB }

// In gives the locators of a database, or of a transaction of yours.
func In(db store.DB) Records { return Records{db} }

// Put creates the item at p.Place if its name was never used: Created, Exists, Gone or Mismatch.
func (r Records) Put(ctx context.Context, p Put) (Result, error) {
	p, err := p.Check()
	if err != nil {
		return Result{}, err
	}
	return r.change(ctx, "locator.put", p.Name, p.Now, p.Next)
}

// Move moves the item from m.From to m.To: Moved, There, Elsewhere, Gone or Absent.
func (r Records) Move(ctx context.Context, m Move) (Result, error) {
	if err := m.Check(); err != nil {
		return Result{}, err
	}
	return r.change(ctx, "locator.move", m.Name, m.Now, m.Next)
}

// Delete makes the locator a tombstone, wherever the item is: Deleted, Gone or Absent.
func (r Records) Delete(ctx context.Context, d Delete) (Result, error) {
	if err := d.Validate(); err != nil {
		return Result{}, err
	}
	return r.change(ctx, "locator.delete", d.Name, d.Now, d.Next)
}

func (r Records) change(ctx context.Context, name string, n Name, now time.Time, next func(*Record) Result) (Result, error) {
	return store.UpdateResult(ctx, store.Named(r.db, name), now, func(tx *store.Tx) (Result, error) {
		out := next(locators.Get(tx, n.at()...))
		if out.Status == Created || out.Status == Moved || out.Status == Deleted {
			locators.Put(tx, out.Record)
		}
		return out, nil
	}, locators.At(n.at()...))
}

// Get is the locator, nil when there is none.
func (r Records) Get(ctx context.Context, n Name) (*Record, error) {
	return locators.Find(ctx, r.db, n.at()...)
}

// List lists the items at a place, ordered by id, byte by byte.
func (r Records) List(ctx context.Context, l List) ([]Record, error) {
	if l.Place == "" { // that of tombstones
		return nil, nil
	}
	q := store.List{Index: "place", Prefix: []store.Value{store.S(l.Kind), store.S(l.Owner), store.S(l.Place)}, Limit: l.Limit}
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
