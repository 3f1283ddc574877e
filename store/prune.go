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

// Expiry says when rows of a table are not needed any more.
type Expiry struct {
	// Index orders the rows by a time. One without that time stays.
	Index string
	// After is how long after that time a row may go.
	After time.Duration
	// OptIn leaves the rows unless Pruner.Keep names their table: they also keep something from
	// happening twice, and only their program knows for how long anybody may ask for it again.
	OptIn bool

	end func(tx *Tx, key Key, now time.Time) bool
}

// Expires lets the table's rows go some day.
func (t *Table[T]) Expires(e Expiry) *Table[T] {
	t.Expiry = &e
	return t
}

// EndedBy lets end decide whether a row that has expired goes, and do it, instead of deleting it. One
// that stays takes a place in every batch until it goes.
func (t *Table[T]) EndedBy(end func(tx *Tx, t *Table[T], v *T, now time.Time) bool) *Table[T] {
	t.Expiry.end = func(tx *Tx, k Key, now time.Time) bool {
		v := t.Get(tx, k.Values()...)
		return v != nil && end(tx, t, v, now)
	}
	return t
}

// Pruner deletes what has expired, of every concept, in small batches that wait for nobody's lock.
// It only frees space: whether a record has expired is judged when it is read.
//
//	worker.Loop{Name: "clean-up", Idle: time.Minute, Step: store.Pruner{DB: db, Tables: inbox.Tables()}.RunOnce}
type Pruner struct {
	// DB and Tables are what the program opened.
	DB     DB
	Tables []*Schema
	// Keep is how long rows of a table are kept, by the table's name, where that is not to be the
	// table's own default.
	Keep map[string]time.Duration
	// Batch is how many rows of a table one step deletes at most. Defaults to 1,000.
	Batch int
	// Clock is the time of RunOnce. Defaults to clock.System().
	Clock clock.Clock
}

// validate refuses to keep what never goes, or no table of the program.
func (p Pruner) validate() error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(p.Keep)) {
		if !slices.ContainsFunc(p.Tables, func(t *Schema) bool { return t.Name == name && t.Expiry != nil }) {
			errs = append(errs, fmt.Errorf("store: Pruner.Keep names %q, which is no table whose rows expire", name))
		}
		if keep := p.Keep[name]; keep <= 0 {
			errs = append(errs, fmt.Errorf("store: Pruner.Keep of %s must be positive, got %v", name, keep))
		}
	}
	return errors.Join(errs...)
}

// RunOnce is Prune for a loop.
func (p Pruner) RunOnce(ctx context.Context) (int, error) {
	p.Clock = cmp.Or(p.Clock, clock.System())
	return p.Prune(ctx, p.Clock.Now())
}

// Prune deletes a batch of each table, and returns how many rows.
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
	rows, err := db.List(ctx, List{Table: s, Index: s.Expiry.Index, Limit: limit})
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
		if r := tx.get(k); r == nil || r[at].Kind == Null || r[at].Int >= before { // somebody has begun anew meanwhile
			return false
		}
		if s.Expiry.end != nil {
			return s.Expiry.end(tx, k, now)
		}
		tx.put(k, nil)
		return true
	})
	return len(ended), err
}
