package engine

import (
	"bytes"
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// claimRow is the database row of a [Claim].
type claimRow struct {
	id       string
	claim    Claim    // without its Response, which is stored separately
	response Response // State is empty if there is none

	// prune is roughly when the claim expires. Completing the claim does not change this time, which
	// saves an index update.
	prune time.Time
}

var claims = store.NewTable("operation_claims", func(r *claimRow, c *store.Columns) {
	store.Text(c, "scope_id", &r.id)
	c.Key()
	store.Text(c, "endpoint", &r.claim.Scope.Endpoint)
	store.Text(c, "caller", &r.claim.Scope.Caller)
	store.Text(c, "idempotency_key", &r.claim.Scope.Key)
	store.Text(c, "parent_id", &r.claim.Scope.Parent)

	c.Changes()
	store.Text(c, "operation_id", &r.claim.RecordID)
	store.Text(c, "fingerprint", &r.claim.Fingerprint)
	store.Text(c, "state", &r.claim.State)
	store.Text(c, "lease_owner", &r.claim.Owner)
	c.Time("lease_expires_at", &r.claim.Until)
	c.Time("expires_at", &r.claim.ExpiresAt)
	store.Text(c, "result_state", &r.response.State)
	c.Bytes("result", &r.response.Body)
	c.Time("prune_at", &r.prune)
}, store.Index{Name: "prune", By: []string{"prune_at"}}).Expires(store.Expiry{Index: "prune"}).EndedBy(pruneClaim)

// pruneClaim deletes a claim whose prune time has passed, and reports whether it did. A claim that is
// still in progress was abandoned, since its lease ended long ago. A completed claim may expire
// slightly after its prune time, and is kept until then.
func pruneClaim(tx *store.Tx, t *store.Table[claimRow], r *claimRow, now time.Time) bool {
	expired := r.claim.State == InProgress || r.claim.Expired(now)
	if expired {
		t.Delete(tx, store.S(r.id))
	}
	return expired
}

// live returns the claim, or nil if it is absent or expired.
func (r *claimRow) live(now time.Time) *Claim {
	if r == nil || r.claim.Expired(micro(now)) {
		return nil
	}

	c := r.claim
	if r.response.State != "" {
		c.Response = new(r.response)
	}
	return &c
}

// Claims implements [Keys] in a key store, for the operations that share a name.
type Claims struct {
	DB      store.DB
	Service string
	Name    string

	// Cache declares that the [Record] is the authority. A stored response is then only a fallback for when
	// the record cannot be read, because the main database can lose commits without any sign.
	Cache bool

	// MayLackRecord, if set, reports whether the main database may have lost what a request wrote whose lease
	// ended at until. It performs no I/O.
	MayLackRecord func(until time.Time) bool
}

// read returns the claim in row, or nil if it is absent or expired. It omits the cached response if
// the main database may have lost the writes of that request, because those must not be replayed.
func (k Claims) read(row *claimRow, now time.Time) *Claim {
	c := row.live(now)
	switch {
	case c == nil || c.Response == nil:
	case k.MayLackRecord != nil && k.MayLackRecord(c.Until):
		c.withheld, c.Response = true, nil
	case k.Cache:
		c.withheld, c.fallback, c.Response = true, c.Response, nil
	}
	return c
}

func (k Claims) id(s retrytype.Scope) string {
	return string(retrytype.Derive("scope", core.WithoutRegion(k.Service), k.Name, s.Endpoint, s.Caller, string(s.Key), string(s.Parent)))
}

// updateClaim runs decide in one transaction on the row of a claim, which is nil if it is absent.
func updateClaim[T any](
	ctx context.Context, k Claims, name string, s retrytype.Scope, now time.Time,
	decide func(*store.Tx, *claimRow) T,
) (T, error) {
	id := store.S(k.id(s))
	return store.UpdateResult(ctx, store.Named(k.DB, name), now, func(tx *store.Tx) (T, error) {
		return decide(tx, claims.Get(tx, id)), nil
	}, claims.At(id))
}

// put writes a claim without a result. keep is how long an unfinished claim outlives its lease.
func (k Claims) put(tx *store.Tx, c Claim, keep time.Duration) *Claim {
	row := &claimRow{id: k.id(c.Scope), claim: c, prune: c.ExpiresAt}
	if c.State == InProgress {
		row.prune = c.Until.Add(keep)
	}

	claims.Put(tx, row)
	return &c
}

// ClaimKey inserts a [Claim] unless an unexpired one exists, and returns the stored claim.
func (k Claims) ClaimKey(ctx context.Context, b BeginParams) (*Claim, error) {
	return updateClaim(ctx, k, "claim.begin", b.Scope, b.Now, func(tx *store.Tx, row *claimRow) *Claim {
		existing := k.read(row, b.Now)

		// A released key is unused, so it can still be voided.
		voidsReleased := b.Void && existing != nil && existing.State == ClaimReleased
		if existing != nil && !voidsReleased {
			return existing
		}
		return k.put(tx, newClaim(b), b.Keep)
	})
}

// TakeOverKey transfers the [Claim] to a.Owner if the conditions of [TakeOverParams] hold, and
// returns the stored claim.
func (k Claims) TakeOverKey(ctx context.Context, a TakeOverParams) (*Claim, error) {
	return updateClaim(ctx, k, "claim.takeover", a.Scope, a.Now, func(tx *store.Tx, row *claimRow) *Claim {
		c := k.read(row, a.Now)
		if next := takeOverClaim(c, a); next != nil {
			return k.put(tx, *next, a.Keep)
		}
		return c
	})
}

// Complete marks the [Claim] of c.Owner COMPLETE and caches c.Response in it. It reports false if
// the claim is missing, belongs to another owner or already holds a different result.
func (k Claims) Complete(ctx context.Context, c Completion) (bool, error) {
	var next Response
	if c.Response != nil {
		next = *c.Response
	}

	return updateClaim(ctx, k, "claim.complete", c.Scope, time.Time{}, func(tx *store.Tx, row *claimRow) bool {
		switch {
		case row == nil || row.claim.Owner != c.Owner:
			return false
		case row.claim.State != InProgress && row.claim.State != Complete:
			return false
		case row.response.State != "" && row.response.State != next.State:
			// Under [Strong], an owner caches the state before its commit step runs, and reports an
			// unknown outcome if that step fails. That is accepted, but the cached state is kept.
			return next.State == "" && row.response.Body == nil
		case row.response.Body != nil:
			// Already final, possibly by an earlier try of this call that was not acknowledged.
			return next.Body == nil || bytes.Equal(row.response.Body, next.Body)
		}

		row.claim.State = Complete
		row.claim.ExpiresAt = c.ExpiresAt
		row.response = next
		claims.Put(tx, row)
		return true
	})
}

// ReleaseKey deletes the [Claim] if l.Owner holds it. If l.Until is set and no other request holds
// the key, it leaves a RELEASED claim instead, so that delayed writes of l.Owner have no effect.
func (k Claims) ReleaseKey(ctx context.Context, l ReleaseParams) error {
	_, err := updateClaim(ctx, k, "claim.release", l.Scope, l.Now, func(tx *store.Tx, row *claimRow) *Claim {
		c := row.live(l.Now)
		own := heldBy(c, l.Owner)
		unclaimed := c == nil || c.State == ClaimReleased
		switch {
		case l.Until.IsZero() && own:
			claims.Delete(tx, store.S(row.id))
		case !l.Until.IsZero() && (own || unclaimed):
			k.put(tx, Claim{
				Scope:     l.Scope,
				RecordID:  l.RecordID,
				State:     ClaimReleased,
				Owner:     l.Owner,
				ExpiresAt: micro(l.Until),
			}, 0)
		}
		return nil
	})
	return err
}

// FindClaim returns the [Claim] for l.Scope, or nil if it is absent or expired.
func (k Claims) FindClaim(ctx context.Context, l GetParams) (*Claim, error) {
	row, err := claims.Find(ctx, k.DB, store.S(k.id(l.Scope)))
	return k.read(row, l.Now), err
}

// NoKeys implements [Keys] for a service without a key store. It holds no claims, so each [Record]
// decides alone.
type NoKeys struct{}

// ClaimKey claims nothing.
func (NoKeys) ClaimKey(context.Context, BeginParams) (*Claim, error) { return nil, nil }

// TakeOverKey takes nothing over.
func (NoKeys) TakeOverKey(context.Context, TakeOverParams) (*Claim, error) { return nil, nil }

// Complete stores nothing.
func (NoKeys) Complete(context.Context, Completion) (bool, error) { return false, nil }

// ReleaseKey releases nothing.
func (NoKeys) ReleaseKey(context.Context, ReleaseParams) error { return nil }

// FindClaim finds nothing.
func (NoKeys) FindClaim(context.Context, GetParams) (*Claim, error) { return nil, nil }
