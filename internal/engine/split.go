package engine

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Split joins a key store and a guard store that are two databases. The guard decides: when the
// key store does not answer, requests are answered from the guard alone and the claim is left
// for a later repeat.
//
// Crash points: after the claim and before the guard nothing has run, and the
// claim goes stale; after a settlement and before the claim's completion the
// guard is final, and repeats are answered from it.
//
// The mark of a release is in the key store. It does not hold up a guard whose insertion
// had no answer and is committed later: that guard is swept, or run by a repeat.
func Split(keys Keys, guards Guards) Store { return split{keys, guards} }

type split struct {
	keys   Keys
	guards Guards
}

// Begin claims, then records. A guard that cannot be recorded gives the claim
// back, so that no claim blocks the retry (case 28); when the guard is there after
// all, it decides.
func (s split) Begin(ctx context.Context, b BeginParams) (Seen, error) {
	if b.Void {
		return s.void(ctx, b)
	}
	claim, keyErr := s.keys.ClaimKey(ctx, b)
	if core.CodeOf(keyErr) == core.CodeConflict {
		return Seen{}, keyErr // the key store is there and busy: ask it again
	}
	return s.record(ctx, b, orNone(claim, keyErr))
}

// orNone takes a key store that does not answer for one without the claim: the guard decides.
func orNone(claim *KeyRecord, err error) *KeyRecord {
	if err != nil {
		return nil
	}
	return claim
}

// record records the guard of a claim, which is nil without a key store, unless it is another's.
func (s split) record(ctx context.Context, b BeginParams, claim *KeyRecord) (Seen, error) {
	if claim != nil && !mine(claim, b.Owner) {
		return s.withGuard(ctx, claim, GetParams{Scope: b.Scope, GuardID: b.GuardID, Now: b.Now})
	}
	guard, err := s.guards.RecordGuard(ctx, b)
	if err == nil {
		return Seen{Key: claim, Guard: guard}, nil
	}
	if claim != nil {
		_ = s.keys.ReleaseKey(ctx, ReleaseParams{Scope: b.Scope, GuardID: b.GuardID, Owner: b.Owner, Now: b.Now})
	}
	return Seen{}, err
}

// void asks the guard first: its unique row decides against an original. A key store
// that does not answer is left as it is; a late original meets the guard.
func (s split) void(ctx context.Context, b BeginParams) (Seen, error) {
	guard, err := s.guards.RecordGuard(ctx, b)
	if err != nil {
		return Seen{}, err
	}
	if guard == nil || guard.State != Void {
		return Seen{Key: orNone(s.keys.LookKey(ctx, GetParams{Scope: b.Scope, GuardID: b.GuardID, Now: b.Now})), Guard: guard}, nil
	}
	return Seen{Key: orNone(s.keys.ClaimKey(ctx, b)), Guard: guard}, nil
}

// withGuard reads the guard unless the claim has the final answer already.
func (s split) withGuard(ctx context.Context, claim *KeyRecord, l GetParams) (Seen, error) {
	if claim != nil && claim.State == Complete && claim.Response != nil {
		return Seen{Key: claim}, nil
	}
	guard, err := s.guards.Find(ctx, l.GuardID)
	return Seen{Key: claim, Guard: guard}, err
}

// TakeOver takes the guard over, which is the fence, and then the claim. The claim
// of a guard that is not the adopter's is never touched.
func (s split) TakeOver(ctx context.Context, a TakeOverParams) (Seen, error) {
	look := GetParams{Scope: a.Scope, GuardID: a.GuardID, Now: a.Now}
	if a.Insert {
		// Without a guard the claim decides who may insert it.
		claim, err := s.keys.TakeOverKey(ctx, a)
		if err != nil {
			return Seen{}, err
		}
		if claim == nil || claim.Owner != a.Owner {
			return s.withGuard(ctx, claim, look)
		}
	}
	guard, err := s.guards.TakeOverGuard(ctx, a)
	if err != nil {
		if a.Insert && core.OutcomeOf(err) == core.NotDone {
			_ = s.keys.ReleaseKey(ctx, ReleaseParams{Scope: a.Scope, GuardID: a.GuardID, Owner: a.Owner, Now: a.Now})
		}
		return Seen{}, err
	}
	if a.GuardOnly {
		return Seen{Guard: guard}, nil
	}
	claim, err := s.keys.LookKey(ctx, look)
	if err == nil && !a.Insert && guard != nil && guard.Owner == a.Owner {
		claim, err = s.keys.TakeOverKey(ctx, a)
	}
	return Seen{Key: orNone(claim, err), Guard: guard}, nil
}

func (s split) Transition(ctx context.Context, set TransitionParams) (TransitionResult, error) {
	done := set.Complete
	set.Complete = nil
	out, err := s.guards.Transition(ctx, set)
	if err != nil || done == nil {
		return out, err
	}
	if out.Moved || set.landed(out.Guard) {
		// A claim that cannot be completed goes stale; the guard answers.
		_, _ = s.keys.Complete(ctx, done.from(out.Guard))
	}
	return out, nil
}

func (s split) Complete(ctx context.Context, c Completion) (bool, error) {
	return s.keys.Complete(ctx, c)
}

// Release frees the guard first: while it is there, nobody else may run. The claim
// goes even when the guard is another owner's, as in Store.Release.
func (s split) Release(ctx context.Context, r ReleaseParams) (bool, error) {
	gone, err := s.guards.ReleaseGuard(ctx, r)
	if err != nil {
		return false, err
	}
	if !gone {
		r.Until = time.Time{}
	}
	_ = s.keys.ReleaseKey(ctx, r) // else it goes stale
	return gone, nil
}

func (s split) Get(ctx context.Context, l GetParams) (Seen, error) {
	return s.withGuard(ctx, orNone(s.keys.LookKey(ctx, l)), l)
}
