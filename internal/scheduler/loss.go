package scheduler

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A restore or an asynchronous failover loses commits. One row of settings records that for all
// replicas. Most signs show only that a loss is possible, so an operator can rule it out:
//
//   - The driver reports another lineage.
//   - A new process finds no recent heartbeat, although the last process did not shut down.
//   - An operator reports a restore.
//
// Two signs prove it:
//
//   - A running process sees the heartbeat counter go back.
//   - The provider has a call that the database lacks.
//
// Heartbeats cost a write every few seconds, so they need [Scheduler.RequireCheck] or
// [Scheduler.TrustFailovers].

// lossStatus is what is known about the latest loss. The values are stored.
type lossStatus string

const (
	lossPossible lossStatus = "possible"
	lossReported lossStatus = "reported"
	lossProven   lossStatus = "proven"
	lossRuledOut lossStatus = "ruled-out"
)

// Loss is what a database records about the commits that it may have lost.
type Loss struct {
	status     lossStatus
	recordedAt time.Time // when the latest loss was noticed or ruled out
	alerted    bool      // operators have been alerted to the work that it holds

	restoredAt time.Time // work that was due before this may lack attempts
	checkedAt  time.Time // when the database last passed the check that follows a loss
	certainAt  time.Time // the end of the latest loss that can no longer be ruled out
}

func (l *Loss) columns(c *store.Columns) {
	store.Text(c, "loss_status", &l.status)
	c.Time("loss_recorded_at", &l.recordedAt)
	c.Bool("loss_alerted", &l.alerted)
	c.Time("restored_at", &l.restoredAt)
	c.Time("checked_at", &l.checkedAt)
	c.Time("loss_certain_at", &l.certainAt)
}

func (l Loss) end() time.Time { return later(l.restoredAt, l.checkedAt) }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// MayHaveRun reports whether work that was due at t may have had attempts that its row lacks.
func (l Loss) MayHaveRun(t time.Time) bool { return t.Before(l.restoredAt) }

// RuledOut reports whether an operator has ruled out every loss since t.
func (l Loss) RuledOut(t time.Time) bool {
	return l.status == lossRuledOut && !t.Before(l.end()) && !t.After(l.recordedAt)
}

// Proven reports whether there is proof of the latest loss, so that no operator can rule it out.
func (l Loss) Proven() bool { return l.status == lossProven }

// notice begins a new loss. Ruling that out must not release the work of an earlier restore.
func (l *Loss) notice(status lossStatus, now time.Time) {
	if l.status == lossProven || l.status == lossReported {
		l.certainAt = l.end()
	}
	l.status, l.recordedAt, l.alerted = status, now, false
}

// lose records a loss that has just ended, after which the database needs a check.
func (s *settings) lose(status lossStatus, now time.Time) {
	s.notice(status, now)
	s.restoredAt, s.closedAt = now, now
}

// MarkRestored records an operator's report of a restore. Work that was due before now may then have
// been attempted, whatever its row says.
func (s *Scheduler) MarkRestored(ctx context.Context) error {
	now := s.Clock.Now()
	return s.configureDatabase(ctx, func(row *settings) { row.lose(lossReported, now) })
}

// FoundLost records the proof of a loss: the database lacks a call that began at t.
//
// It does not restart a recent check, which may be the caller. One that follows a silence is
// restarted, because it has not waited for the calls in flight.
func (s *Scheduler) FoundLost(ctx context.Context, t time.Time) error {
	if s.Loss().status == lossProven && s.Lost(t) {
		return nil
	}

	now := s.Clock.Now()
	err := s.configureDatabase(ctx, func(row *settings) {
		s.followLineage(row, s.lineage(), now)
		switch {
		case t.Before(row.certainAt):
		case row.MayHaveRun(t):
			row.status = lossProven
		case t.Before(row.checkedAt):
			row.status, row.restoredAt = lossProven, row.checkedAt
		case now.Sub(row.closedAt) > maxSilence:
			row.lose(lossProven, now)
		default:
			row.notice(lossProven, now)
			row.restoredAt = now
		}
	})
	if err != nil {
		return err
	}

	_, err = s.ReadLoss(ctx) // the hooks of the rebuilt request run next
	return err
}

// RuleOutLoss records an operator's statement, made at the given time, that the database has lost
// nothing. It is safe to repeat. A check that is due still runs, and may prove the operator wrong.
func (s *Scheduler) RuleOutLoss(ctx context.Context, statedAt time.Time) (Loss, error) {
	// The statement itself may have come back with a backup, so a new lineage is recorded first.
	if _, err := s.ReadLoss(ctx); err != nil {
		return Loss{}, err
	}

	err := s.configure(ctx, func(row *settings) {
		refutable := row.status == lossPossible || row.status == lossReported
		if refutable && !row.recordedAt.After(statedAt) {
			row.status, row.recordedAt = lossRuledOut, later(statedAt, row.end())
			row.restoredAt, row.checkedAt = row.certainAt, time.Time{}
		}
	})
	if err != nil {
		return Loss{}, err
	}

	loss, err := s.ReadLoss(ctx)
	if err != nil {
		return Loss{}, err
	}
	switch loss.status {
	case "", lossRuledOut:
		return loss, nil
	case lossProven:
		return Loss{}, errLossProven
	default:
		return Loss{}, errLaterLoss
	}
}

