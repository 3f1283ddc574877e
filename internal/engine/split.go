package engine

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Split returns a Store that keeps each [Claim] in a separate key store, as a cache. The [Guard] in
// the main database is authoritative, and requests use it alone while the key store is down.
//
// A crash between writing the claim and the guard leaves a lease that expires. A crash between
// finishing the guard and completing the claim is harmless, because retries then read the guard.
func Split(keys Keys, guards Guards) Store { return split{keys, guards} }

type split struct {
	keys   Keys
	guards Guards
}

// Begin writes the [Claim] to the key store and then the [Guard] to the main database. It continues
// without a claim if the key store is unavailable.
func (s split) Begin(ctx context.Context, b BeginParams) (Snapshot, error) {
	if b.Void {
		return s.void(ctx, b)
	}
	claim, keyErr := s.keys.ClaimKey(ctx, b)
	if retrytype.CodeOf(keyErr) == retrytype.CodeConflict {
		return Snapshot{}, keyErr // the key store is up, so a retry will succeed
	}

	claim = orNone(claim, keyErr)
	if claim != nil && claim.State == ClaimVoid {
		return s.confirmVoid(ctx, b, claim)
	}
	return s.record(ctx, b, claim)
}

// confirmVoid returns the records of a key whose claim is VOID. The claim counts only if the guard agrees.
func (s split) confirmVoid(ctx context.Context, b BeginParams, claim *Claim) (Snapshot, error) {
	guard, err := s.guards.ReadGuard(ctx, b.GuardID)
	if err == nil && guard.unlessReleased() == nil {
		guard, err = s.recordVoid(ctx, b, claim)
	}
	if err != nil {
		return Snapshot{}, err
	}

	if guard.State != Void { // a request has used the key while the key store was down
		return Snapshot{Guard: guard}, nil
	}
	return Snapshot{Key: claim, Guard: guard}, nil
}

// recordVoid stores the [Guard] for a VOID claim, unless the key has one, and returns the stored guard.
// A claim expires, so a key is reported as void only once its guard is. The status check that wrote
// the claim may have failed before that, or a failover may have lost its guard.
func (s split) recordVoid(ctx context.Context, b BeginParams, claim *Claim) (*Guard, error) {
	return s.guards.RecordGuard(ctx, BeginParams{
		Scope:   b.Scope,
		GuardID: b.GuardID,
		Owner:   claim.Owner,
		Now:     b.Now,
		Until:   claim.Until,
		Void:    true,
	})
}

// orNone returns claim, or nil if err is set, so that a failure of the store that caches claims is
// treated as a cache miss.
func orNone(claim *Claim, err error) *Claim {
	if err != nil {
		return nil
	}
	return claim
}

// record inserts the operation's [Guard] unless another request holds its [Claim]. If the insert
// fails, it deletes this request's claim so that a retry is not blocked.
func (s split) record(ctx context.Context, b BeginParams, claim *Claim) (Snapshot, error) {
	if claim != nil && !heldBy(claim, b.Owner) {
		return s.withGuard(ctx, claim, b.get())
	}
	guard, err := s.guards.RecordGuard(ctx, b)
	if err == nil {
		return Snapshot{Key: claim, Guard: guard}, nil
	}
	// If the guard may yet commit, the claim must keep a status check from voiding the key.
	if claim != nil && retrytype.OutcomeOf(err) == retrytype.NotDone {
		_ = s.keys.ReleaseKey(ctx, b.release(b.Owner))
	}
	return Snapshot{}, err
}

// void blocks an unused idempotency key. It writes the VOID [Guard] before the [Claim], because a
// delayed request with that key would insert the same guard row, and the first insert wins.
func (s split) void(ctx context.Context, b BeginParams) (Snapshot, error) {
	// A completed claim tells of a call, even if the database has lost its record.
	claim := orNone(s.keys.FindClaim(ctx, b.get()))
	if claim != nil && claim.State == Complete {
		if guard, err := s.guards.ReadGuard(ctx, b.GuardID); guard == nil {
			claim.Response = nil // the application's writes were lost too, so do not replay it
			return Snapshot{Key: claim}, err
		}
	}

	guard, err := s.guards.RecordGuard(ctx, b)
	if err != nil {
		return Snapshot{}, err
	}
	if guard == nil || guard.State != Void {
		return Snapshot{Key: claim, Guard: guard}, nil
	}
	return Snapshot{Key: orNone(s.keys.ClaimKey(ctx, b)), Guard: guard}, nil
}

