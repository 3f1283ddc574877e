package engine

import (
	"cmp"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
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

	g.Input, g.Trace, g.Fingerprint = b.Input, b.Trace, core.StoredForm(b.Fingerprint)
	if b.Owner == "" {
		g.State, g.NextAt, g.GiveUpAt = Scheduled, micro(b.DueAt), b.GiveUpAt
	} else {
		g.State, g.Owner, g.RanBy, g.Until = Pending, b.Owner, b.Owner, micro(b.Until)
	}
	return g
}

// heldBy reports whether c, the record of an idempotency key, shows a request in progress that
// belongs to owner.
func heldBy(c *Claim, owner string) bool {
	return c != nil && c.State == InProgress && c.Owner == owner
}

// takeOverClaim returns the claim to write if a.Owner may take over c, and otherwise nil.
func takeOverClaim(c *Claim, a TakeOverParams) *Claim {
	if c == nil || c.State == ClaimReleased && c.Owner == a.ClaimFrom {
		n := newClaim(a.BeginParams)
		return &n
	}
	stale := c.State == InProgress && clock.Stale(c.Until, a.Now, a.Margin)
	if c.Owner != a.ClaimFrom || !stale && !awaitsResult(c) {
		return nil
	}
	n := *c
	n.State, n.Owner, n.Until, n.ExpiresAt = InProgress, a.Owner, micro(a.Until), time.Time{}
	return &n
}

// takeOver makes a.Owner the owner of an unfinished operation whose lease has expired, and reports
// whether it did.
func (g *Guard) takeOver(a TakeOverParams) bool {
	changed := g.Owner != a.GuardFrom
	if g.State != Pending && g.State != Unknown || changed || !clock.Stale(g.Until, a.Now, a.Margin) {
		return false
	}

	if g.State == Pending {
		g.State = a.To
	}
	g.Owner, g.Until, g.UpdatedAt = a.Owner, micro(a.Until), micro(a.Now)
	if a.Run {
		g.RanBy = a.Owner
	}
	g.Tries++
	return true
}

// move applies the state change s to the operation record g and ends its lease. The caller must
// first check with s.Moves that the change is allowed.
func (g *Guard) move(s TransitionParams) {
	g.State, g.ChangedBy, g.UpdatedAt = s.To, s.By, micro(s.Now)
	g.Service = cmp.Or(s.Service, g.Service)
	g.Release(s.Now, s.NextAt, s.Cause)
	g.Halted = g.Halted && !s.Manual
	if !s.WaitUntil.IsZero() {
		g.WaitUntil = micro(s.WaitUntil)
	}
	if s.To.Final() {
		g.Reference, g.Result = s.Reference, s.Result
		g.SavedState, g.SavedReply = "", nil

		// These matter only to another attempt.
		g.Trace, g.RanBy, g.Timeout, g.RetryFor, g.GiveUpAt = "", "", 0, 0, time.Time{}
		g.Finish()
	}
}

// saveReply copies the provider's reply from s to the operation record g, and reports whether g
// changed. Background recovery uses the saved reply to retry the application's Operation.Commit
// after it has failed. A saved success is replaced only by another success.
func (g *Guard) saveReply(s TransitionParams) bool {
	if s.SavedState == "" || g.State.Final() || g.savedSuccessRefutes(s.SavedState) {
		return false
	}
	g.SavedState, g.SavedReply = s.SavedState, s.SavedReply
	return true
}

// savedSuccessRefutes reports whether state, a proposed outcome, is FAILED or VOID and so
// contradicts a success reply from the provider that is saved in g. Such a reply stays saved until
// the application's Operation.Commit succeeds.
func (g *Guard) savedSuccessRefutes(state retrytype.State) bool {
	return g.SavedState == Succeeded && state.Final() && state != Succeeded
}
