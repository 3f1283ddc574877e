package engine

// This file looks for a call that the database may have lost, although no loss is on record.
//
// A restored disk snapshot looks like downtime: its work is merely overdue. And an operator who states
// that a failover has lost nothing may be wrong. In both cases a lookup precedes the first call.
// Work that has only waited in a backlog needs none; see [scheduler.Queue.Watched].

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
)

// isOverdue reports whether the provider's search would show a call that was made at dueAt.
func (e *Engine) isOverdue(dueAt, now time.Time) bool {
	return e.config.SearchLag > 0 && now.Sub(dueAt) > e.config.SearchLag
}

// findUnrecordedCall looks up a record that shows no call, if it is overdue or was due before a loss
// that an operator has ruled out. It reports whether the attempt must end with the result.
func (e *Engine) findUnrecordedCall(ctx context.Context, a *attempt, rec *Record) (_ result, ends bool) {
	uncalled := rec.State == Scheduled || rec.countsOnly(a.owner)
	suspect := a.overdue || !rec.DueBeforeLoss.IsZero()
	if !uncalled || !suspect || rec.Grant != "" || e.provider.Lookup == nil {
		return result{}, false
	}

	const forced = true // a broken lookup must not block the work
	found, inconclusive := e.lookUpBeforeCall(ctx, rec, forced)
	switch {
	case found.search.empty, found.State == Failed: // some lookups return FAILED for a call that they cannot find
		a.overdue = false
	case !inconclusive:
		e.noteUnrecordedCall(ctx, a)
		return found, true
	case retrytype.CodeOf(found.err) == retrytype.CodeRateLimited: // the search works, and only needs patience
		return found, true
	default:
		e.limited(&e.logs.searches).Warn("the lookup before a first call has failed; assuming that the database has lost no call",
			"id", rec.ID, "error", found.err)
	}

	if timelimit.TooLate(rec.Until, e.config.Clock.Now()) {
		a.overdue = false // or the next attempt would end in the same way
		return result{err: errSlowLookup}, true
	}
	return result{}, false
}

// noteUnrecordedCall handles a call that the provider has, although its overdue record showed none.
func (e *Engine) noteUnrecordedCall(ctx context.Context, a *attempt) {
	if !a.overdue {
		return // storing the result refutes the operator's statement
	}
	e.limited(&e.logs.losses).Error("the provider has a call that the database lacks; if it was restored or replaced, "+
		"run 'retryproof admin restored' now, or other calls may be made twice", "id", a.id)

	// The call dates from when the record was due. So does the work that its Commit starts, which is
	// then overdue too, and gets the same lookup.
	dueAt := a.dueAt
	backdate := func(rec *Record) { rec.FirstCallAt = dueAt }
	if _, err := e.Transition(ctx, learnParams(a.id, e.config.Clock.Now(), backdate)); err != nil {
		e.config.Logger.Error("cannot record the time of a lost call", "id", a.id, "error", err)
	}
}
