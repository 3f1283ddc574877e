package engine

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Strong joins one key store that all Regions share, and that is linearizable across them, with the guards
// of this Region, which may be a replica that lags behind and takes writes of its own. The claim decides who
// runs: a guard that is not there may only not have arrived yet.
//
// So nothing runs and nothing is settled without an answer of the key store. When it has lost its majority,
// requests end with CodeUnavailable and keep their keys. A claim without an answer is asked for again with
// the same owner, and so recognised.
//
// Let lease + margin be longer than the lag. Then whoever may take over from an owner sees what that one
// has recorded, unless its Region is lost.
//
// Crash points: as with Split; and after the claim's completion and before the guard's settlement, repeats
// get the answer while the guard is PENDING, until a resolver settles it.
func Strong(keys Keys, guards Guards) Store { return strong{split{keys, guards}} }

type strong struct{ split }

// Begin claims, then records.
func (s strong) Begin(ctx context.Context, b BeginParams) (Seen, error) {
	if b.Void {
		return s.void(ctx, b)
	}
	claim, err := s.keys.ClaimKey(ctx, b)
	if err != nil {
		return Seen{}, err
	}
	return s.record(ctx, b, claim)
}

// void asks the key store unless the guard is here: an original may run in another Region.
func (s strong) void(ctx context.Context, b BeginParams) (Seen, error) {
	look := GetParams{Scope: b.Scope, GuardID: b.GuardID, Now: b.Now}
	if seen, err := s.Get(ctx, look); err != nil || seen.Guard != nil {
		return seen, err
	}
	claim, err := s.keys.ClaimKey(ctx, b)
	if err != nil || claim.State != ClaimVoid {
		return Seen{Key: claim}, err
	}
	guard, err := s.guards.RecordGuard(ctx, b)
	return Seen{Key: claim, Guard: guard}, err
}

// TakeOver takes the claim over, which is the fence, and then the guard.
func (s strong) TakeOver(ctx context.Context, a TakeOverParams) (Seen, error) {
	if a.GuardOnly && !a.Run {
		guard, err := s.guards.TakeOverGuard(ctx, a)
		return Seen{Guard: guard}, err
	}
	if a.GuardOnly { // the claim is a reused key's, whose request runs nothing beside this guard
		if err := s.keys.ReleaseKey(ctx, ReleaseParams{Scope: a.Scope, GuardID: a.GuardID, Owner: a.ClaimFrom, Now: a.Now}); err != nil {
			return Seen{}, err
		}
		a.GuardOnly = false
	}
	claim, err := s.keys.TakeOverKey(ctx, a)
	if err != nil {
		return Seen{}, err
	}
	if claim == nil || claim.Owner != a.Owner {
		return s.withGuard(ctx, claim, GetParams{Scope: a.Scope, GuardID: a.GuardID, Now: a.Now})
	}
	guard, err := s.guards.TakeOverGuard(ctx, a)
	if err != nil && core.OutcomeOf(err) == core.NotDone {
		_ = s.keys.ReleaseKey(ctx, ReleaseParams{Scope: a.Scope, GuardID: a.GuardID, Owner: a.Owner, Now: a.Now}) // else it goes stale
	}
	return Seen{Key: claim, Guard: guard}, err
}

// Transition completes the claim first: an owner that was taken over in another Region learns it there.
func (s strong) Transition(ctx context.Context, set TransitionParams) (TransitionResult, error) {
	if set.Complete == nil {
		return s.guards.Transition(ctx, set)
	}

	// The result is computed by the guard's transaction, so the fence carries only the state.
	own, err := s.keys.Complete(ctx, set.Complete.from(&Guard{State: set.To}))
	switch {
	case err != nil:
		return TransitionResult{}, err
	case !own:
		return s.guards.Transition(ctx, set.withoutMove())
	case set.To == Unknown:
		set.Complete = nil
	}
	return s.split.Transition(ctx, set)
}

// Release gives back what is still the owner's.
func (s strong) Release(ctx context.Context, r ReleaseParams) (bool, error) {
	claim, err := s.keys.LookKey(ctx, GetParams{Scope: r.Scope, GuardID: r.GuardID, Now: r.Now})
	if err != nil || claim != nil && claim.Owner != r.Owner {
		return false, err
	}
	gone, err := s.guards.ReleaseGuard(ctx, r)
	if err != nil {
		return false, err
	}
	if !gone {
		r.Until = time.Time{}
	}
	return gone, s.keys.ReleaseKey(ctx, r)
}

// Get reads both, or neither.
func (s strong) Get(ctx context.Context, l GetParams) (Seen, error) {
	claim, err := s.keys.LookKey(ctx, l)
	if err != nil {
		return Seen{}, err
	}
	return s.withGuard(ctx, claim, l)
}