var (
	errLossProven = &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeStateChanged,
		Message: "commits were lost: the provider had a call that the database lacked, or the heartbeat counter went back",
		Hint:    "check each held operation with the provider, then record its outcome or call again",
	}
	errLaterLoss = &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeStateChanged,
		Message: "a failover or restore was noticed after this action was submitted",
		Hint:    "if that has lost nothing either, submit the action again",
	}
)

// AlertOnce calls alert, unless a replica has done so since the latest loss.
func (s *Scheduler) AlertOnce(ctx context.Context, alert func()) error {
	if s.Loss().alerted {
		return nil
	}

	var first atomic.Bool // the update may outlive this call
	err := s.root().configure(ctx, func(row *settings) {
		first.Store(!row.alerted)
		row.alerted = true
	})

	// After an unconfirmed commit, a second alert is better than none.
	if first.Load() && retrytype.OutcomeOf(err) != retrytype.NotDone {
		alert()
	}
	return err
}

// ReadLoss returns what the database records now.
func (s *Scheduler) ReadLoss(ctx context.Context) (Loss, error) {
	ctx, cancel := s.Clock.WithTimeout(core.WithValuesOf(ctx), storeTimeout)
	defer cancel()

	known, err := s.root().refresh(ctx, checkID)
	return known.database.Loss, err
}

// Loss returns what this process has last read. It performs no I/O.
func (s *Scheduler) Loss() Loss {
	if known := s.root().latest.Load(); known != nil {
		return known.database.Loss
	}
	return Loss{}
}

// Lost reports whether the database may have lost changes to work that began at t. It performs no I/O.
func (s *Scheduler) Lost(t time.Time) bool { return t.Before(s.Loss().end()) }

// MayBeLost is like [Scheduler.Lost], but allows for a loss that this process has yet to read about.
func (s *Scheduler) MayBeLost(t time.Time) bool {
	known := s.latest.Load()
	if known == nil {
		return t.Before(s.StartedAt) || s.lineage() != ""
	}
	return !s.current(*known) || s.Lost(t)
}

// lineage returns a value that changes when the database may have lost commits, as in a failover, or
// "" if the driver cannot tell.
func (s *Scheduler) lineage() string { return core.Lineage(s.DB) }

// recordLineage stores a new lineage without waiting for work. Every later backup then has it, and work
// that becomes due long after a failover does not count as lost in it.
func (s *Scheduler) recordLineage(ctx context.Context, id queueID) error {
	known := s.latest.Load()
	if known != nil && s.current(*known) || s.Shard != "" && s.lineage() == "" {
		return nil
	}
	_, err := s.refresh(ctx, id)
	return err
}

// current reports whether the driver has seen no failover since known was read.
func (s *Scheduler) current(known shared) bool {
	lineage := s.lineage()
	return lineage == "" || lineage == known.database.lineage
}

// superseded reports whether this process has learned of a loss, or of its end, since known was read.
func (s *Scheduler) superseded(known shared) bool {
	return !s.current(known) || !s.Loss().restoredAt.Equal(known.database.restoredAt)
}

// followLineage updates row for the lineage that the driver reports.
func (s *Scheduler) followLineage(row *settings, lineage string, now time.Time) {
	if lineage == "" || lineage == row.lineage {
		return
	}
	if row.lineage != "" && !s.sawLosslessFailover(row, now) {
		row.lose(lossPossible, now)
	}
	row.lineage = lineage
}

// sawLosslessFailover reports whether row comes from a standby that the deployment has declared
// lossless. A point-in-time recovery changes the lineage too. So this process must have been watching
// the former primary, and the new one must have a recent heartbeat and all those that it saw there.
func (s *Scheduler) sawLosslessFailover(row *settings, now time.Time) bool {
	var declared bool
	seen := s.root().guard.update(func(g *guard) { declared = g.lossless })

	watching := seen.database.lineage == row.lineage && now.Sub(seen.at) <= maxSilence
	complete := row.beats >= seen.database.beats && now.Sub(row.beatAt) <= maxSilence
	return declared && watching && complete
}

// LostBefore returns the time before which due work may lack attempts, as for Queue.Claimed. db may be
// a transaction.
func (s *Scheduler) LostBefore(ctx context.Context, db store.DB) (time.Time, error) {
	row, err := s.readDatabase(ctx, db)
	if err != nil {
		return time.Time{}, err
	}
	return row.restoredAt, nil
}

// readDatabase reads the row that describes the database, with any failover that no queue has
// recorded yet. db may be a transaction.
func (s *Scheduler) readDatabase(ctx context.Context, db store.DB) (*settings, error) {
	if s.Sharded() {
		db = s.DB // the settings are not on the transaction's shard
	}
	rows, err := db.Read(ctx, s.settingsKey(queueID{}))
	if err != nil {
		return nil, err
	}

	row := s.decode(queueID{}, rows[0])
	s.followLineage(row, s.lineage(), s.Clock.Now())
	return row, nil
}
