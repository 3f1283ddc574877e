package engine

import (
	"context"

	"github.com/retryproof/retryproof/store"
)

// ScanPage is the number of rows per page of [Scan] and [EachUnresolved]. It is small because the
// rows include inputs and results.
const ScanPage = 100

// Batch is one page of the stored requests that [Scan] lists.
type Batch struct {
	Guards []*Guard
	Next   string // the cursor for the next page; empty after the last page
}

// Scan reads one page of all stored requests and returns those of the given service. Operators'
// searches use it because an index by caller or idempotency key would slow down every request.
func Scan(ctx context.Context, db store.DB, service, cursor string) (b Batch, err error) {
	list := store.List{Limit: ScanPage}
	if cursor != "" {
		list.After = []store.Value{store.S(cursor)}
	}

	rows, err := guards.Rows(ctx, db, list)
	if len(rows) == ScanPage {
		b.Next = string(rows[ScanPage-1].guard.ID)
	}
	for _, row := range rows {
		if row.guard.OfService(service) && !row.guard.Tombstone() {
			b.Guards = append(b.Guards, &row.guard)
		}
	}
	return b, err
}

// Erasable reports whether the operation's input and result may be erased. They may not while the
// operation is unfinished or owed, since a call needs the input, or if it is configured to keep them
// forever.
func (g Guard) Erasable() bool {
	if g.Owed() {
		return false
	}
	keptForever := g.ExpiresAt.IsZero() && g.Input != nil
	return g.API == APIOnce || g.State.Final() && !keptForever
}

// Erase deletes the operation's input and every copy of its result, in db and in the optional
// keyStore. The caller must check [Guard.Erasable] first.
func (g Guard) Erase(ctx context.Context, db, keyStore store.DB) error {
	// The guard comes first, because a retry copies its result to the claim.
	if err := modify(ctx, db, guards, string(g.ID), (*guardRow).erase); err != nil {
		return err
	}
	if keyStore == nil || g.API == APIOnce {
		return nil
	}

	claim := Claims{Service: g.Service, Name: g.Name}.id(g.Scope)
	dropResult := func(row *claimRow) { row.response.Body = nil }
	return modify(ctx, keyStore, claims, claim, dropResult)
}

func (r *guardRow) erase() {
	g := &r.guard

	// An operator or a failover may have reopened the operation since the scan.
	if !g.Erasable() {
		return
	}
	g.Input = nil
	g.redactedInput = nil
	g.Result = g.RedactedResult
	g.Destination = ""
}

// modify applies change to a row if it exists.
func modify[T any](ctx context.Context, db store.DB, t *store.Table[T], id string, change func(*T)) error {
	return db.Update(ctx, store.Op{
		Name:  "admin.erase",
		Reads: []store.Key{t.At(store.S(id))},
		Decide: func(tx *store.Tx) error {
			if row := t.Get(tx, store.S(id)); row != nil {
				change(row)
				t.Put(tx, row)
			}
			return nil
		},
	})
}
