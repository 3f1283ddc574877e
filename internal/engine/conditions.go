package engine

import (
	"time"

	"github.com/retryproof/retryproof/clock"
)

// What an operation may do to a record that is there. All of it is pure.

// micro is a time as it is read back.
func micro(t time.Time) time.Time {
	if t.IsZero() {
		return time.Time{}
	}
	return time.UnixMicro(t.UnixMicro()).UTC()
}

// newClaim is the claim that b asks for.
func newClaim(b BeginParams) KeyRecord {
	if b.Void {
		return KeyRecord{Scope: b.Scope, GuardID: b.GuardID, State: ClaimVoid, Owner: b.Owner, ExpiresAt: micro(b.Until)}
	}
	return KeyRecord{Scope: b.Scope, GuardID: b.GuardID, Fingerprint: b.Fingerprint, State: InProgress, Owner: b.Owner, Until: micro(b.Until)}
}

// newGuard is the guard that b asks for, without its row.
func newGuard(b BeginParams) Guard {
	g := Guard{ID: b.GuardID, Scope: b.Scope, CreatedAt: micro(b.Now), UpdatedAt: micro(b.Now)}
	if b.Void {
		g.State, g.ChangedBy = Void, b.Owner
		return g
	}
	g.Input = b.Input
	g.Fingerprint, g.State, g.Owner, g.RanBy, g.Until = b.Fingerprint, Pending, b.Owner, b.Owner, micro(b.Until)
	return g
}

// mine reports whether the claim is the owner's and in progress.
func mine(c *KeyRecord, owner string) bool {
	return c != nil && c.State == InProgress && c.Owner == owner
}

// begin is what a takeover stands for when there is nothing to adopt.
func (a TakeOverParams) begin() BeginParams {
	return BeginParams{Scope: a.Scope, GuardID: a.GuardID, Fingerprint: a.Fingerprint, Owner: a.Owner, Now: a.Now, Until: a.Until, Keep: a.Keep, Input: a.Input}
}

// takeOverClaim is the claim's part of a takeover. When it is allowed, next is the claim to write,
// nil when it is the adopter's already.
func takeOverClaim(c *KeyRecord, a TakeOverParams) (next *KeyRecord, allowed bool) {
	if c == nil || c.State == Released && c.Owner == a.ClaimFrom {
		n := newClaim(a.begin())
		return &n, true
	}
	stale := c.State == InProgress && clock.Stale(c.Until, a.Now, a.Margin)
	if c.Owner != a.ClaimFrom || !stale && !pointer(c) {
		return nil, mine(c, a.Owner)
	}
	n := *c
	n.State, n.Owner, n.Until, n.ExpiresAt = InProgress, a.Owner, micro(a.Until), time.Time{}
	return &n, true
}

// takeOverGuard is the guard's part of a takeover, as takeOverClaim.
func takeOverGuard(g Guard, a TakeOverParams) (next *Guard, allowed bool) {
	if g.State != Pending && g.State != Unknown {
		return nil, false
	}
	if g.Owner != a.GuardFrom || !clock.Stale(g.Until, a.Now, a.Margin) {
		return nil, g.Owner == a.Owner
	}
	if g.State == Pending {
		g.State = a.To
	}
	g.Owner, g.Until, g.UpdatedAt = a.Owner, micro(a.Until), micro(a.Now)
	if a.Run {
		g.RanBy = a.Owner
	}
	g.Tries++
	return &g, true
}

// move makes the transition.
func (g *Guard) move(s TransitionParams) {
	g.State, g.Owner, g.Until, g.ChangedBy = s.To, "", time.Time{}, s.By
	g.UpdatedAt, g.NextAt = micro(s.Now), time.Time{}
	if s.To == Unknown {
		g.NextAt = micro(s.NextAt)
	}
	if s.SavedReply != nil {
		g.SavedReply = s.SavedReply
	}
	if s.To.Final() {
		g.Reference, g.Result, g.SavedReply = s.Reference, s.Result, nil
	}
}
