package store

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// ShortWait is how long an operation waits for a lock when others wait for it meanwhile, or when
// it can as well be done later.
const ShortWait = 100 * time.Millisecond

// InParts does what needs no single transaction: all of a list at once, or, when that is TooLarge, its
// halves, each in the same way. An error ends it; what was done before stays.
func InParts[T any](list []T, do func(part []T) error) error {
	err := do(list)
	if len(list) < 2 || core.CodeOf(err) != core.CodeTooLarge {
		return err
	}
	half := len(list) / 2
	if err := InParts(list[:half], do); err != nil {
		return err
	}
	return InParts(list[half:], do)
}

// Sweep changes rows that nobody waits for, in small transactions that wait for nobody: change
// looks at one row and reports whether it has changed it. Together, unless somebody holds one of
// them: then each alone, and what is held is left for the next time. It returns what has changed.
func Sweep(ctx context.Context, db DB, now time.Time, keys []Key, change func(*Tx, Key) bool) (changed []Key, err error) {
	err = InParts(keys, func(part []Key) error {
		done, err := sweep(ctx, db, now, part, change)
		changed = append(changed, done...)
		return err
	})
	return changed, err
}

func sweep(ctx context.Context, db DB, now time.Time, keys []Key, change func(*Tx, Key) bool) (changed []Key, _ error) {
	if len(keys) == 0 {
		return nil, nil
	}
	var decided []Key // not the result: a decision may still run when its caller has stopped waiting
	err := db.Update(ctx, Op{Now: now, Reads: keys, Wait: ShortWait, Decide: func(tx *Tx) error {
		decided = slices.DeleteFunc(slices.Clone(keys), func(k Key) bool { return !change(tx, k) })
		return nil
	}})
	switch {
	case err == nil:
		return decided, nil
	case core.CodeOf(err) != core.CodeConflict:
		return nil, err
	case len(keys) == 1:
		return nil, nil
	}
	for i := range keys {
		one, err := sweep(ctx, db, now, keys[i:i+1], change)
		if changed = append(changed, one...); err != nil {
			return changed, err
		}
	}
	return changed, nil
}

// Empty deletes every row of the tables.
func Empty(ctx context.Context, db DB, tables []*Schema) error {
	for _, t := range tables {
		for {
			rows, err := db.List(ctx, List{Table: t, Limit: 500})
			if err != nil {
				return err
			}
			if len(rows) == 0 {
				break
			}
			err = InParts(rows, func(part []Row) error {
				return db.Update(ctx, Op{Decide: func(tx *Tx) error {
					for _, r := range part {
						tx.drop(t.Of(r))
					}
					return nil
				}})
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}
