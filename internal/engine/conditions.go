package engine

import (
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
)

// micro truncates t to microseconds, the precision with which times are stored.
func micro(t time.Time) time.Time {
	if t.IsZero() {
		return time.Time{}
	}
	return time.UnixMicro(t.UnixMicro()).UTC()
}

func newClaim(b BeginParams) Claim {
	if b.Void {
		return Claim{Scope: b.Scope, GuardID: b.GuardID, State: ClaimVoid, Owner: b.Owner, ExpiresAt: micro(b.Until)}
	}
	return Claim{Scope: b.Scope, GuardID: b.GuardID, Fingerprint: core.StoredForm(b.Fingerprint), State: InProgress, Owner: b.Owner, Until: micro(b.Until)}
}

func newGuard(b BeginParams) Guard {
	g := Guard{ID: b.GuardID, Scope: b.Scope, CreatedAt: micro(b.Now), UpdatedAt: micro(b.Now)}
	if b.Void {
		g.State, g.ChangedBy = Void, b.Owner
		return g
	}
	g.Input = b.Input
	g.Fingerprint, g.State, g.Owner, g.RanBy, g.Until = core.StoredForm(b.Fingerprint), Pending, b.Owner, b.Owner, micro(b.Until)
	return g
}

// heldBy reports whether the claim is in progress and belongs to owner.
func heldBy(c *Claim, owner string) bool {
	return c != nil && c.State == InProgress && c.Owner == owner
}

// takeOverClaim reports whether a.Owner may take over the claim c. next is the claim to write, or
// nil if a.Owner already holds it.
func takeOverClaim(c *Claim, a TakeOverParams) (next *Claim, allowed bool) {
	if c == nil || c.State == Released && c.Owner == a.ClaimFrom {
		n := newClaim(a.BeginParams)
		return &n, true
	}
	stale := c.State == InProgress && clock.Stale(c.Until, a.Now, a.Margin)
	if c.Owner != a.ClaimFrom || !stale && !awaitsResult(c) {
		return nil, heldBy(c, a.Owner)
	}
	n := *c
	n.State, n.Owner, n.Until, n.ExpiresAt = InProgress, a.Owner, micro(a.Until), time.Time{}
	return &n, true
}

// takeOverGuard reports whether a.Owner may take over the guard g. next is the guard to write, or
// nil if a.Owner already holds it.
func takeOverGuard(g Guard, a TakeOverParams) (next *Guard, allowed bool) {
	if g.State != Pending && g.State != Unknown {
		return nil, false
	}
	changed := g.Owner != a.GuardFrom || !a.Run && g.Tries != a.Tries
	if changed || !clock.Stale(g.Until, a.Now, a.Margin) {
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

// move applies the state change s to g and ends g's lease. The caller must check s.Moves first.
func (g *Guard) move(s TransitionParams) {
	g.State, g.Owner, g.Until, g.ChangedBy = s.To, "", time.Time{}, s.By
	g.UpdatedAt, g.NextAt = micro(s.Now), time.Time{}
	g.Halted = g.Halted && !s.Manual
	if s.To == Unknown {
		g.NextAt = micro(s.NextAt)
	}
	if s.Cause != nil {
		g.LastError = clip.Text(s.Cause.Error(), clip.Reason)
		g.noteWait(s.Cause)
	}
	if s.To.Final() {
		g.Reference, g.Result = s.Reference, s.Result
		g.SavedState, g.SavedReply = "", nil
	}
}

// saveReply copies the provider's reply from s to g, so that recovery can repeat a failed commit
// step, and reports whether g changed. A saved success is replaced only by another success.
func (g *Guard) saveReply(s TransitionParams) bool {
	if s.SavedState == "" || g.State.Final() || g.savedSuccessRefutes(s.SavedState) {
		return false
	}
	g.SavedState, g.SavedReply = s.SavedState, s.SavedReply
	return true
}

// savedSuccessRefutes reports whether state is FAILED or VOID although the provider has reported a
// success, which is saved in g until the application's commit step succeeds.
func (g *Guard) savedSuccessRefutes(state State) bool {
	return g.SavedState == Succeeded && state.Final() && state != Succeeded
}
