package engine

// This file frees the key of a request that had no effect.
//
// If Abort fails, the scheduler usually makes the call after all. Where only a request may call, the
// key has to be freed later instead. The record then notes the rejection, so that any process can do that.

import (
	"context"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
)

// freeOrPostpone ends the attempt of a request that had no effect. It frees the key if it may, and
// otherwise leaves the operation to a later attempt.
func (e *Engine) freeOrPostpone(ctx context.Context, a *attempt, r *result) (stored, error) {
	outlivedLease := !a.unconfirmed && r.at.After(a.until)
	if outlivedLease {
		if err := e.keepKeyAfterLoss(ctx, a, r, a.until); err != nil {
			return stored{}, perhapsRecorded(err)
		}
	}

	if e.mayFreeKey(a, r) {
		freed, err := e.release(ctx, a)
		if freed && err == nil {
			e.observe(ObservedReleased, a.id)
			return stored{ending: endKeyFreed, cause: r.err}, nil
		}

		// If Abort fails, the operation stays, and the scheduler makes the call after all.
		leftToScheduler := isHookError(err) && !e.needsRequest()
		if err != nil && !leftToScheduler {
			return stored{}, perhapsRecorded(err)
		}
	}

	out, err := e.postpone(ctx, a, r)
	if err != nil || !e.withdrewLast(a, out.record) {
		return out, err
	}

	// Other attempts have withdrawn their calls meanwhile, so the key can be freed after all.
	freed, err := e.release(ctx, a)
	if err != nil {
		return stored{}, perhapsRecorded(err)
	}
	if !freed {
		return out, nil
	}
	e.observe(ObservedReleased, a.id)
	return stored{ending: endKeyFreed, cause: r.err}, nil
}

// withdrewLast reports whether the attempt a, which had no effect, is the only one that rec still
// counts, and so must free the key. That happens when several retries of an inline call (one that
// needs the client's request) overlap and all have no effect: none could free the key while another
// was counted.
//
// It reports false if the count may be incomplete, because of another Region or lost commits.
func (e *Engine) withdrewLast(a *attempt, rec *Record) bool {
	if !e.config.Inline || e.config.StrongClaims || rec == nil {
		return false
	}
	return rec.countsOnly(a.owner) && !e.LossFor(rec).MayHaveRun(rec.FirstCallAt)
}

// needsRequest reports whether the scheduler cannot make the first call for a request: the call
// needs the request itself, or the claim that only a request takes.
func (e *Engine) needsRequest() bool { return e.config.Inline || e.config.StrongClaims }

// mayFreeKey reports whether a request that had no effect should try to free its key. After a takeover
// it must not, because the earlier attempt may have called.
//
// If the database may have lost commits (r.gated), the record may be the only trace of a
// lost call. The key is then freed only if the scheduler could not finish the operation.
func (e *Engine) mayFreeKey(a *attempt, r *result) bool {
	if a.inherited {
		return false
	}
	return e.needsRequest() || !r.gated
}

// keepKeyAfterLoss marks the late result r of a request as gated, if the database has lost commits since
// the given time. Another attempt may have taken over and called in those commits. Freeing the key would
// erase the last trace of that call, so recovery gets the record instead.
func (e *Engine) keepKeyAfterLoss(ctx context.Context, a *attempt, r *result, since time.Time) error {
	requestHadNoEffect := a.request != nil && !r.sent && !r.decisive()
	repeatsCalls := e.config.Repeat != Repeat{}
	if !requestHadNoEffect || !repeatsCalls || e.needsRequest() {
		return nil
	}

	loss, err := e.provider.ReadLoss(ctx)
	if err != nil {
		return err
	}
	if loss.MayHaveRun(since) {
		r.unstarted, r.gated = true, true
	}
	return nil
}

// MayBeFreed reports whether an attempt that has lost its lease could still free the key of rec. That
// attempt frees the key if its process has survived, and its call has had no effect. The operation
// would then never finish, so the client has to keep retrying.
func (e *Engine) MayBeFreed(rec *Record) bool {
	if rec == nil || rec.providerHasIt() {
		return false
	}
	if rec.State == Pending { // nothing has marked it as unknown yet; see [Records.ReleaseRecord]
		return true
	}
	return e.needsRequest() && rec.Reason == ReasonInterrupted
}

