package scheduler

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A restore or an asynchronous failover loses commits. One row of settings records that for all replicas.
// A loss shows in one of four ways:
//
//   - The driver reports another lineage.
//   - A running process sees the heartbeat counter go back.
//   - A new process finds no recent heartbeat, so no witness was left. That may be mere downtime.
//   - An operator reports it, or the provider has a request that the database lacks.
//
// The second and third need [Scheduler.RequireCheck], because they cost a write every few seconds.

// MarkRestored records that the database has lost commits. Work that was due before now may then
// have been attempted, whatever its row says.
func (s *Scheduler) MarkRestored(ctx context.Context) error {
	now := s.Clock.Now()
	return s.configureDatabase(ctx, func(row *settings) { row.restoredAt, row.closedAt = now, now })
}

// FoundLost is like MarkRestored for a missing request that began at t, unless a known loss explains it.
// It does not restart a recent check, which may be the caller. One that follows a silence is restarted,
// because it has not waited for the calls in flight.
func (s *Scheduler) FoundLost(ctx context.Context, t time.Time) error {
	if s.Lost(t) {
		return nil
	}
	now := s.Clock.Now()
	return s.configureDatabase(ctx, func(row *settings) {
		row.restoredAt = now
		if now.Sub(row.closedAt) > maxSilence {
			row.closedAt = now
		}
	})
}

// Lost reports whether the database may have lost changes to work that began at t. It performs no I/O.
func (s *Scheduler) Lost(t time.Time) bool { return t.UnixMicro() < s.lost.Load() }

// lineage returns a value that changes when the database may have lost commits, as in a failover, or
// "" if the driver cannot tell.
func (s *Scheduler) lineage() string { return core.Lineage(s.DB) }

// recordLineage stores a new lineage without waiting for work. Every later backup then has it, and work
// that becomes due long after a failover does not count as lost in it.
func (s *Scheduler) recordLineage(ctx context.Context, id queueID) error {
	if lineage := s.lineage(); lineage == "" || lineage == s.recorded.Load() {
		return nil
	}
	known, err := s.refresh(ctx, id)
	s.recorded.Store(known.database.lineage)
	return err
}

// current reports whether the driver has seen no failover since known was read.
func (s *Scheduler) current(known shared) bool {
	lineage := s.lineage()
	return lineage == "" || lineage == known.database.lineage
}

// LostBefore returns the time before which due work may lack attempts, as for Queue.Claimed. db may be
// a transaction.
func (s *Scheduler) LostBefore(ctx context.Context, db store.DB) (time.Time, error) {
	if s.Sharded() {
		db = s.DB // the settings are not on the transaction's shard
	}
	rows, err := db.Read(ctx, s.settingsKey(queueID{}))
	if err != nil {
		return time.Time{}, err
	}

	known := s.decode(queueID{}, rows[0])
	if lineage := s.lineage(); lineage != "" && known.lineage != "" && lineage != known.lineage {
		return s.Clock.Now(), nil // no queue has recorded the failover yet
	}
	return known.restoredAt, nil
}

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
	s.Tasks.Add(worker.Loop{Name: "check", Idle: time.Second, Timeout: 6 * time.Hour, Step: func(ctx context.Context) (int, error) {
		return 0, s.runCheck(ctx)
	}})
}

// RequiresCheck reports whether [Scheduler.RequireCheck] was called.
func (s *Scheduler) RequiresCheck() (required bool) {
	s.guard.update(func(g *guard) { required = g.check != nil })
	return required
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
	if err := check(ctx, !closedAt.IsZero()); err != nil {
		return err
	}

	s.guard.update(func(g *guard) { g.view.trusted = true })
	now := s.Clock.Now()
	return s.configureDatabase(ctx, func(row *settings) {
		if !closedAt.IsZero() && row.closedAt.Equal(closedAt) {
			row.closedAt, row.checkedAt = time.Time{}, now
		}
	})
}

// configureDatabase changes the row that describes the database, which counts as a heartbeat.
func (s *Scheduler) configureDatabase(ctx context.Context, change func(*settings)) error {
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()
	defer s.guard.update(func(g *guard) { g.view.at = g.view.at.Add(-viewLasts) })

	now := s.Clock.Now()
	return s.configure(ctx, queueID{}, func(row *settings) {
		change(row)
		row.beats, row.beatAt = row.beats+1, now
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

	id := queueID{kind: "check"}
	read, err := s.refresh(ctx, id)
	row, first := read.database, known.database.service == ""
	rewound := err == nil && row.beats < known.database.beats
	doubt := first || rewound || known.outdated(now)

	var change func(*settings)
	switch silence := now.Sub(row.beatAt); {
	case rewound && row.restoredAt.Before(known.at): // otherwise another process has recorded it
		change = func(row *settings) { row.restoredAt, row.closedAt = now, now }
	case err != nil || !row.closedAt.IsZero():
	case first && row.beats > 0 && silence > maxSilence:
		change = func(row *settings) { row.closedAt = cmp.Or(row.closedAt, row.beatAt) }
	case known.trusted && !doubt && silence >= beatEvery:
		change = func(*settings) {}
	}
	if change != nil {
		if err = s.configureDatabase(ctx, change); err == nil {
			read, err = s.refresh(ctx, id)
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
