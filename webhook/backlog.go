package webhook

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/store"
)

// Backlog returns how many of a service's events wait for delivery, up to 1,000, and the Event.At of
// the one that was published first, which is zero if there are none.
func Backlog(ctx context.Context, db store.DB, service string) (events int64, oldest time.Time, err error) {
	var first *engine.Record
	count := func(rec *engine.Record, _ scheduler.Cursor) bool {
		if first == nil || rec.CreatedAt.Before(first.CreatedAt) {
			first = rec
		}
		events++
		return events < scheduler.MaxListed
	}
	err = engine.EachUnresolved(ctx, engine.WithoutInputs(db), service, Operation, scheduler.Cursor{}, count)
	if err != nil || first == nil {
		return 0, time.Time{}, err
	}

	// Event.At is in the input, which the scan left out. If that cannot be read, the time at which
	// the record was created stands in for it.
	whole, err := engine.ReadRecord(ctx, db, first.ID)
	if err != nil || whole == nil {
		return events, first.CreatedAt, err
	}
	if d, err := codec.Decode[delivery](whole.Input); err == nil {
		return events, d.At, nil
	}
	return events, first.CreatedAt, nil
}
