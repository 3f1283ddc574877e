package store

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// ShortWait is the lock timeout for work that should give up quickly: a transaction shared by
// several callers' updates, where waiting would delay them all, and background work, which can run
// later.
const ShortWait = 100 * time.Millisecond

// InParts calls do with the whole list and, if that fails with CodeTooLarge, recursively with each
// half. It stops at the first other error. Parts that succeeded are not undone.
func InParts[T any](list []T, do func(part []T) error) error {
	err := do(list)
	if len(list) < 2 || retrytype.CodeOf(err) != retrytype.CodeTooLarge {
		return err
	}
	half := len(list) / 2
	if err := InParts(list[:half], do); err != nil {
		return err
	}
	return InParts(list[half:], do)
}

// Sweep calls change for each key, commits the writes, and returns the keys for which change
// returned true. It is meant for background work and sets [Op.Wait] to [ShortWait]. A row that is locked,
// as by another replica's sweep, may look absent to change; see [Op.SkipLocked]. Sweep tries one
// transaction first, and after a conflict one per row.
// Like [Op.Decide], change may run several times.
func Sweep(
	ctx context.Context, db DB, now time.Time, keys []Key, change func(*Tx, Key) bool,
) (changed []Key, err error) {
	err = InParts(keys, func(part []Key) error {
		done, err := sweep(ctx, db, now, part, change)
		changed = append(changed, done...)
		return err
	})
	return changed, err
}

// sweep implements [Sweep] for keys that fit in one transaction. After a conflict it retries each
// key in a separate transaction, so that one contended row does not hold up the others.
func sweep(
	ctx context.Context, db DB, now time.Time, keys []Key, change func(*Tx, Key) bool,
) (changed []Key, _ error) {
	if len(keys) == 0 {
		return nil, nil
	}

	// Decide writes to decided rather than to the result changed. If ctx is canceled, Decide may still
	// be running on another goroutine when sweep returns, and the two would race.
	var decided []Key
	op := Op{Now: now, Reads: keys, Wait: ShortWait, SkipLocked: true}
	op.Decide = func(tx *Tx) error {
		decided = slices.DeleteFunc(slices.Clone(keys), func(k Key) bool { return !change(tx, k) })
		return nil
	}
	err := db.Update(ctx, op)
	switch {
	case err == nil:
		return decided, nil
	case retrytype.CodeOf(err) != retrytype.CodeConflict:
		return nil, err
	case len(keys) == 1: // Another transaction has this row. Leave it to a later sweep.
		return nil, nil
	}
	for i := range keys {
		one, err := sweep(ctx, db, now, keys[i:i+1], change)
		changed = append(changed, one...)
		if err != nil {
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
