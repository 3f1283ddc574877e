package engine

// A job is an operation that accepts copies, and that gives up where any other would wait for an operator.

import (
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
)

// jobPause is the time between two calls of a job. Twenty calls take about three days.
var jobPause = backoff.Doubling{Min: 5 * time.Second, Max: 10 * time.Hour}

// jobNoEffectLimit is how long a job is retried while it returns NoEffect, which uses up no attempt.
const jobNoEffectLimit = 72 * time.Hour

// jobIsOver reports whether rec is a job that has been attempted without an outcome and may not be
// called again, so that it must give up.
func (e *Engine) jobIsOver(rec *Record, now time.Time) bool {
	if !rec.Job || rec.State != Unknown || rec.hasOutcome() {
		return false
	}
	return !rec.repeatable(rec.Repeat.and(e.config.Repeat), now)
}

// giveUpJob returns the result that ends a job whose calls may have taken effect.
func (e *Engine) giveUpJob(rec *Record, now time.Time) result {
	if rec.GivesUp(now) {
		return result{Finding: e.provider.Expired(), gaveUp: true}
	}
	return result{Finding: e.provider.GaveUp(rec.LastError()), gaveUp: true}
}

// CancelableJob reports whether rec is a job that has no outcome yet. An attempt may be running.
func (rec *Record) CancelableJob() bool { return rec.Job && !rec.hasOutcome() && !rec.State.Final() }

// JobBeganAt returns when a job that has been attempted first ran.
func (rec *Record) JobBeganAt() time.Time {
	if rec.FirstCallBy.IsZero() {
		return rec.FirstCallAt
	}
	// FirstCallAt is reset by each attempt that follows a NoEffect. FirstCallBy was set only once, to
	// jobNoEffectLimit after the first NoEffect.
	return rec.FirstCallBy.Add(-jobNoEffectLimit)
}
