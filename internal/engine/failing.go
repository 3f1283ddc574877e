package engine

import (
	"cmp"
	"log/slog"
	"strings"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/failing"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// failureLogs limit the lines that every record of a backlog could cause. Each kind has a separate
// limit, so that a frequent one does not hide the others.
type failureLogs struct{ attempts, hooks, ends, delays, hangs, searches, losses failing.Log }

func (e *Engine) limited(log *failing.Log) *slog.Logger {
	return log.Limit(e.config.Logger, e.config.Clock.Now())
}

// LogOmitted logs the number of final failures that have had no line of their own, if any.
func (e *Engine) LogOmitted() {
	e.logs.ends.Flush(e.config.Logger).Warn("more jobs or started operations have failed; the console lists them")
}

// alertAfterUnreadable is how many attempts a deploy gets to bring up a release that can read a
// record. They take about eight minutes.
const alertAfterUnreadable = 20

// staysUnreadable reports whether rec has been unreadable for longer than a deploy explains.
func (rec *Record) staysUnreadable() bool {
	// Tries may include older failures of another kind, so the whole history must agree.
	for _, attempt := range rec.History() {
		if attempt.Error != "" && !strings.Contains(attempt.Error, ErrUnreadable.Error()) {
			return false
		}
	}
	return rec.Tries >= alertAfterUnreadable
}

// Failing reports whether all of the operation's background work is failing in this process.
func (e *Engine) Failing() bool { return e.streak.Failing(e.config.Clock.Now()) }

// reportAttempt logs why a background attempt at rec has failed, and adds its success or failure to
// the series that [Engine.Failing] reports. learned is what the attempt got from the provider, out
// is the result of storing that, and summary is its result for the scheduler.
func (e *Engine) reportAttempt(rec *Record, learned result, out stored, summary scheduler.Result) {
	switch {
	case isHookError(out.cause):
		if e.provider.RolledBack != nil { // otherwise saveReply has logged it
			e.logAttempt(rec, out.cause)
		}
		e.extendStreak(rec, clip.Error(out.cause))

	case summary.Cause != nil:
		e.logAttempt(rec, summary.Cause)
		e.extendStreak(rec, clip.Error(summary.Cause))

	case summary.Succeeded && rec.Job && learned.State == Failed:
		// A declined card is an operation's normal result. But a mailer may well report a wrong
		// password as a permanent failure.
		e.extendStreak(rec, learned.Summary)

	case summary.Succeeded, learned.conclusive() && learned.State == Succeeded:
		e.streak.Succeed(e.config.Clock.Now())
	}
}

func (e *Engine) logAttempt(rec *Record, cause error) {
	attrs := []any{"id", rec.ID, "attempt", rec.Tries, "error", clip.Error(cause)}
	if rec.Destination != "" {
		attrs = append(attrs, "destination", rec.Destination)
	}
	e.limited(&e.logs.attempts).Warn("an attempt has failed", attrs...)
}

// extendStreak adds a failed attempt at rec to the series of failures since the last success. An
// alert follows once several distinct records or destinations have been failing for some time.
func (e *Engine) extendStreak(rec *Record, cause string) {
	failure := failing.Failure{Source: string(rec.ID), FirstTriedAt: rec.FirstTriedAt(), Cause: cause}

	// One customer's dead receiver counts once, however much work it has.
	if rec.Destination != "" {
		failure.Source = rec.Destination + " " + cmp.Or(rec.Scope.Caller, rec.Tenant)
	}
	e.streak.Fail(e.config.Logger, failure, e.config.Clock.Now())
}
