package scheduler

// This file keeps a turn's copy of the queue's settings fresh, which say whether an operator has paused it.

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
)

// findAndRefresh is [Queue.find]. After a hint it will probably find work, whose claim needs the settings.
// So it reads those at the same time, which saves a round trip.
func (q *Queue[T]) findAndRefresh(ctx context.Context) (sample, error) {
	if !q.wake.TakeHint() || q.settingsAreFresh() {
		return q.find(ctx, q.Clock.Now())
	}

	var settings shared
	var refreshErr error
	refreshed := worker.Meanwhile(q.Clock, func() { settings, refreshErr = q.root().refresh(ctx, q.id()) })
	found, err := q.find(ctx, q.Clock.Now())

	q.Clock.Wait(refreshed)
	if refreshErr == nil { // otherwise isPaused tries again
		q.settings = settings
	}
	return found, err
}

// settingsAreFresh reports whether the cached settings can be used. They last a second, but not beyond a
// failover or a restore, because the next claim must know about lost commits.
func (q *Queue[T]) settingsAreFresh() bool {
	return q.Clock.Now().Sub(q.settings.at) < time.Second && !q.Restore.Superseded(q.settings.database)
}

// isPaused reports whether an operator has paused the queue.
func (q *Queue[T]) isPaused(ctx context.Context) (bool, error) {
	if q.settingsAreFresh() {
		return q.settings.paused, nil
	}

	var err error
	q.settings, err = q.root().refresh(ctx, q.id())
	return q.settings.paused, err
}
