package scheduler

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/store"
)

// Gate tells a loop that does not run on a [Queue] whether an operator has paused it.
type Gate struct {
	Scheduler  *Scheduler
	Kind, Name string

	closed atomic.Bool
	readAt atomic.Int64 // Unix microseconds
}

// Names implements [Source].
func (g *Gate) Names() (kind, name string) { return g.Kind, g.Name }

// Closed reports whether the loop is paused. It reads the setting at most once per second, and only
// if the loop has found work or is paused, so an idle loop costs nothing. If the read fails, the
// last value applies.
func (g *Gate) Closed(ctx context.Context, hasWork bool) bool {
	now := g.Scheduler.Clock.Now()
	matters := hasWork || g.closed.Load()
	outdated := now.Sub(time.UnixMicro(g.readAt.Load())) >= time.Second
	if matters && outdated {
		ctx, cancel := g.Scheduler.Clock.WithTimeout(ctx, time.Second)
		defer cancel()

		if paused, err := g.Scheduler.Paused(ctx, g.Kind, g.Name); err == nil {
			g.closed.Store(paused)
		}
		g.readAt.Store(now.UnixMicro())
	}
	return g.closed.Load()
}

// Key returns the key of the row that [Gate.ClosedIn] reads.
func (g *Gate) Key() store.Key { return g.Scheduler.settingsKey(queueID{g.Kind, g.Name}) }

// ClosedIn reads the setting in tx, an update that began at now, and reports whether the loop is paused.
// That spares [Gate.Closed] its next read.
func (g *Gate) ClosedIn(tx *store.Tx, now time.Time) bool {
	row := queues.Get(tx, g.Key().Values()...)
	paused := row != nil && row.paused

	g.closed.Store(paused)
	g.readAt.Store(now.UnixMicro())
	return paused
}
