package scheduler

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// checkID is the queue that is read along with the row that describes the database.
var checkID = queueID{kind: "check"}

const (
	beatEvery  = 2 * time.Second
	maxSilence = time.Minute            // after this long without a heartbeat, the database may be a backup
	viewLasts  = 250 * time.Millisecond // how long a process relies on what it has read
	maxOutage  = 5 * time.Second        // a longer outage may have been a failover that lost no heartbeat
)

// guard is a process's part in keeping work away from a database that has not been checked.
type guard struct {
	mu     sync.Mutex
	check  func(ctx context.Context, lost bool) error
	settle time.Duration // the longest call
	view   view

	lossless bool // see [Scheduler.TrustFailovers]
	stopped  bool // Client.Run has ended in good order
}

// view is what a process knows about its database.
type view struct {
	shared
	failed bool // the latest read failed

	// trusted is set once the process has run the check, or seen a heartbeat from one that has. It has
	// been waiting for either since doubtedAt.
	trusted   bool
	doubtedAt time.Time
}

// outdated reports whether the process has been without its database long enough to miss a loss.
func (v view) outdated(now time.Time) bool {
	away := now.Sub(v.at)
	return away > maxSilence || v.failed && away > maxOutage
}

func (g *guard) update(change func(*guard)) view {
	g.mu.Lock()
	defer g.mu.Unlock()
	change(g)
	return g.view
}

// AllowCall declares that a call to a provider can last d. A check waits that long after a loss, so that
// it sees the calls that were in flight.
func (s *Scheduler) AllowCall(d time.Duration) {
	s.guard.update(func(g *guard) { g.settle = max(g.settle, d+s.Skew) })
}

// RequireCheck implements retryproof.Client.RequireCheck.
func (s *Scheduler) RequireCheck(check func(ctx context.Context, lost bool) error) {
	s.guard.update(func(g *guard) { g.check = check })
	s.Tasks.Add(worker.Loop{
		Name:    "check",
		Idle:    time.Second,
		Timeout: 6 * time.Hour,
		Drain:   s.recordStop,
		Step: func(ctx context.Context) (int, error) {
			s.guard.update(func(g *guard) { g.stopped = false })
			return 0, s.runCheck(ctx)
		},
	})
}

// recordStop marks the last heartbeat, so that the silence that follows is not taken for a loss. The
// next process still runs the check, because a backup may have been taken during that silence.
func (s *Scheduler) recordStop(ctx context.Context) {
	v := s.look(ctx)
	if v.failed || !s.passed(v) {
		return
	}

	s.guard.update(func(g *guard) { g.stopped = true })
	if err := s.configureDatabase(ctx, func(*settings) {}); err != nil {
		s.Logger.Warn("cannot record the shutdown; the next start may take it for a loss of commits", "error", err)
	}
}

// TrustFailovers implements retryproof.Config.LosslessFailovers.
func (s *Scheduler) TrustFailovers() {
	s.guard.update(func(g *guard) { g.lossless = true })
	s.Tasks.Add(worker.Loop{Name: "heartbeat", Idle: time.Second, Step: func(ctx context.Context) (int, error) {
		s.look(ctx)
		return 0, nil
	}})
}

// RequiresCheck reports whether [Scheduler.RequireCheck] was called.
func (s *Scheduler) RequiresCheck() (required bool) {
	s.guard.update(func(g *guard) { required = g.check != nil })
	return required
}

type pastGateKey struct{}

// PastGate marks ctx as that of code which the check may be waiting for.
func PastGate(ctx context.Context) context.Context {
	return context.WithValue(ctx, pastGateKey{}, true)
}

// ErrUnchecked is the cause with which [Scheduler.Admit] rejects work in a transaction.
var ErrUnchecked = errors.New("a transaction cannot wait for the check")

// Admit is the gate of every entry point that trusts an operation's record, or its absence. It
// returns CodeUnavailable while the database needs a check.
//
// tx is the application's transaction, or nil. With one, Admit neither waits nor takes another
// connection, because the check may need the last one.
func (s *Scheduler) Admit(ctx context.Context, tx store.DB) error {
	if !s.RequiresCheck() || ctx.Value(pastGateKey{}) != nil {
		return nil
	}
	if tx == nil {
		return s.Checked(ctx)
	}

	v, now := s.guard.update(func(*guard) {}), s.Clock.Now()
	recent := now.Sub(v.at) < beatEvery && s.passed(v)
	v.trusted = v.trusted && !v.outdated(now)

	// The settings are not on the shard of a transaction.
	if !recent && !s.Sharded() {
		row, err := s.readDatabase(ctx, tx)
		if err != nil {
			return err
		}

		// A new process relies on the heartbeat of a checked one. Without any, no call was ever made.
		watched := row.beats == 0 || now.Sub(row.beatAt) < 2*beatEvery
		rewound := row.beats < v.database.beats
		v.database, v.trusted = *row, (v.trusted || watched) && !rewound
	}

	if s.verdict(v) != nil {
		return unchecked(ErrUnchecked)
	}
	return nil
}

