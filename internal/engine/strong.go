package engine

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Strong returns a Store for a deployment in several cloud regions. All regions keep each [Claim]
// in one linearizable key store, while each writes the [Record] to its own database replica, which
// may lag. The claim is authoritative, because a missing record may not have replicated yet. No
// request runs or finishes while the key store is unavailable.
//
// Config.Deadline plus Config.Margin must exceed the replication lag, so that a request that takes
// over an expired lease sees what the previous owner wrote, unless that owner's region is lost.
//
// Crashes have the same effects as with [Split]. In addition, a crash between completing the claim
// and finishing the record leaves the operation pending until recovery finishes it.
func Strong(keys Keys, records RecordStore) Store { return strong{split{keys, records}} }

type strong struct{ split }

// Begin writes the [Claim] to the key store that all cloud regions share, and then the [Record] to
// this region's database. It fails if the key store is unavailable.
func (s strong) Begin(ctx context.Context, b BeginParams) (Snapshot, error) {
	if b.Void {
		return s.void(ctx, b)
	}
	claim, err := s.keys.ClaimKey(ctx, b)
	if err != nil {
		return Snapshot{}, err
	}

	if claim.State == ClaimVoid {
		record, err := s.recordVoid(ctx, b, claim)
		return Snapshot{Key: claim, Record: record}, err
	}
	return s.record(ctx, b, claim)
}

// void blocks an unused idempotency key. It writes the [Claim] to the key store that all cloud
// regions share before it writes the [Record], because a request with that key may be running in
// another region.
func (s strong) void(ctx context.Context, b BeginParams) (Snapshot, error) {
	read := b.get()

	// A used key's claim may have expired. A VOID claim in its place would hide the real outcome.
	if snapshot, err := s.Get(ctx, read); err != nil || snapshot.Record.unlessReleased() != nil {
		return snapshot, err
	}
	claim, err := s.keys.ClaimKey(ctx, b)
	if err != nil || claim.State != ClaimVoid {
		return Snapshot{Key: claim}, err
	}
	record, err := s.records.InsertRecord(ctx, b)
	return Snapshot{Key: claim, Record: record}, err
}

// TakeOver transfers the [Claim] to the new owner before the [Record], because the claim is shared
// by all cloud regions and so determines who may run the operation.
func (s strong) TakeOver(ctx context.Context, a TakeOverParams) (Snapshot, error) {
	if a.RecordOnly { // the claim belongs to a request that reused the key and can never run
		if err := s.keys.ReleaseKey(ctx, a.release(a.ClaimFrom)); err != nil {
			return Snapshot{}, err
		}
		a.RecordOnly = false
	}
	claim, err := s.keys.TakeOverKey(ctx, a)
	if err != nil {
		return Snapshot{}, err
	}
	if claim == nil || claim.Owner != a.Owner {
		return s.withRecord(ctx, claim, a.get())
	}
	record, err := s.records.TakeOverRecord(ctx, a)
	if err != nil && retrytype.OutcomeOf(err) == retrytype.NotDone {
		_ = s.keys.ReleaseKey(ctx, a.release(a.Owner)) // on failure, the lease expires
	}
	return Snapshot{Key: claim, Record: record}, err
}

// Transition completes the [Claim] in the key store that all cloud regions share, and then changes
// the state in the [Record]. If a request in another region has taken over the claim, the record's
// state is left unchanged.
func (s strong) Transition(ctx context.Context, set TransitionParams) (TransitionResult, error) {
	// Only a request holds a claim. Recovery, webhooks and operators change just the record.
	if set.Complete == nil {
		return s.records.Transition(ctx, set)
	}

	// The result is computed by the record's transaction, so the claim gets only the state for now.
	holdsClaim, err := s.keys.Complete(ctx, set.Complete.from(&Record{State: set.To}))
	switch {
	case err != nil:
		return TransitionResult{}, err
	case !holdsClaim:
		// Another request may have taken over, so this write must not finish the operation. What the
		// attempt has learned, such as a conflict, is still recorded.
		return s.records.Transition(ctx, set.withoutFinishing())
	case set.Postpone != nil:
		// split.Transition would write the claim a second time, to add the result. An unknown outcome
		// has no result to add.
		set.Complete = nil
	}
	return s.split.Transition(ctx, set)
}

// Release frees the [Record] and then releases the [Claim] of an operation that had no effect. It
// does nothing if another owner has taken over the claim.
func (s strong) Release(ctx context.Context, r ReleaseParams) (bool, error) {
	claim, err := s.keys.FindClaim(ctx, GetParams{Scope: r.Scope, RecordID: r.RecordID, Now: r.Now})
	if err != nil {
		return false, err
	}
	if claim != nil && claim.Owner != r.Owner {
		return false, nil
	}
	freed, err := s.records.ReleaseRecord(ctx, r)
	if err != nil {
		return false, err
	}
	if !freed {
		r.Until = time.Time{} // the key is still in use, so delete the claim and leave no tombstone
	}
	return freed, s.keys.ReleaseKey(ctx, r)
}

// Get reads the operation's [Claim] and, if necessary, its [Record]. Unlike with [Split], it fails
// if the key store is unavailable.
func (s strong) Get(ctx context.Context, l GetParams) (Snapshot, error) {
	claim, err := s.keys.FindClaim(ctx, l)
	if err != nil {
		return Snapshot{}, err
	}
	return s.withRecord(ctx, claim, l)
}
