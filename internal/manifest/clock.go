package manifest

import "time"

// Every running process overwrites Manifest.RunAt with its own time, so a value in the future shows
// that two clocks differ. It does not show which is wrong. The evidence therefore lasts only while the
// other process keeps renewing it, and must not decide anything permanently.

// lead is the latest evidence that another process's clock is ahead.
type lead struct {
	runAt  time.Time // by that clock
	seenAt time.Time // by this one
}

// at returns how far the other clock was ahead, or zero if that observation is older than LiveFor.
func (l lead) at(now time.Time) time.Duration {
	if now.Sub(l.seenAt).Abs() >= LiveFor {
		return 0
	}
	return l.runAt.Sub(l.seenAt)
}

// ClockLead returns how far another running process's clock is known to be ahead, or zero. It performs
// no I/O.
func (k *Keeper) ClockLead() time.Duration { return k.snapshot().lead.at(k.Clock.Now()) }

// compareClock detects a replica whose clock is ahead. runAt is the time that a running process has
// last written to the manifest. If that is a new value well in the future, it is logged and kept
// for [Keeper.ClockLead].
func (k *Keeper) compareClock(runAt time.Time) {
	now := k.Clock.Now()
	if runAt.Sub(now) < RenewEvery {
		return
	}

	renewed := false
	k.update(func(s *state) {
		renewed = !runAt.Equal(s.lead.runAt)
		if renewed {
			s.lead = lead{runAt: runAt, seenAt: now}
		}
	})
	if renewed {
		k.Logger.Error("another replica's clock is ahead of this one; correct the one that is wrong",
			"ahead_by", runAt.Sub(now))
	}
}
