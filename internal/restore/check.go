package restore

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/worker"
)

const (
	checkTimeout = 6 * time.Hour

	// The task's next turn is expected within these times after a success and after an error.
	nextTurn  = 2 * time.Second
	nextRetry = 15 * time.Second
)

// RequireCheck implements restore.RequireCheck.
func (g *Gate) RequireCheck(check func(ctx context.Context, lost bool) error) {
	g.mu.Lock()
	g.check = check
	g.mu.Unlock()

	g.Tasks.Add(worker.Loop{
		Name:    "check",
		Step:    g.checkStep,
		Idle:    time.Second,
		Timeout: checkTimeout,
		Drain:   g.recordStop,

		// Keep writing heartbeats during a shutdown. Otherwise the next process would mistake a long
		// shutdown for a loss of commits.
		KeepAlive: g.keepAlive,
	})
}

// keepAlive writes a heartbeat if one is due.
func (g *Gate) keepAlive(ctx context.Context) { g.look(ctx) }

// RequiresCheck reports whether [Gate.RequireCheck] was called.
func (g *Gate) RequiresCheck() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.check != nil
}

// AllowCall declares that a call to a provider can last d. A check waits that long after a loss, so that
// it sees the calls that were in flight.
func (g *Gate) AllowCall(d time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.longestCall = max(g.longestCall, d+g.Skew)
}

// checkStep is one step of the background task that runs the application's check for lost commits.
// It reserves the check for this task until its next step is expected, so that requests neither run
// a slow check themselves nor repeat one that fails.
func (g *Gate) checkStep(ctx context.Context) (int, error) {
	g.stopped.Store(false)

	g.reserveCheck(checkTimeout)
	if err := g.runCheck(ctx); err != nil {
		g.reserveCheck(nextRetry)
		return 0, err
	}
	g.reserveCheck(nextTurn)
	return 0, nil
}

func (g *Gate) reserveCheck(d time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.reservedUntil = g.Clock.Now().Add(d)
}

func (g *Gate) checkReserved() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.Clock.Now().Before(g.reservedUntil)
}

// runCheck runs the application's check for lost commits, if the database or this process needs
// one, and records its success so that work can resume. It returns nil without running the check if
// the database is down, or if calls from before the loss may still be in flight.
func (g *Gate) runCheck(ctx context.Context) error {
	g.look(ctx) // refreshes g.view
	g.mu.Lock()
	v := g.view
	check := g.check
	longestCall := g.longestCall
	if v.trusted && !v.state.closed() { // another replica may have passed the check
		g.checkFailure = ""
	}
	g.mu.Unlock()

	if g.passed(v) || v.contact.failed() { // no check is needed, or the database is down
		return nil
	}

	// A call that was in flight during the loss may not show at the provider until it has ended.
	callsEnd := v.state.closedAt.Add(longestCall)
	if g.Clock.Now().Before(callsEnd) {
		return nil
	}

	if err := check(PastGate(ctx), v.state.closed()); err != nil {
		err = clip.Readable(err, clip.PanicError)
		g.mu.Lock()
		g.checkFailure = clip.Error(err)
		g.mu.Unlock()
		return err
	}

	g.mu.Lock()
	g.view.trusted = true
	g.checkFailure = ""
	g.mu.Unlock()

	now := g.Clock.Now()
	return g.write(ctx, func(s *State) { s.reopen(v.state.closedAt, now) })
}

// bridgeSilence notes that a process is running, although it may write no heartbeat because its check has
// not passed. Otherwise a restart during an outage of the provider would count as a possible loss.
//
// It only postpones a silence that is still too short for a backup. It leaves the counter alone, and stores
// a time in the past, because other processes gain trust from a higher counter or a recent heartbeat.
func (g *Gate) bridgeSilence(ctx context.Context, found State, now time.Time) {
	seenAt := now.Add(-recentBeat - g.Skew)
	isDue := func(s *State) bool {
		return !s.closed() && seenAt.Sub(s.beatAt) >= beatEvery && now.Sub(s.beatAt) <= maxSilence
	}
	if !isDue(&found) {
		return
	}

	// The next read tries again. A database that rejects writes must not keep the check from running.
	_ = g.Row.Update(ctx, func(s *State) {
		if isDue(s) {
			s.beatAt = seenAt
		}
	})
}

// recordStop runs at shutdown, and writes a last heartbeat that is marked as a clean stop. The next
// process then does not mistake the lack of heartbeats for a loss of commits. It still runs the
// application's check, because the database may be a backup that was taken after the stop.
func (g *Gate) recordStop(ctx context.Context) {
	const notRecorded = "cannot record the shutdown; the next start may take it for a loss of commits"

	ctx = context.WithoutCancel(ctx)
	v := g.look(ctx)
	if v.contact.failed() {
		g.Logger.Warn(notRecorded, "error", "the database is unavailable")
		return
	}
	if !g.passed(v) {
		return
	}

	g.stopped.Store(true)
	if err := g.write(ctx, heartbeatOnly); err != nil {
		g.Logger.Warn(notRecorded, "error", err)
	}
}
