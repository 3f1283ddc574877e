package engine

// This file frees the key of a request that had no effect.
//
// If Abort fails, the scheduler usually makes the call after all. Where only a request may call, the
// key has to be freed later instead. The record then notes the rejection, so that any process can do that.

import (
	"context"
	"strings"
	"time"
)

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
	defer recoverHook(&err)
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
