package engine

// This file has a constructor for each use of [TransitionParams], except for an operator's resolution,
// which is next to its checks; see [Engine.resolutionParams]. The constructors perform no I/O.

import (
	"cmp"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
)

// finishParams returns the write that stores the outcome r of the attempt a.
func (e *Engine) finishParams(a *attempt, r *result, onlyIf func(*Record) bool) TransitionParams {
	params := findingParams(r.Finding, a.id, a.owner, e.config.Clock.Now())
	params.If = onlyIf
	params.Complete = e.completion(a)
	params.Unsent = !r.sent
	params.cause = cmp.Or(r.lastError, r.Summary)
	params.stopped = r.stopped
	if a.request == nil && r.Commit != nil {
		params.awaitConnection = func() func() { return e.awaitConnection(a) }
	}

	// Without a provider, an attempt that comes too late has had no effect, and contradicts nothing.
	if e.provider.RolledBack != nil {
		params.Note = nil
	}
	if r.Source != "" { // the provider has reported the outcome
		if r.State == Failed && onlyIf == nil {
			ended, finding := *a, r.Finding // the update may outlive this call
			params.If = func(rec *Record) bool { return !ended.failureIsStale(&finding, rec) }
		}
		return params
	}

	// The library has inferred the outcome, so it is true only while no other attempt has begun.
	params.Fenced = true
	if !r.OfLaterCall {
		params.Note = nil
	}

	switch last := r.search; {
	case r.gaveUp:
		params.From = []retrytype.State{Unknown}
		params.Unverified = true
	case last.empty:
		params.From = []retrytype.State{Unknown}
		params.If = func(rec *Record) bool { return e.settled(rec, last) }
		params.Unseen = true
		params.Evidence = NewEvidence(EvidenceResolution, "", a.owner,
			"the provider's search was empty for a whole search lag", params.Now)
	default: // it has expired or was canceled before its first call
		params.From = []retrytype.State{Scheduled}
		params.Evidence = NewEvidence(EvidenceResolution, "", a.owner, "it was stopped before any call took effect", params.Now)
	}
	return params
}

// postponeParams returns the write that ends the attempt a without an outcome, stores what r has
// learned, and schedules the next attempt.
func (e *Engine) postponeParams(a *attempt, r *result) TransitionParams {
	end := Postponement{
		Sent:        r.sent,
		Reason:      r.reason,
		Cause:       r.err,
		WaitUntil:   r.WaitUntil,
		Service:     r.Service,
		Unconfirmed: a.unconfirmed,

		UnconfirmedFailure: r.unconfirmedFailure,
		search:             r.search,
	}
	if r.Mismatch != "" {
		end.Cause, end.Reason = errors.New(r.Mismatch), ReasonMismatch
	}
	if r.unstarted {
		end.Cause = nil
	}
	if a.overdue {
		end.OverdueSince = a.dueAt
	}

	// An attempt gets here with an outcome if the transaction that records it has failed.
	if r.decisive() {
		end.SavedState = r.State
	}
	if r.decisive() && r.Save != nil {
		end.SavedReply = r.Save()
	}

	// The update may outlive this call, so it gets copies.
	ended, learned := *a, *r
	jitter := entropy.Fraction(e.config.Rand)
	end.Schedule = func(rec *Record) (time.Time, *Evidence) {
		next := e.Plan(rec, learned.at)
		return dueAfter(rec, next, &ended, &learned, jitter), e.alertFor(rec, next, &ended, &learned)
	}

	now := e.config.Clock.Now()
	return TransitionParams{
		ID:       a.id,
		By:       a.owner,
		Now:      now,
		Postpone: &end,
		Unsent:   !r.sent,
		Halt:     errors.Is(r.err, core.ErrEnded) && r.decisive(),
		Note:     r.conflict(a.owner, now),
		Complete: e.completion(a),
	}
}

// rerunParams returns the write that makes a job due again, although its attempt a has returned nil.
func rerunParams(a *attempt, now time.Time) TransitionParams {
	return TransitionParams{
		ID:           a.id,
		By:           a.owner,
		Now:          now,
		Acknowledged: true, // if the record lacks this attempt, that proves the loss
		Postpone: &Postponement{
			Cause:     errRerun,
			Schedule:  func(*Record) (time.Time, *Evidence) { return now, nil },
			succeeded: a.job,
		},
	}
}

// completion returns how a request's attempt completes its [Claim].
func (e *Engine) completion(a *attempt) *Completion {
	if a.request == nil {
		return nil
	}
	expiresAt := e.config.Clock.Now().Add(e.config.ResponseTTL)
	return &Completion{Scope: a.request.Scope, Owner: a.owner, ExpiresAt: expiresAt}
}

