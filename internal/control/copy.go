package control

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/store"
)

// QueuedActions returns the actions of every service that have yet to run.
func QueuedActions(ctx context.Context, db store.DB) (queued []*Action, err error) {
	err = Actions.Each(ctx, db, store.List{Index: scheduler.Index.Name}, func(a *Action) bool {
		queued = append(queued, a)
		return true
	})
	return queued, err
}

// EndInherited fails the queued actions in a copy of a database.
func EndInherited(ctx context.Context, db store.DB, now time.Time) error {
	queued, err := QueuedActions(ctx, db)
	if err != nil {
		return err
	}

	for _, a := range queued {
		a.end(Failed, "discarded, because this database is a copy")
		op := store.Op{Name: "action.inherited", Now: now, Decide: func(tx *store.Tx) error {
			actionTable.Save(tx, a, now)
			return nil
		}}
		if err := db.Update(ctx, op); err != nil {
			return err
		}
	}
	return nil
}