// withGuard returns a snapshot of claim and the operation's [Guard]. It skips reading the guard if
// the claim already holds the response.
func (s split) withGuard(ctx context.Context, claim *Claim, l GetParams) (Snapshot, error) {
	if claim != nil && claim.State == Complete && claim.Response != nil {
		return Snapshot{Key: claim}, nil
	}
	guard, err := s.guards.ReadGuard(ctx, l.GuardID)
	return Snapshot{Key: claim, Guard: guard}, err
}

// TakeOver transfers the [Guard] to the new owner before the [Claim], because the guard determines
// who may run the operation and the claim is only a cache. If a.Insert is set, there is no guard
// yet, so the claim is transferred first.
func (s split) TakeOver(ctx context.Context, a TakeOverParams) (Snapshot, error) {
	read := a.get()

	// An earlier request (a.ClaimFrom) has left a claim but no guard, as after a crash between its two
	// writes. Of the retries that find this, the one that wins the claim inserts the guard.
	claimFirst := a.Insert && a.ClaimFrom != ""
	if claimFirst {
		claim, err := s.keys.TakeOverKey(ctx, a)
		if err != nil {
			return Snapshot{}, err
		}
		if claim == nil || claim.Owner != a.Owner {
			return s.withGuard(ctx, claim, read)
		}
	}

	guard, err := s.guards.TakeOverGuard(ctx, a)
	if err != nil {
		// If the guard was certainly not inserted, the claim would only block the next retry.
		if claimFirst && retrytype.OutcomeOf(err) == retrytype.NotDone {
			_ = s.keys.ReleaseKey(ctx, a.release(a.Owner))
		}
		return Snapshot{}, err
	}

	// The new owner wants no claim if it will not call, like an operator, or if the claim belongs to a
	// different request that reused the key.
	if a.GuardOnly {
		return Snapshot{Guard: guard}, nil
	}

	claim, err := s.keys.FindClaim(ctx, read)
	if err != nil {
		return Snapshot{Guard: guard}, nil //nolint:nilerr // the claim is only a cache
	}

	wonGuard := guard != nil && guard.Owner == a.Owner
	if wonGuard && !claimFirst {
		claim = orNone(s.keys.TakeOverKey(ctx, a))
	}
	return Snapshot{Key: claim, Guard: guard}, nil
}

// Transition changes the [Guard], and then caches the result in the [Claim] if this call, or an
// unacknowledged earlier try of it, has made that change.
func (s split) Transition(ctx context.Context, set TransitionParams) (TransitionResult, error) {
	done := set.Complete
	set.Complete = nil
	out, err := s.guards.Transition(ctx, set)
	if err != nil || done == nil {
		return out, err
	}
	if out.Moved || set.alreadyApplied(out.Guard) {
		// On failure, retries are served from the guard.
		_, _ = s.keys.Complete(ctx, done.from(out.Guard))
	}
	return out, nil
}

func (s split) Complete(ctx context.Context, c Completion) (bool, error) {
	return s.keys.Complete(ctx, c)
}

// Release frees the [Guard] before it releases the [Claim], because the guard blocks other
// requests for as long as it exists.
func (s split) Release(ctx context.Context, r ReleaseParams) (bool, error) {
	freed, err := s.guards.ReleaseGuard(ctx, r)
	if err != nil {
		return false, err
	}
	if !freed {
		r.Until = time.Time{} // the key is still in use, so delete the claim and leave no tombstone
	}
	_ = s.keys.ReleaseKey(ctx, r) // on failure, the lease expires
	return freed, nil
}

func (s split) Get(ctx context.Context, l GetParams) (Snapshot, error) {
	return s.withGuard(ctx, orNone(s.keys.FindClaim(ctx, l)), l)
}

func (s split) FindClaim(ctx context.Context, l GetParams) (*Claim, error) {
	return s.keys.FindClaim(ctx, l)
}
