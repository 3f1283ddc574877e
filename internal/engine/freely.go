package engine

// A free operation is one whose Repeat is Freely. It is retried as a job is, but ends as an operation does:
// exactly one of its Commit and Abort commits. So it is no job, which can be canceled without Abort, run again
// after Abort, or succeed without Commit.
//
// A release that does not know the flag sees a record that allows Repeat.Calls copies, and at worst leaves it
// to an operator.

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Retries reports whether rec is a job or a free operation. Its calls are harmless, so it gives up where any
// other record would wait for evidence or an operator.
func (rec *Record) Retries() bool { return rec.Job || rec.Repeat.Freely }

// retriesByItself is like [Record.Retries], but false if an earlier release has left rec to an operator.
func (rec *Record) retriesByItself() bool { return rec.Job || rec.Repeat.Freely && !rec.Idle() }

// awaitsProvider reports whether rec is a free operation that is in the wait of a WaitError. The provider has
// the work and may report its outcome, so rec is neither called again nor given up before Record.WaitUntil.
func (rec *Record) awaitsProvider(now time.Time) bool {
	if !rec.Repeat.Freely || !now.Before(rec.WaitUntil) {
		return false
	}

	// A reply ends the wait, and so do the application's deadline and an operator's request for a call.
	return rec.SavedReply == nil && !rec.GivesUp(now) && !rec.hasGrant()
}

// replaceWait is [Record.addWait] for a report. No attempt follows a report, so a wait that has become
// shorter must move the due time too.
func (rec *Record) replaceWait(until, now time.Time) {
	dueAfterWait := rec.awaitsProvider(now) && !rec.Leased(now, 0)
	rec.addWait(until)
	if dueAfterWait && rec.WaitUntil.Before(rec.NextAt) {
		rec.NextAt = latest(rec.WaitUntil, micro(now))
	}
}

// awaitsEnd reports whether rec is due for the attempt that gives it up.
func (rec *Record) awaitsEnd(now time.Time) bool {
	return rec.Retries() && rec.State == Unknown && !rec.repeatable(now) && !rec.Due().After(now)
}

// Stopped reports whether the application or an operator has canceled rec, or given it up.
func (rec *Record) Stopped() bool { return rec.State == Void || rec.GivenUp() }

// ErrStopped is why the context of a call ends when its work is stopped, and the error of such a call.
var ErrStopped error = &retrytype.Error{
	Code:    retrytype.CodeStateChanged,
	Message: "the work was canceled or given up during its call",
	Err:     context.Canceled,
}
