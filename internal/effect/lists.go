package effect

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// Due lists up to limit guards that are not final and for which ask holds, those first that have
// been due for longest. None is due before its lease has ended.
func (r Records) Due(ctx context.Context, now time.Time, limit int, ask func(Guard) bool) (out []Guard, err error) {
	err = r.kind.guards.Each(ctx, r.db, store.List{Index: "due", Limit: 100}, func(row *guardRow) bool {
		if ask(row.guard) && len(out) < limit {
			out = append(out, row.guard)
		}
		return len(out) < limit && !row.due.After(now)
	})
	return out, err
}

// List lists guards in the order of one of their table's indexes.
func (r Records) List(ctx context.Context, l store.List) ([]Guard, error) {
	rows, err := r.kind.guards.Rows(ctx, r.db, l)
	out := make([]Guard, len(rows))
	for i, row := range rows {
		out[i] = row.guard
	}
	return out, err
}

// Each reads all guards of the kind.
func (r Records) Each(ctx context.Context, f func(Guard)) error {
	return r.kind.guards.Each(ctx, r.db, store.List{}, func(row *guardRow) bool { f(row.guard); return true })
}

// Evidence lists what is kept beside a guard, ordered by (At, Name).
func (r Records) Evidence(ctx context.Context, id core.ID) ([]Evidence, error) {
	var out []Evidence
	l := store.List{Prefix: []store.Value{store.S(r.kind.guards.Name), store.S(id)}}
	err := evidences.Each(ctx, r.db, l, func(e *evidenceRow) bool { out = append(out, e.Evidence); return true })
	slices.SortFunc(out, func(a, b Evidence) int { return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.Name, b.Name)) })
	return out, err
}

// CountInProgress counts claims that nobody has completed.
func (r Records) CountInProgress(ctx context.Context) (n int64, err error) {
	err = claims.Each(ctx, r.db, store.List{Index: "prune"}, func(row *claimRow) bool {
		if row.claim.State == InProgress {
			n++
		}
		return true
	})
	return n, err
}
