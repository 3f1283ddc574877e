package main

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/clock"
)

const (
	sampleInterval = 2 * time.Second

	// A library that does nothing for this long may be waiting for a restart. It outlasts every
	// declared lag, so that the search already shows the calls that the restart recovers.
	stalledAfter = longLag + lagMargin + 10*time.Second

	// New processes get this long to act, even if no work seems to be left.
	startupTime = 10 * time.Second
)

// An outcome is the result of a trial.
type outcome struct {
	tally
	waiting int           // calls that were active at the restart
	took    time.Duration // from the start of the workers until the tally last changed
}

// settle returns the outcome of a trial whose faults are over. Because a library may recover some
// calls only at startup, it restarts the workers once, and counts the calls when they have had time to
// recover. The restart is not meant to be another fault, so settle first waits until the library has
// finished or has made no progress for maxIdle.
func settle(
	ctx context.Context, began time.Time, maxIdle time.Duration,
	read func() (tally, error), restart func() error,
) (outcome, error) {
	w := watcher{read: read, changedAt: time.Now()}

	idle := func() bool { return w.latest.finished() || time.Since(w.changedAt) >= maxIdle }
	if err := w.watchUntil(ctx, idle); err != nil {
		return outcome{}, err
	}
	waiting := w.latest.active

	if err := restart(); err != nil {
		return outcome{}, err
	}
	restartedAt := time.Now()

	recovered := func() bool { return w.latest.finished() && time.Since(restartedAt) >= startupTime }
	if err := w.watchUntil(ctx, recovered); err != nil {
		return outcome{}, err
	}
	return outcome{tally: w.latest, waiting: waiting, took: w.changedAt.Sub(began)}, nil
}

// A watcher samples the tally of a trial.
type watcher struct {
	read      func() (tally, error)
	latest    tally
	changedAt time.Time
}

// watchUntil returns when the condition holds, or [patience] has passed.
func (w *watcher) watchUntil(ctx context.Context, condition func() bool) error {
	deadline := time.Now().Add(patience)
	for time.Now().Before(deadline) {
		if err := clock.System().Sleep(ctx, sampleInterval); err != nil {
			return err
		}
		current, err := w.read()
		if err != nil {
			return err
		}

		// The library and the provider are not read at one instant, so two samples must agree.
		if current != w.latest {
			w.latest = current
			w.changedAt = time.Now()
			continue
		}
		if condition() {
			return nil
		}
	}
	return nil
}
