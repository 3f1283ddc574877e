package engine

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
)

// Transition applies the state change s to a stored operation, retrying after transaction conflicts
// and unacknowledged commits. The result's Moved field is also true if a retry finds, from
// Record.ChangedBy, that an unacknowledged commit applied s. Every error has the outcome Unknown.
func (e *Engine) Transition(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	s.noWait = s.Commit != nil
	out, err := e.transition(ctx, s)
	if !errors.Is(err, errRecordLocked) {
		return out, err
	}

	// s.Commit needs one of the application's connections, which is too scarce to hold while the record is
	// locked. So wait in an update that changes nothing. The store limits the connections for those.
	if _, err := e.transition(ctx, awaitLockParams(s.ID, s.Now)); err != nil {
		return TransitionResult{}, err
	}
	s.noWait = false
	return e.transition(ctx, s)
}

func (e *Engine) transition(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	s.Keep = e.config.ResponseTTL
	if s.awaitConnection != nil {
		release := s.awaitConnection()
		defer release()
	}

	var out TransitionResult
	unconfirmed := false
	err := e.retry(ctx, s.ID, func(ctx context.Context) (err error) {
		out, err = e.store.Transition(ctx, s)
		unconfirmed = unconfirmed || retrytype.OutcomeOf(err) == retrytype.Unknown
		s.noWait = s.noWait && !unconfirmed // the lock may be that of the unacknowledged commit
		return err
	})
	if errors.Is(err, core.ErrEnded) {
		e.observe(ObservedConflict, s.ID)
		e.config.Logger.Error(errHalted.Error(), "id", s.ID)
	}
	if err != nil {
		return TransitionResult{}, notRecorded(err)
	}

	if unconfirmed && s.alreadyApplied(out.Record) {
		out.Moved = true
	}
	if e.config.Ended != nil && out.Record != nil && out.Record.State.Final() {
		e.config.Ended(out.Record)
	}
	if !out.unrecordedCall.IsZero() {
		e.proveLoss(ctx, s.ID, out.unrecordedCall)
	}
	if out.Moved && s.isUnwantedFailure(out.Record) {
		e.limited(&e.logs.ends).Warn("a job or started operation has failed",
			"id", s.ID, "needs_review", out.Record.NeedsReview, "error", clip.Text(s.cause, clip.Reason))
	}
	mayBeNew := out.Noted || unconfirmed // an unacknowledged try may have added the note
	if out.Note != nil && mayBeNew {
		e.announce(out.Record, out.Note)
	}
	return out, nil
}

// isUnwantedFailure reports whether s has failed the started work rec, although neither the application nor
// an operator has asked for that.
func (s *TransitionParams) isUnwantedFailure(rec *Record) bool {
	switch {
	case s.To != Failed, rec.API != APIStart, s.Manual:
		return false
	case s.stopped, rec.CancelRequested:
		return rec.NeedsReview // as for an undo that is still owed
	}
	return true
}

// announce logs an audit trail entry of operation rec that needs an operator's attention: a conflict
// with the provider's record, or an outcome that has stayed unknown. It also reports the entry to
// Config.Observe.
func (e *Engine) announce(rec *Record, note *Evidence) {
	id := rec.ID
	switch note.Kind {
	case EvidenceConflict:
		e.observe(ObservedConflict, id)
		e.config.Logger.Error("provider's record conflicts with the stored operation; review it in the admin console",
			"id", id, "detail", note.Detail)
	case EvidenceAlert:
		// Checking one call answers the question for all of the operation's records.
		if note.Name == EvidenceAlert+" "+alertUnanswered {
			if e.unansweredHints.Allow(note.At, 6*time.Hour) {
				e.observe(ObservedStuck, id)
				e.config.Logger.Error(note.Detail, "id", id, "provider_key", rec.ProviderKey())
			}
			return
		}
		e.observe(ObservedStuck, id)

		// An alert without a name of its own asks for a manual resolution. A named alert reports an
		// obstacle, and the work continues once that is gone. An operator who did such work by hand
		// would cause a duplicate.
		message := "operation is stuck; manual resolution required"
		logger := e.config.Logger
		if note.Name != EvidenceAlert {
			logger = e.limited(&e.logs.delays)
			message = "operation is delayed, and retries continue; fix the cause, and do not do its work by hand"
		}
		logger.Error(message, "id", id, "detail", note.Detail, "last_error", rec.LastError())
	}
}

// cacheResult copies the result of a finished operation from its permanent record rec to its
// idempotency key's record (the [Claim]), where retries also look. It does nothing if the key's
// owner still holds a lease, because that owner will copy the result itself.
func (e *Engine) cacheResult(ctx context.Context, rec *Record) error {
	ctx, cancel := e.writeContext(ctx)
	defer cancel()

	now := e.config.Clock.Now()
	c, _ := e.store.FindClaim(ctx, GetParams{Scope: rec.Scope, RecordID: rec.ID, Now: now}) // only a cache
	if c == nil || !c.Fingerprint.Same(rec.Fingerprint) {
		return nil
	}

	done := Completion{Scope: rec.Scope, Owner: c.Owner, ExpiresAt: c.ExpiresAt}
	switch {
	case c.State == Complete && (c.Response == nil || c.Response.Body == nil):
		// The claim's owner finished without the result. Add it, and keep the expiry.
	case c.State == InProgress && timelimit.Stale(c.Until, now, e.config.Margin):
		done.ExpiresAt = now.Add(e.config.ResponseTTL)
	default:
		return nil
	}
	_, err := e.store.Complete(ctx, done.from(rec))
	return err
}

// writeContext returns the context for a store call. It ignores the cancellation of ctx and expires
// after Config.WriteTimeout.
func (e *Engine) writeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return e.config.Clock.WithTimeout(context.WithoutCancel(ctx), e.config.WriteTimeout)
}
