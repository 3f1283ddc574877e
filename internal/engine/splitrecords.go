package engine

import (
	"context"

	"github.com/retryproof/retryproof/store"
)

// ClaimKey implements [Keys]: it inserts a [Claim] unless an unexpired one exists, and returns the
// stored claim.
func (r Records) ClaimKey(ctx context.Context, b BeginParams) (*Claim, error) {
	b.Prepare = nil
	return update(ctx, r, r.beginTarget("claim.begin", b), func(p *pair) (*Claim, error) {
		if c := p.claim(); c != nil && (!b.Void || c.State != Released) {
			return c, nil
		}
		claim := newClaim(b)
		p.putClaim(claim, b.Keep)
		return &claim, nil
	})
}

// TakeOverKey implements [Keys]: it transfers the [Claim] to a.Owner if the conditions of
// [TakeOverParams] hold, and returns the stored claim.
func (r Records) TakeOverKey(ctx context.Context, a TakeOverParams) (*Claim, error) {
	t := target{op: "claim.takeover", claim: r.claimID(a.Scope), now: a.Now}
	return update(ctx, r, t, func(p *pair) (*Claim, error) {
		next, _ := takeOverClaim(p.claim(), a)
		if next == nil {
			return p.claim(), nil
		}
		p.putClaim(*next, a.Keep)
		return next, nil
	})
}

// ReleaseKey implements [Keys]: it removes the [Claim] of l.Owner, leaving a tombstone if l.Until
// is set.
func (r Records) ReleaseKey(ctx context.Context, l ReleaseParams) error {
	t := target{op: "claim.release", claim: r.claimID(l.Scope), now: l.Now}
	_, err := update(ctx, r, t, func(p *pair) (struct{}, error) {
		p.releaseClaim(l)
		return struct{}{}, nil
	})
	return err
}

// FindClaim implements [Keys]: it returns the [Claim] for l.Scope, or nil if it is absent or
// expired.
func (r Records) FindClaim(ctx context.Context, l GetParams) (*Claim, error) {
	row, err := claims.Find(ctx, r.DB, store.S(r.claimID(l.Scope)))
	return row.live(micro(l.Now)), err
}

// RecordGuard implements [Guards]: it inserts the [Guard] unless it exists, and returns the stored
// one.
func (r Records) RecordGuard(ctx context.Context, b BeginParams) (*Guard, error) {
	return update(ctx, r, r.beginTarget("operation.begin", b), func(p *pair) (*Guard, error) {
		err := p.ensureGuard(b)
		return p.guard.out(), err
	})
}

// TakeOverGuard implements [Guards]: it transfers the [Guard] to a.Owner if the conditions of
// [TakeOverParams] hold, and returns the stored guard.
func (r Records) TakeOverGuard(ctx context.Context, a TakeOverParams) (*Guard, error) {
	return update(ctx, r, r.takeOverTarget(a), func(p *pair) (*Guard, error) {
		_, err := p.takeOver(a)
		return p.guard.out(), err
	})
}

// ReleaseGuard implements [Guards]: it deletes the [Guard] if it is PENDING, held by l.Owner and
// has an empty audit trail. It reports whether the guard is now absent.
func (r Records) ReleaseGuard(ctx context.Context, l ReleaseParams) (bool, error) {
	return update(ctx, r, r.releaseTarget(l), func(p *pair) (bool, error) { return p.releaseGuard(l), nil })
}
