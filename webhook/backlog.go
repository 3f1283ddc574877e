package webhook

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/store"
)

// Backlog returns how many of a service's events wait for delivery, up to 1,000, and the earliest
// Event.At among them, which is zero if there are none.
func Backlog(ctx context.Context, db store.DB, service string) (events int64, oldest time.Time, err error) {
	count := func(g *engine.Guard, _ scheduler.Cursor) bool {
		at := g.CreatedAt
		if d, err := codec.Decode[delivery](g.Input); err == nil {
			at = d.At
		}
		if events == 0 || at.Before(oldest) {
			oldest = at
		}
		events++
		return events < scheduler.MaxListed
	}

	err = engine.EachUnresolved(ctx, db, service, Operation, scheduler.Cursor{}, count)
	return events, oldest, err
}
