package engine

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/store"
)

// inheritedRetention is how long a copy keeps the input of voided work. A tool does not know the
// application's setting.
const inheritedRetention = 30 * 24 * time.Hour

// Inherited returns the keys of every service's unfinished operations and sagas, listed failures and debts.
func Inherited(ctx context.Context, db store.DB) (keys []store.Key, err error) {
	list := store.List{Index: scheduler.Index.Name, MaxBlob: maxListedBlob}
	err = recordTable.Each(ctx, db, list, func(row *recordRow) bool {
		if row.record.hasWork() {
			keys = append(keys, recordTable.At(store.S(row.record.ID)))
		}
		return true
	})
	return keys, err
}

func (rec *Record) hasWork() bool { return !rec.State.Final() || rec.NeedsReview || rec.SagaIsOpen() }

// EndInherited ends the records of [Inherited] in a copy of a database, without running any hook. Their
// calls belong to the original, so here the unfinished ones become VOID. Their keys stay used.
func EndInherited(ctx context.Context, db store.DB, keys []store.Key, action *Evidence) error {
	end := func(part []store.Key) error {
		op := store.Op{Name: "operation.inherited", Now: action.At, Reads: part}
		op.Decide = func(tx *store.Tx) error {
			for _, key := range part {
				c := change{Records: new(Records), tx: tx, now: action.At, row: recordTable.Get(tx, key.Values()...)}
				c.Retention = inheritedRetention
				c.endInherited(action)
			}
			return nil
		}
		return db.Update(ctx, op)
	}

	for range 2 {
		// There are two passes, because a PENDING record becomes UNKNOWN in the first and VOID in the
		// second.
		for batch := range slices.Chunk(keys, ScanPage) {
			if err := store.InParts(batch, end); err != nil {
				return err
			}
		}
	}
	return nil
}

// endInherited moves a record in a copy of a database one step toward its end, without running any
// hook. PENDING becomes UNKNOWN, other unfinished records become VOID, and a failure that awaits
// review is dismissed. action is added to the audit trail of the last two.
func (c *change) endInherited(action *Evidence) {
	if c.row == nil || !c.row.record.hasWork() {
		return
	}

	// No status describes a saga that was abandoned halfway, so clear the status. That also keeps the
	// saga from being canceled.
	rec := &c.row.record
	if rec.SagaIsOpen() {
		rec.SagaStatus, rec.owedUndos = "", ""
		c.schedulePruning(0)
	}

	switch {
	case rec.State == Pending:
		rec.becomeUnknown()
	case rec.State == Scheduled, rec.State == Unknown:
		c.move(voidCopyParams(action, c.now))
	case rec.NeedsReview:
		c.note(action)
		c.row.dismiss()
	}
	c.put()
}
