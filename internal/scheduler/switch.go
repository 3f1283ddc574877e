package scheduler

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/store"
)

// PauseSwitch tells a loop that does not run on a [Queue] whether an operator has paused it.
type PauseSwitch struct {
	Scheduler  *Scheduler
	Kind, Name string

	paused atomic.Bool
	readAt atomic.Int64 // Unix microseconds
}

// Names implements [Source].
func (p *PauseSwitch) Names() (kind, name string) { return p.Kind, p.Name }

// Paused reports whether the loop is paused. It reads the setting at most once per second, and only
// if the loop has found work or is paused, so an idle loop costs nothing. If the read fails, the
// last value applies.
func (p *PauseSwitch) Paused(ctx context.Context, hasWork bool) bool {
	now := p.Scheduler.Clock.Now()
	matters := hasWork || p.paused.Load()
	outdated := now.Sub(time.UnixMicro(p.readAt.Load())) >= time.Second
	if matters && outdated {
		ctx, cancel := p.Scheduler.Clock.WithTimeout(ctx, time.Second)
		defer cancel()

		if paused, err := p.Scheduler.Paused(ctx, p.Kind, p.Name); err == nil {
			p.paused.Store(paused)
		}
		p.readAt.Store(now.UnixMicro())
	}
	return p.paused.Load()
}

// Key returns the key of the row that [PauseSwitch.PausedIn] reads.
func (p *PauseSwitch) Key() store.Key { return p.Scheduler.settingsKey(queueID{p.Kind, p.Name}) }

// PausedIn reads the setting in tx, an update that began at now, and reports whether the loop is paused.
// That spares [PauseSwitch.Paused] its next read.
func (p *PauseSwitch) PausedIn(tx *store.Tx, now time.Time) bool {
	row := queues.Get(tx, p.Key().Values()...)
	paused := row != nil && row.paused

	p.paused.Store(paused)
	p.readAt.Store(now.UnixMicro())
	return paused
}