// ReleaseRecord frees the key of an operation that had no effect, and reports whether it is free. It
// frees the key if the [Record] counts no call but that of l.Owner, and has had no conflict. A RELEASED
// record remains until l.Until, or forever in a Region, so that delayed writes of l.Owner have no effect.
func (r *Records) ReleaseRecord(ctx context.Context, l ReleaseParams) (bool, error) {
	freed, err := r.freeKey(ctx, l)
	if l.EvenIfUnknown && isHookError(err) {
		_ = r.noteRejection(ctx, l) // the caller tries again in any case
	}
	return freed, err
}

// freeKey replaces the record with a RELEASED one, under the conditions of [Records.ReleaseRecord],
// and runs l.Abort in the same transaction. It reports whether the key is free.
func (r *Records) freeKey(ctx context.Context, l ReleaseParams) (_ bool, err error) {
	defer clip.Recover(&err, hookPanicked)
	op := opOn("operation.release", l.RecordID, l.Now)
	return update(ctx, r, op, l.RecordID, l.Abort, func(c *change) (bool, error) {
		switch {
		case c.vacant():
			// The key is free already, but a delayed insert must still find a RELEASED record. Only the
			// caller's home Region may write it. Any other's would replicate over the home's record.
			if err := c.admitScope(l.Scope); err != nil {
				return false, err
			}
		case !c.row.record.countsOnly(l.Owner):
			return false, nil
		case c.row.record.GivenUp():
			// With a free key, the client's retry would make a new call.
			return false, nil
		case c.row.record.providerHasIt():
			// A conflict or a reply suggests that the provider has acted, whatever this attempt saw.
			return false, nil
		case c.row.record.State == Pending || l.EvenIfUnknown:
			c.hooked = &c.row.record // makes update run l.Abort
		default:
			// Others may have seen the operation as UNKNOWN, and expect it to reach an outcome.
			return false, nil
		}

		// With Regions, the RELEASED record is kept forever. Otherwise one Region could prune the row
		// just as a retry replaces it in another, and so delete the new record.
		hasRegions := strings.Contains(r.Service, "@")
		if hasRegions {
			l.Until = time.Time{}
		}

		released := r.freedRecord(l.RecordID, l.Owner)
		recordTable.Put(c.tx, &recordRow{record: released, deleteAt: l.Until, prune: l.Until})
		return true, nil
	})
}

// noteRejection stores that the call of the attempt l.Owner had no effect, after Operation.Abort has
// failed and kept the key from being freed. Any process can then free the key later; see
// [Resolver.freeIfRejected].
func (r *Records) noteRejection(ctx context.Context, l ReleaseParams) error {
	op := opOn("operation.rejected", l.RecordID, l.Now)
	_, err := update(ctx, r, op, l.RecordID, nil, func(c *change) (bool, error) {
		if c.row == nil || c.row.inOtherRegion(r.Service) {
			return false, nil
		}
		rec := &c.row.record
		if !rec.countsOnly(l.Owner) || rec.rejectedAttempt == l.Owner {
			return false, nil
		}

		rec.rejectedAttempt = l.Owner
		c.put()
		return true, nil
	})
	return err
}

// awaitsFreeing reports whether the only call of rec is known to have had no effect.
func (rec *Record) awaitsFreeing() bool {
	return rec.rejectedAttempt != "" && rec.countsOnly(rec.rejectedAttempt) && !rec.providerHasIt()
}

// freeIfRejected frees the key of a request whose only call had no effect, but whose
// Operation.Abort failed at the time. It reports whether it has freed the key, and ignores any
// other record.
func (r *Resolver) freeIfRejected(ctx context.Context, rec *Record) (bool, error) {
	if !rec.awaitsFreeing() {
		return false, nil
	}
	if _, err := r.Engine.provider.Ready(ctx, rec); err != nil {
		return false, nil //nolint:nilerr // the attempt that follows leaves rec to another release or Region
	}

	rejected := &attempt{id: rec.ID, owner: rec.rejectedAttempt, request: &Request{Scope: rec.Scope}}
	return r.Engine.release(ctx, rejected)
}
