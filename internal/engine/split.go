package engine

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Split returns a Store that keeps claims in a separate database, as a cache. The guard is
// authoritative, and requests are served from it alone while the key store is down.
//
// A crash between the claim and the guard leaves a lease that expires. A crash between the final
// transition and the claim's completion leaves a final guard, from which retries are served.
//
// The tombstone of a release is in the key store, so it cannot stop a delayed insert of the guard.
// Recovery or a retry runs such an operation.
func Split(keys Keys, guards Guards) Store { return split{keys, guards} }

type split struct {
	keys   Keys
	guards Guards
}

// Begin writes the claim and then the guard.
func (s split) Begin(ctx context.Context, b BeginParams) (Snapshot, error) {
	if b.Void {
		return s.void(ctx, b)
	}
	claim, keyErr := s.keys.ClaimKey(ctx, b)
	if core.CodeOf(keyErr) == core.CodeConflict {
		return Snapshot{}, keyErr // the key store is up, so a retry will succeed
	}
	return s.record(ctx, b, orNone(claim, keyErr))
}

// orNone treats an unavailable key store as empty.
func orNone(claim *Claim, err error) *Claim {
	if err != nil {
		return nil
	}
	return claim
}

// record inserts the guard unless another request holds the claim. If that fails, it deletes the
// claim so that the retry is not blocked.
func (s split) record(ctx context.Context, b BeginParams, claim *Claim) (Snapshot, error) {
	if claim != nil && !heldBy(claim, b.Owner) {
		return s.withGuard(ctx, claim, b.get())
	}
	guard, err := s.guards.RecordGuard(ctx, b)
	if err == nil {
		return Snapshot{Key: claim, Guard: guard}, nil
	}
	if claim != nil {
		_ = s.keys.ReleaseKey(ctx, b.release(b.Owner))
	}
	return Snapshot{}, err
}

// void writes the guard first, because its primary key decides the race with a delayed request.
func (s split) void(ctx context.Context, b BeginParams) (Snapshot, error) {
	guard, err := s.guards.RecordGuard(ctx, b)
	if err != nil {
		return Snapshot{}, err
	}
	if guard == nil || guard.State != Void {
		return Snapshot{Key: orNone(s.keys.FindClaim(ctx, b.get())), Guard: guard}, nil
	}
	return Snapshot{Key: orNone(s.keys.ClaimKey(ctx, b)), Guard: guard}, nil
}

// withGuard reads the guard unless the claim holds a response.
func (s split) withGuard(ctx context.Context, claim *Claim, l GetParams) (Snapshot, error) {
	if claim != nil && claim.State == Complete && claim.Response != nil {
		return Snapshot{Key: claim}, nil
	}
	guard, err := s.guards.Find(ctx, l.GuardID)
	return Snapshot{Key: claim, Guard: guard}, err
}

// TakeOver acquires the guard, which is the fence, and only then the claim.
func (s split) TakeOver(ctx context.Context, a TakeOverParams) (Snapshot, error) {
	read := a.get()
	if a.Insert {
		// Without a guard the claim decides who may insert it.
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
		if a.Insert && core.OutcomeOf(err) == core.NotDone {
			_ = s.keys.ReleaseKey(ctx, a.release(a.Owner))
		}
		return Snapshot{}, err
	}
	if a.GuardOnly {
		return Snapshot{Guard: guard}, nil
	}
	claim, err := s.keys.FindClaim(ctx, read)
	if err == nil && !a.Insert && guard != nil && guard.Owner == a.Owner {
		claim, err = s.keys.TakeOverKey(ctx, a)
	}
	return Snapshot{Key: orNone(claim, err), Guard: guard}, nil
}

func (s split) Transition(ctx context.Context, set TransitionParams) (TransitionResult, error) {
	done := set.Complete
	set.Complete = nil
	out, err := s.guards.Transition(ctx, set)
	if err != nil || done == nil {
		return out, err
	}
	if out.Moved || set.landed(out.Guard) {
		// On failure, retries are served from the guard.
		_, _ = s.keys.Complete(ctx, done.from(out.Guard))
	}
	return out, nil
}

func (s split) Complete(ctx context.Context, c Completion) (bool, error) {
	return s.keys.Complete(ctx, c)
}

// Release deletes the guard first, since it blocks other requests for as long as it exists.
func (s split) Release(ctx context.Context, r ReleaseParams) (bool, error) {
	gone, err := s.guards.ReleaseGuard(ctx, r)
	if err != nil {
		return false, err
	}
	if !gone {
		r.Until = time.Time{}
	}
	_ = s.keys.ReleaseKey(ctx, r) // on failure, the lease expires
	return gone, nil
}

func (s split) Get(ctx context.Context, l GetParams) (Snapshot, error) {
	return s.withGuard(ctx, orNone(s.keys.FindClaim(ctx, l)), l)
}