// Checked is like [Scheduler.Open], but gives a new process time to gain trust, so that a rolling restart
// rejects no request. Outside Client.Run, it runs the check itself.
func (s *Scheduler) Checked(ctx context.Context) error {
	if !s.RequiresCheck() {
		return nil
	}

	if !s.Tasks.Running() {
		if err := s.runCheck(ctx); err != nil {
			return unchecked(err)
		}
	}
	for {
		v := s.look(ctx)
		starting := !v.trusted && v.database.closedAt.IsZero() && s.Clock.Now().Sub(v.doubtedAt) < 2*beatEvery
		if !starting || !s.Tasks.Running() || s.Clock.Sleep(ctx, viewLasts/10) != nil {
			return s.verdict(v)
		}
	}
}

// Open returns CodeUnavailable while the database needs a check.
func (s *Scheduler) Open(ctx context.Context) error {
	if !s.RequiresCheck() {
		return nil
	}
	return s.verdict(s.look(ctx))
}

func (s *Scheduler) verdict(v view) error {
	if s.passed(v) && (s.Veto == nil || !s.Veto()) {
		return nil
	}
	return unchecked(nil)
}

// unchecked returns an error with an unknown outcome, because an earlier request may have run.
func unchecked(cause error) error {
	return &retrytype.Error{
		Code:       retrytype.CodeUnavailable,
		Message:    "the database may have lost recent requests and has not been checked yet",
		Hint:       "retry with the same key",
		RetryAfter: 2 * time.Second,
		Err:        cause,
	}
}

func (s *Scheduler) passed(v view) bool {
	return v.trusted && v.database.closedAt.IsZero() && s.current(v.shared)
}

// runCheck runs the check if it is due, and records its success unless there has been another loss since.
func (s *Scheduler) runCheck(ctx context.Context) error {
	s.look(ctx)
	var check func(context.Context, bool) error
	var settle time.Duration
	v := s.guard.update(func(g *guard) { check, settle = g.check, g.settle })

	closedAt := v.database.closedAt
	if s.passed(v) || v.failed || s.Clock.Now().Before(closedAt.Add(settle)) {
		return nil
	}
	if err := check(PastGate(ctx), !closedAt.IsZero()); err != nil {
		return err
	}

	s.guard.update(func(g *guard) { g.view.trusted = true })
	now := s.Clock.Now()
	return s.configureDatabase(ctx, func(row *settings) {
		if closedAt.IsZero() || !row.closedAt.Equal(closedAt) {
			return
		}
		row.closedAt = time.Time{}

		followsLoss := row.status != lossRuledOut && !row.recordedAt.Before(closedAt)
		if followsLoss {
			row.checkedAt = now
		}
	})
}

// configureDatabase changes the row that describes the database, which counts as a heartbeat.
func (s *Scheduler) configureDatabase(ctx context.Context, change func(*settings)) error {
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()
	defer s.guard.update(func(g *guard) { g.view.at = g.view.at.Add(-viewLasts) })

	var stopped bool
	s.guard.update(func(g *guard) { stopped = g.stopped })

	now := s.Clock.Now()
	return s.configure(ctx, func(row *settings) {
		change(row)
		row.beats, row.beatAt, row.stopped = row.beats+1, now, stopped
	})
}

// look returns a recent view. If the database is down it returns the last one, so that retries can still
// be answered from a key store.
func (s *Scheduler) look(ctx context.Context) view {
	known, now := s.guard.update(func(*guard) {}), s.Clock.Now()
	if now.Sub(known.at).Abs() < viewLasts && s.current(known.shared) {
		return known
	}
	ctx, cancel := s.Clock.WithTimeout(core.WithValuesOf(ctx), beatEvery)
	defer cancel()

	read, err := s.refresh(ctx, checkID)
	row, first := read.database, known.database.service == ""
	rewound := err == nil && row.beats < known.database.beats
	doubt := first || rewound || known.outdated(now)

	var change func(*settings)
	switch silence := now.Sub(row.beatAt); {
	case err != nil:
	case rewound && row.restoredAt.Before(known.at):
		change = func(row *settings) { row.lose(lossProven, now) }
	case rewound: // it has been recorded, but perhaps only as a new lineage
		change = func(row *settings) { row.status = lossProven }
	case first && row.closedAt.IsZero() && row.beats > 0 && silence > maxSilence:
		change = func(row *settings) { row.closeAfterSilence(now) }
	case silence >= beatEvery && s.mayBeat(&row, known, doubt):
		change = func(*settings) {}
	}
	if change != nil {
		if err = s.configureDatabase(ctx, change); err == nil {
			read, err = s.refresh(ctx, checkID)
		}
	}

	return s.guard.update(func(g *guard) {
		v := &g.view
		if v.failed = err != nil; err == nil {
			v.shared, v.at = read, now
		}
		if doubt && (err == nil || rewound) {
			v.trusted, v.doubtedAt = false, now
		} else if err == nil && row.beats > known.database.beats {
			v.trusted = true
		}
	})
}

// mayBeat reports whether this process may write a heartbeat, which other replicas take for a passed check.
func (s *Scheduler) mayBeat(row *settings, known view, doubt bool) bool {
	if !s.RequiresCheck() {
		return true
	}
	trusted := known.trusted && !doubt
	return trusted && row.closedAt.IsZero()
}

// closeAfterSilence requires a check of a database that no process has watched for some time.
func (s *settings) closeAfterSilence(now time.Time) {
	if !s.closedAt.IsZero() {
		return
	}
	s.closedAt = s.beatAt
	if !s.stopped {
		s.notice(lossPossible, now)
	}
}
