package effect

import (
	"context"

	"github.com/retryproof/retryproof/store"
)

// ClaimKey implements Keys.
func (r Records) ClaimKey(ctx context.Context, b BeginParams) (*KeyRecord, error) {
	if err := b.Check(); err != nil {
		return nil, err
	}
	name := string(b.Scope.ID())
	return store.UpdateResult(ctx, r.db, b.Now, func(tx *store.Tx) (*KeyRecord, error) {
		p := r.pair(tx, b.Scope, name, b.GuardID, b.Now)
		c, err := p.claim()
		if err != nil || c != nil && !(b.Void && c.State == Released) {
			return c, err
		}
		n := newClaim(b)
		return &n, p.put(n, b.Keep)
	}, claimKey(name))
}

// TakeOverKey implements Keys.
func (r Records) TakeOverKey(ctx context.Context, a TakeOverParams) (*KeyRecord, error) {
	if err := a.Check(); err != nil {
		return nil, err
	}
	name := string(a.Scope.ID())
	return store.UpdateResult(ctx, r.db, a.Now, func(tx *store.Tx) (*KeyRecord, error) {
		p := r.pair(tx, a.Scope, name, a.GuardID, a.Now)
		c, err := p.claim()
		if err != nil {
			return nil, err
		}
		next, _ := takeOverClaim(c, a)
		if next == nil {
			return c, nil
		}
		return next, p.put(*next, a.Keep)
	}, claimKey(name))
}

// CompleteKey implements Keys.
func (r Records) CompleteKey(ctx context.Context, c Completion) (bool, error) {
	return r.Complete(ctx, c)
}

// ReleaseKey implements Keys.
func (r Records) ReleaseKey(ctx context.Context, l ReleaseParams) error {
	name := string(l.Scope.ID())
	return r.db.Update(ctx, store.Op{Now: l.Now, Reads: []store.Key{claimKey(name)}, Decide: func(tx *store.Tx) error {
		return r.pair(tx, l.Scope, name, l.GuardID, l.Now).releaseClaim(l)
	}})
}

// LookKey implements Keys.
func (r Records) LookKey(ctx context.Context, l GetParams) (*KeyRecord, error) {
	row, err := claims.Find(ctx, r.db, store.S(l.Scope.ID()))
	if err != nil {
		return nil, err
	}
	return row.live(micro(l.Now))
}

// RecordGuard implements Guards.
func (r Records) RecordGuard(ctx context.Context, b BeginParams) (*Guard, error) {
	if err := b.Check(); err != nil {
		return nil, err
	}
	name := string(b.Scope.ID())
	return store.UpdateResult(ctx, r.db, b.Now, func(tx *store.Tx) (*Guard, error) {
		p := r.pair(tx, b.Scope, name, b.GuardID, b.Now)
		if p.getGuard() == nil {
			if err := p.record(b); err != nil {
				return nil, err
			}
		}
		return p.guard.out(), nil
	}, claimKey(name))
}

// TakeOverGuard implements Guards.
func (r Records) TakeOverGuard(ctx context.Context, a TakeOverParams) (*Guard, error) {
	if err := a.Check(); err != nil {
		return nil, err
	}
	name := string(a.Scope.ID())
	return store.UpdateResult(ctx, r.db, a.Now, func(tx *store.Tx) (*Guard, error) {
		p := r.pair(tx, a.Scope, name, a.GuardID, a.Now)
		_, err := p.takeOver(a)
		return p.guard.out(), err
	}, r.guardKey(a.GuardID))
}

// TransitionGuard implements Guards.
func (r Records) TransitionGuard(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	s.Complete = nil
	return r.Transition(ctx, s)
}

// ReleaseGuard implements Guards.
func (r Records) ReleaseGuard(ctx context.Context, l ReleaseParams) (bool, error) {
	return store.UpdateResult(ctx, r.db, l.Now, func(tx *store.Tx) (bool, error) {
		return r.pair(tx, l.Scope, string(l.Scope.ID()), l.GuardID, l.Now).release(l)
	}, r.guardKey(l.GuardID))
}

// LookGuard implements Guards.
func (r Records) LookGuard(ctx context.Context, l GetParams) (*Guard, error) {
	row, err := r.kind.guards.Find(ctx, r.db, store.S(l.GuardID))
	return row.out(), err
}