// findingParams returns the state change that applies f to an operation, or records a
// conflict if the two disagree. It applies regardless of who holds the operation's lease.
func findingParams(f Finding, id retrytype.ID, by string, now time.Time) TransitionParams {
	s := TransitionParams{ID: id, By: by, Now: now, Note: f.conflict(by, now)}
	if f.decisive() {
		s.cause = f.Summary
		s.From, s.To = []retrytype.State{Scheduled, Pending, Unknown}, f.State
		s.Reference = f.Reference
		s.Result = f.Result
		s.Commit = f.Commit
		s.source = f.Source
	}
	return s
}

// reportParams returns the write of [Engine.Report], and has its arguments.
func reportParams(
	f Finding, id retrytype.ID, by, detail string, message *core.InboxEntry, now time.Time,
) TransitionParams {
	s := findingParams(f, id, by, now)
	s.Inbox = message
	if detail != "" {
		s.Evidence = NewEvidence(EvidenceResolution, "", by, detail, s.Now)
	}
	s.If = func(rec *Record) bool { return !rec.mayBePastFailure(f) && !rec.mayBeFailedCopy(f) }
	if !f.WaitUntil.IsZero() {
		s.Acknowledged = true
		s.Learn = func(rec *Record) { rec.replaceWait(f.WaitUntil, now) }
	}
	return s
}

// recoveryParams returns the write that makes a record whose lease has expired UNKNOWN, and due at
// nextAt. It does nothing if an attempt has touched the record since it was read as seen.
//
// It takes no lease, because that would move the due time past any loss of commits; see [checkDueTime].
func (e *Engine) recoveryParams(seen *Record, by string, nextAt time.Time) TransitionParams {
	now := e.config.Clock.Now()
	return TransitionParams{
		ID:     seen.ID,
		From:   []retrytype.State{seen.State},
		To:     Unknown,
		By:     by,
		Now:    now,
		NextAt: nextAt,
		If: func(rec *Record) bool {
			untouched := rec.Tries == seen.Tries && rec.Due().Equal(seen.Due())
			return untouched && !rec.Leased(now, e.config.Margin)
		},
	}
}

// retryParams is [Engine.recoveryParams] for an operator who has requested an attempt now.
func (e *Engine) retryParams(seen *Record, by string, now time.Time) TransitionParams {
	params := e.recoveryParams(seen, by, seen.dueBy(now))
	params.Manual = true
	params.Evidence = NewAction(by, "requested a recovery attempt", now)
	return params
}

// failedStartParams returns the state change of work that is stored with its failure, and never called.
func failedStartParams(failure []byte, now time.Time) TransitionParams {
	return TransitionParams{To: Failed, Now: now, Result: failure}
}

// cancelParams returns the state change of canceled work, with its audit trail entry.
func cancelParams(by, reason string, now time.Time) TransitionParams {
	evidence := NewEvidence(EvidenceResolution, "", by, reason, now)
	return TransitionParams{To: Void, By: by, Now: now, Evidence: evidence}
}

// voidCopyParams returns the state change by which an operator voids work in a copied database.
func voidCopyParams(action *Evidence, now time.Time) TransitionParams {
	return TransitionParams{To: Void, By: action.Actor, Now: now, Manual: true, Evidence: action}
}

// The writes below leave the state and the lease alone.

// learnParams returns the write that adds evidence to a record in doubt.
func learnParams(id retrytype.ID, now time.Time, learn func(*Record)) TransitionParams {
	return TransitionParams{ID: id, Now: now, Learn: learn}
}

// noteParams returns the write that adds the result of note, if any, to the audit trail.
func noteParams(id retrytype.ID, now time.Time, note func(*Record) *Evidence) TransitionParams {
	return TransitionParams{ID: id, Now: now, Note: note}
}

// haltParams returns the write that sets Record.Halted, and opens a conflict for an operator.
func haltParams(id retrytype.ID, by string, now time.Time) TransitionParams {
	note := NewEvidence(EvidenceConflict, "halted "+by, by, errHalted.Error(), now)
	return TransitionParams{ID: id, Now: now, Halt: true, Note: func(*Record) *Evidence { return note }}
}

// awaitLockParams returns an update that changes nothing, and so only waits for the record's lock.
func awaitLockParams(id retrytype.ID, now time.Time) TransitionParams {
	return TransitionParams{ID: id, Now: now}
}
