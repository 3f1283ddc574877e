package store

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Expiry is a table's retention policy.
type Expiry struct {
	// Index names an index whose first column is a time. Rows in which it is NULL never expire.
	Index string

	// After is how long a row is kept after the time in the first column of Index.
	After time.Duration

	end        func(tx *Tx, key Key, now time.Time) bool
	disposable func(Row) bool
}

// Expires sets the table's retention policy and returns t.
func (t *Table[T]) Expires(e Expiry) *Table[T] {
	t.Expiry = &e
	return t
}

// EndedBy replaces [Prune]'s deletion of each expired row with a call to end. end must either
// delete or update the row and return true, or leave it unchanged and return false. An unchanged
// row takes up a place in every later batch. Call [Table.Expires] before EndedBy.
func (t *Table[T]) EndedBy(end func(tx *Tx, t *Table[T], v *T, now time.Time) bool) *Table[T] {
	t.Expiry.end = func(tx *Tx, k Key, now time.Time) bool {
		v := t.Get(tx, k.Values()...)
		return v != nil && end(tx, t, v, now)
	}
	return t
}

// Disposable lets the database itself delete expired rows, as DynamoDB's TTL does, which may take days.
// The argument is a predicate that reports whether the database may delete a given row.
//
// Such a database omits these rows from [Expiry.Index], so [Prune], its keep argument and
// [Table.EndedBy] do not apply to them. Call [Table.Expires] before Disposable.
func (t *Table[T]) Disposable(is func(*T) bool) *Table[T] {
	t.Expiry.disposable = func(r Row) bool { return is(t.Decode("", r)) }
	return t
}

// DisposableAt returns the time after which a driver may delete r, and false if it never may.
// See [Table.Disposable].
func (s *Schema) DisposableAt(r Row) (time.Time, bool) {
	if s.Expiry == nil || s.Expiry.disposable == nil {
		return time.Time{}, false
	}

	// The first column of the expiry index holds the time from which retention is counted.
	at := r[s.Order(s.Expiry.Index)[0]]
	if at.Kind == Null || !s.Expiry.disposable(r) {
		return time.Time{}, false
	}
	return time.UnixMicro(at.Int).Add(s.Expiry.After), true
}

// pruneBatch is the number of rows that one call of [Prune] examines per table.
const pruneBatch = 1000

// Prune deletes up to 1,000 expired rows from each table that has an [Expiry], skipping locked
// rows. It returns their number, including those that a [Table.EndedBy] function updated instead.
// An expired row can be read until it is pruned, so code that depends on expiry must check the time.
//
// keep overrides [Expiry.After] by table name, and may be nil. Its durations must be positive.
func Prune(
	ctx context.Context, db DB, now time.Time, tables []*Schema, keep map[string]time.Duration,
) (n int, err error) {
	if err := checkKeep(tables, keep); err != nil {
		return 0, err
	}

	for _, t := range tables {
		if t.Expiry == nil {
			continue
		}
		pruned, failed := t.prune(ctx, db, now, cmp.Or(keep[t.Name], t.Expiry.After))
		n += pruned
		err = errors.Join(err, failed) // One table's error must not keep the others from being pruned.
	}
	return n, err
}

// checkKeep validates the keep argument of [Prune], which overrides retention periods by table
// name.
func checkKeep(tables []*Schema, keep map[string]time.Duration) error {
	var p core.Problems
	for _, name := range slices.Sorted(maps.Keys(keep)) {
		expires := slices.ContainsFunc(tables, func(t *Schema) bool { return t.Name == name && t.Expiry != nil })
		p.Check(expires, "store: Prune: table %q is not listed or has no expiry", name)
		p.Check(keep[name] > 0,
			"store: Prune: the retention of table %q must be positive, got %v", name, keep[name])
	}
	return p.Err()
}

// prune deletes up to pruneBatch rows whose time in the expiry index is older than after, and
// returns their number. If the table has a [Table.EndedBy] function, that handles each row instead.
func (s *Schema) prune(ctx context.Context, db DB, now time.Time, after time.Duration) (int, error) {
	before := now.Add(-after).UnixMicro()
	// at is the position of the time column, which is the first of the index.
	at := s.Order(s.Expiry.Index)[0]
	// The oldest rows come first. MaxBlob avoids fetching their binary values.
	rows, err := db.List(ctx, List{Table: s, Index: s.Expiry.Index, Limit: pruneBatch, MaxBlob: 1})
	if err != nil {
		return 0, err
	}
	var keys []Key
	for _, r := range rows {
		if r[at].Int < before {
			keys = append(keys, s.Of(r))
		}
	}

	ended, err := Sweep(ctx, db, time.Time{}, keys, func(tx *Tx, k Key) bool {
		r := tx.get(k)
		expired := r != nil && r[at].Kind != Null && r[at].Int < before
		if !expired {
			return false // Deleted, renewed or locked since it was listed.
		}
		if s.Expiry.end != nil {
			return s.Expiry.end(tx, k, now)
		}
		tx.put(k, nil) // a nil row deletes
		return true
	})
	return len(ended), err
}
