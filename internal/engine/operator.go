package engine

import (
	"context"
	"encoding/json"
	"time"

	"github.com/retryproof/retryproof/internal/restore"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The actions in this file need none of the application's code, so any tool can carry them out.

// Idle reports whether the record gets no more attempts until there is evidence or an operator acts.
func (rec *Record) Idle() bool { return !rec.NextAt.Before(scheduler.Never) }

// AwaitsOperator reports whether rec stays unknown until an operator acts, or the provider shows its outcome.
func (rec *Record) AwaitsOperator(now time.Time) bool {
	calling := rec.counts(rec.Owner) && rec.Leased(now, 0)
	if rec.State != Unknown || calling || rec.Waiting(now) {
		return false
	}
	return rec.StoredPlan(now).Goal == StepAwaitOperator
}

// NextAttemptAt returns when the next attempt is due, or the zero time if there will be none.
func (rec *Record) NextAttemptAt() time.Time {
	if rec.Idle() || rec.State.Final() {
		return time.Time{}
	}
	return rec.NextAt
}

// Deadline returns when unfinished work expires, or when failed work has expired. It returns zero if
// there is no such time.
func (rec *Record) Deadline() time.Time {
	var stored FailureCause
	if rec.State == Failed && json.Unmarshal(rec.Result, &stored) == nil {
		return stored.Deadline
	}
	if rec.GivenUp() {
		return time.Time{}
	}
	return rec.GiveUpAt
}

const hintNewRequest = "record its outcome, and make a new request if the effect is still wanted"

// CheckCallAgain returns the reason why an operator cannot have the call made again, or nil.
func (rec *Record) CheckCallAgain(now time.Time, loss restore.Loss) error {
	// The client of Do has moved on, and may have paid in another way. So its call is made again only
	// if the operation accepts copies, and never after the client may have seen a failure.
	allowsCopy := rec.API == APIDo && rec.Repeat.Calls > 0 && rec.State != Failed
	resumable := rec.Held && rec.CallAgainIfHeld

	switch {
	case rec.State == Succeeded:
		return stateChanged("the operation has succeeded", "")
	case rec.Debt == DebtSettled:
		return stateChanged("the undo was dismissed as settled by hand", "")
	case rec.State == Void && !rec.Owed():
		return stateChanged("the operation is void", "the application must start it with a new key")
	case rec.State == Scheduled && !rec.RequestedCallStalled(now):
		return stateChanged("the operation is waiting for its first call", "")
	case resumable && !rec.deduplicated(now):
		return stateChanged("the provider may no longer recognize the key", hintNewRequest)
	case resumable && rec.Contested:
		return stateChanged("the operation has had a conflict", hintNewRequest)
	case rec.API != APIStart && !allowsCopy && !resumable:
		return stateChanged("the operation belongs to a client's request", "record its outcome instead")
	case rec.Aborted:
		return stateChanged("Operation.Abort has undone the operation",
			"the application must start it with a new key")
	case rec.Redacted:
		return stateChanged("Operation.Redact has trimmed the input",
			"the application must start it with a new key")
	case rec.Input == nil:
		return stateChanged("the operation's input is no longer stored",
			"the application must start it with a new key")
	case rec.hasOutcome():
		return stateChanged("the provider has replied, and only recording that fails",
			"fix Operation.Commit or Abort")
	case rec.counts(rec.Owner) && rec.Leased(now, 0):
		return retrytype.Reject(retrytype.CodeInProgress, "a call is in progress", nil)
	case rec.Contested && !rec.deduplicated(now):
		return stateChanged("a conflict in the operation's audit trail shows that the provider may have acted",
			"check the provider; if a call is still needed, the application must start it with a new key")
	case rec.State.Final(), !rec.MayDuplicate(now):
		return nil
	}
	return rec.checkCopy(now, loss)
}

// checkCopy returns an error if an operator's request to call again, at the risk of a duplicate,
// must be rejected: the provider is known to have the earlier call or, unless the operation accepts
// duplicates, that call may still take effect.
func (rec *Record) checkCopy(now time.Time, loss restore.Loss) error {
	if rec.SearchLag > 0 { // see [Engine.heeded]
		loss = loss.WithoutStatements()
	}

	// The attempt runs the lookup. This tool may lack the application's code, so it uses the record's settings.
	facts := Facts{Lag: rec.lag(), LostUntil: rec.lostUntil(loss.End(), rec.Timeout)}
	if rec.Effect(facts) == EffectAcknowledged {
		return stateChanged("the provider has acknowledged the call", "record the outcome that it shows")
	}
	acceptsCopies := rec.Repeat.Calls > 0
	if !acceptsCopies && rec.CallHangs(now) {
		return errCallHangs
	}
	if !acceptsCopies && now.Before(rec.VisibleAt(facts)) {
		return tooEarly(recentCall, rec.VisibleAt(facts), now)
	}
	return nil
}

// RequestedCallStalled reports whether an operator has requested another call, and the attempts since
// have not made it. The lookup that precedes the call may be broken, so the operator may repeat the
// request with force.
func (rec *Record) RequestedCallStalled(now time.Time) bool {
	return rec.Grant == GrantCopy && rec.Stage(now) == scheduler.Retrying
}

// MayDuplicate reports whether another call could take effect in addition to an earlier one.
func (rec *Record) MayDuplicate(now time.Time) bool {
	return rec.State != Succeeded && rec.Calls > 0 && !rec.deduplicated(now)
}

// MayHaveBeenReopened reports whether rec has failed before a loss of commits that ended at lossEnd.
// Those commits may include an operator's request for another call, and that call's success.
func (rec *Record) MayHaveBeenReopened(lossEnd time.Time) bool {
	return rec.Reopenable() && rec.UpdatedAt.Before(lossEnd)
}

// CallAgain schedules one more call of an unknown or failed operation, with the same key, at an
// operator's request. It adds action to the audit trail, and does nothing if the trail already has that
// action. It reports whether the call may be a duplicate.
//
// seen is the record as it was when the action was submitted. If force is set, the call is made even if
// the lookup before it fails.
func CallAgain(
	ctx context.Context, db store.DB, service string, seen *Record, action *Evidence, force bool, loss restore.Loss,
) (bool, error) {
	return act(ctx, db, service, "operation.again", seen, action, func(row *recordRow) (bool, error) {
		rec, now := &row.record, action.At
		rec.Restrict(seen.Repeat) // the caller may know of a stricter release
		if err := rec.CheckCallAgain(now, loss); err != nil {
			return false, err
		}
		mayDuplicate := rec.MayDuplicate(now)

		grant := GrantCopy
		if force {
			grant = GrantForced
		}

		switch {
		case rec.State == Scheduled: // only the terms of the requested call change
			rec.Grant = grant
			rec.Release(now, rec.dueBy(now), nil)
			return false, nil
		case rec.Reopenable():
			row.reopen(grant)
		case mayDuplicate:
			rec.grantCall(grant)
		default:
			rec.grantCall(GrantRepeat)
		}

		rec.GiveUpAt, rec.Tries = time.Time{}, 0
		rec.Release(now, now, nil)
		return mayDuplicate, nil
	})
}

// DismissFailure takes a failed operation out of [StageFailed]. The arguments are as in [CallAgain].
func DismissFailure(ctx context.Context, db store.DB, service string, seen *Record, action *Evidence) error {
	_, err := act(ctx, db, service, "operation.dismiss", seen, action, func(row *recordRow) (bool, error) {
		if !row.record.NeedsReview {
			return false, retrytype.Reject(retrytype.CodeNotFound, "the operation has no failure to dismiss", nil)
		}
		row.dismiss()
		return true, nil
	})
	return err
}

func (r *recordRow) dismiss() {
	r.record.NeedsReview = false
	r.settleIfOwed()
	r.record.redact()
	r.record.Finish()
}

// act runs apply on a record and adds action to its audit trail, in the update with the given name.
// It returns the result of apply, or false if the trail shows that the action was applied before.
// seen is the record as the operator saw it; act fails if that has since had a call or an outcome.
func act(
	ctx context.Context, db store.DB, service, name string, seen *Record, action *Evidence, apply func(*recordRow) (bool, error),
) (bool, error) {
	records := Records{DB: db, Service: service}
	return update(ctx, &records, opOn(name, seen.ID, action.At), seen.ID, nil, func(c *change) (bool, error) {
		switch {
		case c.row == nil || !c.row.belongsTo(service):
			return false, ErrNotFound
		case c.row.inOtherRegion(service):
			return false, errOtherRegion
		case !c.note(action): // the audit trail has the action, so it was applied before
			return false, nil
		case c.row.record.advancedSince(seen):
			return false, stateChanged("the operation was called or has ended since this action was submitted",
				"check it again")
		}

		result, err := apply(c.row)
		if err != nil {
			return false, err
		}
		c.put()
		return result, nil
	})
}

// advancedSince reports whether rec has had a call or an outcome that seen lacks. A delayed action must
// not override those.
func (rec *Record) advancedSince(seen *Record) bool {
	if rec.State.Final() || seen.State.Final() {
		return rec.State != seen.State || !rec.UpdatedAt.Equal(seen.UpdatedAt)
	}
	return rec.Calls > seen.Calls
}

// failedOf returns the name under which the scheduler's index lists a service's failures. No
// service has that name, so nothing claims them.
func failedOf(service string) string { return service + " failed" }
