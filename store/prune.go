package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Expiry is a table's retention policy.
type Expiry struct {
	// Index names an index whose first column is a time. Rows in which it is NULL never expire.
	Index string

	// After is how long a row is kept after the time in the first column of Index.
	After time.Duration

	// OptIn keeps rows forever unless the application sets a retention period for the table in
	// [Pruner.Keep]. Use it for deduplication records, when only the application knows how late a
	// duplicate can arrive.
	OptIn bool

	end func(tx *Tx, key Key, now time.Time) bool
}

// Expires sets the table's retention policy and returns t.
func (t *Table[T]) Expires(e Expiry) *Table[T] {
	t.Expiry = &e
	return t
}

// EndedBy replaces the [Pruner]'s deletion of each expired row with a call to end. end must either
// delete or update the row and return true, or leave it unchanged and return false. An unchanged
// row takes up a place in every later batch ([Pruner.Batch]). Call [Table.Expires] before EndedBy.
func (t *Table[T]) EndedBy(end func(tx *Tx, t *Table[T], v *T, now time.Time) bool) *Table[T] {
	t.Expiry.end = func(tx *Tx, k Key, now time.Time) bool {
		v := t.Get(tx, k.Values()...)
		return v != nil && end(tx, t, v, now)
	}
	return t
}

// Pruner deletes expired rows in small batches and skips rows that are locked. Until then an
// expired row may still be read, so code that depends on expiry must check the time.
type Pruner struct {
	// DB is the database to prune.
	DB DB

	// Tables lists the tables to prune. Those without an [Expiry] are ignored.
	Tables []*Schema

	// Keep overrides how long rows are retained ([Expiry.After]), by table name. Durations must be
	// positive.
	Keep map[string]time.Duration

	// Batch is the maximum number of rows deleted per table and call. Defaults to 1,000.
	Batch int

	// Clock provides the time for RunOnce. Defaults to the system clock.
	Clock clock.Clock
}

func (p Pruner) validate() error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(p.Keep)) {
		if !slices.ContainsFunc(p.Tables, func(t *Schema) bool { return t.Name == name && t.Expiry != nil }) {
			errs = append(errs, fmt.Errorf("store: Pruner.Keep: table %q is not in Pruner.Tables or has no expiry", name))
		}
		if keep := p.Keep[name]; keep <= 0 {
			errs = append(errs, fmt.Errorf("store: Pruner.Keep[%q] must be positive, got %v", name, keep))
		}
	}
	return errors.Join(errs...)
}

// RunOnce deletes one batch of expired rows from each table by calling [Pruner.Prune] with the
// current time.
func (p Pruner) RunOnce(ctx context.Context) (int, error) {
	p.Clock = cmp.Or(p.Clock, clock.System())
	return p.Prune(ctx, p.Clock.Now())
}

// Prune deletes one batch of expired rows from each table and returns the number of rows deleted,
// including those that a [Table.EndedBy] function updated instead.
func (p Pruner) Prune(ctx context.Context, now time.Time) (n int, err error) {
	if err := p.validate(); err != nil {
		return 0, err
	}
	for _, t := range p.Tables {
		if t.Expiry == nil || t.Expiry.OptIn && p.Keep[t.Name] == 0 {
			continue
		}
		pruned, failed := t.prune(ctx, p.DB, now, cmp.Or(p.Keep[t.Name], t.Expiry.After), cmp.Or(p.Batch, 1000))
		n, err = n+pruned, errors.Join(err, failed)
	}
	return n, err
}

func (s *Schema) prune(ctx context.Context, db DB, now time.Time, after time.Duration, limit int) (int, error) {
	before, at := now.Add(-after).UnixMicro(), s.Order(s.Expiry.Index)[0]
	rows, err := db.List(ctx, List{Table: s, Index: s.Expiry.Index, Limit: limit, MaxBlob: 1})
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
		if r := tx.get(k); r == nil || r[at].Kind == Null || r[at].Int >= before {
			return false // Deleted or renewed since it was listed.
		}
		if s.Expiry.end != nil {
			return s.Expiry.end(tx, k, now)
		}
		tx.put(k, nil)
		return true
	})
	return len(ended), err
}
