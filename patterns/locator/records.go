package locator

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/retrytype"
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
// missing item, is reported as a [Status], not as an error. An invalid request has CodeInvalid.
type Records struct {
	db         store.DB
	errNoTable error // set if db was opened without Tables
}

// In returns a Records that reads and writes db. To use it inside your own transaction, pass the
// result of store.Transactor.Within. If the driver's Config.Tables lacks [Tables], the methods return
// CodeMisconfigured.
func In(db store.DB) Records {
	return Records{db: db, errNoTable: store.RequireTables(db, "locator.Tables()", Tables())}
}

// Put creates the item if its name was never used. The status is Created, Exists, Gone or
// Mismatch.
func (r Records) Put(ctx context.Context, p Put) (Result, error) {
	p.Fingerprint = cmp.Or(p.Fingerprint, retrytype.FingerprintOf(retrytype.Text("value", string(p.Value))))
	if err := p.check(); err != nil {
		return Result{}, err
	}

	return r.change(ctx, "locator.put", p.Name, p.Now, func(item *Record) Status {
		switch {
		case item.Revision == 0: // the name was never used
			item.State, item.Place, item.Fingerprint = Present, p.Place, p.Fingerprint
			item.Value = append(item.Value, p.Value...)
			return Created
		case !item.Fingerprint.Same(p.Fingerprint):
			return Mismatch
		}
		return Exists
	})
}

func (p Put) check() error {
	switch {
	case p.Place == "":
		return store.Invalid("locator: Put.Place is required")
	case len(p.Value) > MaxValueBytes:
		return store.Invalid("locator: Put.Value exceeds 8 KiB")
	case p.Fingerprint.Version() == 0:
		return store.Invalid("locator: Put.Fingerprint is malformed; use retrytype.FingerprintOf")
	}
	return errors.Join(
		retrytype.CheckIDs("locator: Put.Place", p.Place),
		retrytype.CheckText("locator: Put.Fingerprint", string(p.Fingerprint)),
	)
}

// Move moves the item from m.From to m.To. The status is Moved, AlreadyMoved, Conflict, Gone or
// NotFound.
func (r Records) Move(ctx context.Context, m Move) (Result, error) {
	if m.From == "" || m.To == "" || m.From == m.To || m.Revision < 0 {
		return Result{}, store.Invalid("locator: Move needs two different places, and a Revision that is not negative")
	}
	if err := retrytype.CheckIDs("locator: Move.From or Move.To", m.From, m.To); err != nil {
		return Result{}, err
	}

	return r.change(ctx, "locator.move", m.Name, m.Now, func(item *Record) Status {
		switch {
		case item.Revision == 0: // the name was never used
			return NotFound
		case item.Place == m.To:
			return AlreadyMoved
		case item.Place != m.From, m.Revision != 0 && m.Revision != item.Revision:
			return Conflict
		}
		item.Place = m.To
		return Moved
	})
}

// Delete replaces the item with a tombstone, regardless of its place. The status is Deleted, Gone
// or NotFound.
func (r Records) Delete(ctx context.Context, d Delete) (Result, error) {
	return r.change(ctx, "locator.delete", d.Name, d.Now, func(item *Record) Status {
		if item.Revision == 0 { // the name was never used
			return NotFound
		}
		item.State, item.Place, item.Value = Tombstone, "", nil
		return Deleted
	})
}

// change runs apply on the named item's record in one transaction, and stores the record if the
// status is Created, Moved or Deleted. If the name was never used, apply gets a new record with
// revision 0. For a tombstone, the status is Gone and apply does not run.
func (r Records) change(ctx context.Context, op string, n Name, now time.Time, apply func(*Record) Status) (Result, error) {
	if r.errNoTable != nil {
		return Result{}, r.errNoTable
	}
	if n.Kind == "" || n.Owner == "" || n.ID == "" {
		return Result{}, store.Invalid("locator: Name.Kind, Name.Owner and Name.ID are required")
	}
	if err := retrytype.CheckIDs("locator: Name.Kind, Name.Owner or Name.ID", n.Kind, n.Owner, n.ID); err != nil {
		return Result{}, err
	}

	return store.UpdateResult(ctx, store.Named(r.db, op), now, func(tx *store.Tx) (Result, error) {
		item := cmp.Or(locators.Get(tx, n.at()...), &Record{Name: n, CreatedAt: now})
		if item.State == Tombstone {
			return Result{Gone, item}, nil
		}

		status := apply(item)
		switch status {
		case NotFound:
			item = nil
		case Created, Moved, Deleted:
			item.Revision, item.ChangedAt = item.Revision+1, now
			locators.Put(tx, item)
		}
		return Result{status, item}, nil
	}, locators.At(n.at()...))
}

// Get returns the record of the named item, even if it was deleted, or nil if the name was never
// used.
func (r Records) Get(ctx context.Context, n Name) (*Record, error) {
	if r.errNoTable != nil {
		return nil, r.errNoTable
	}
	return locators.Find(ctx, r.db, n.at()...)
}

// List returns the items at a place, in byte order of their IDs.
func (r Records) List(ctx context.Context, l List) ([]Record, error) {
	if r.errNoTable != nil {
		return nil, r.errNoTable
	}

	// Deleted items are stored with an empty place, and must not be listed.
	if l.Place == "" {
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
