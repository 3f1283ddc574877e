package engine

import (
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
		return Claim{
			Scope:     b.Scope,
			GuardID:   b.GuardID,
			State:     ClaimVoid,
			Owner:     b.Owner,
			ExpiresAt: micro(b.Until),
		}
	}
	return Claim{
		Scope:       b.Scope,
		GuardID:     b.GuardID,
		Fingerprint: core.StoredForm(b.Fingerprint),
		State:       InProgress,
		Owner:       b.Owner,
		Until:       micro(b.Until),
	}
}

func (r Records) newGuard(b BeginParams) Guard {
	g := Guard{
		ID:           b.GuardID,
		Installation: r.DB.ID(),
		Service:      r.Service,
		Name:         r.Name,
		Scope:        b.Scope,
		API:          b.API,
		KeyFormat:    r.KeyFormat,
		CreatedAt:    micro(b.Now),
		UpdatedAt:    micro(b.Now),
	}
	if b.Void {
		g.State, g.ChangedBy = Void, b.Owner
		return g
	}

	g.Input = b.Input
	g.Trace = b.Trace
	g.Fingerprint = core.StoredForm(b.Fingerprint)
	g.Destination = b.Destination
	if b.Scope.Caller == "" {
		g.Tenant = b.Tenant
	}
	g.Timeout, g.Repeat = r.Timeout, r.Repeat
	g.Version, g.Prepared = r.Version, b.Prepare != nil
	if b.Owner == "" { // from Start: the scheduler takes the first attempt
		g.State = Scheduled
		g.NextAt = micro(b.DueAt)
		g.Age = b.Age
		g.StartAt, g.GiveUpAt = micro(b.StartAt), b.GiveUpAt
		return g
	}

	g.State = Pending
	g.Owner = b.Owner
	g.Until = micro(b.Until)

	// Count the earlier call whose record is missing. The provider's window began with that call.
	if b.Called {
		g.Calls = 1
		g.Reason = ReasonLostCommits
		g.CreatedAt = micro(b.CalledAt)
	}
	g.count(b.Owner)
	return g
}

// heldBy reports whether c, the record of an idempotency key, shows a request in progress that
// belongs to owner.
func heldBy(c *Claim, owner string) bool {
	return c != nil && c.State == InProgress && c.Owner == owner
}

// takeOverClaim returns the claim to write if a.Owner may take over c, and otherwise nil.
func takeOverClaim(c *Claim, a TakeOverParams) *Claim {
	vacant := c == nil || (c.State == ClaimReleased && c.Owner == a.ClaimFrom)
	if vacant {
		next := newClaim(a.BeginParams)
		return &next
	}
	stale := c.State == InProgress && clock.Stale(c.Until, a.Now, a.Margin)
	if c.Owner != a.ClaimFrom {
		return nil
	}
	if !stale && !awaitsResult(c) {
		return nil
	}
	next := *c
	next.State = InProgress
	next.Owner = a.Owner
	next.Until = micro(a.Until)
	next.ExpiresAt = time.Time{}
	return &next
}

// takeOver makes a.Owner the owner of an unfinished operation whose lease has expired, and reports
// whether it did.
func (g *Guard) takeOver(a TakeOverParams) bool {
	if g.State != Pending && g.State != Unknown {
		return false
	}
	if g.Owner != a.GuardFrom || !clock.Stale(g.Until, a.Now, a.Margin) {
		return false
	}

	g.Owner, g.Until = a.Owner, micro(a.Until)
	g.Tries++
	if a.Claim != nil {
		a.Claim(g, a.Now)
	} else if g.State == Pending {
		g.State, g.Reason = Unknown, ReasonInterrupted
	}
	g.UpdatedAt = micro(a.Now)
	return true
}

// move applies the state change s to the operation record g and ends its lease. The caller must
// first check with s.Moves that the change is allowed.
func (g *Guard) move(s TransitionParams) {
	g.State = s.To
	g.ChangedBy = s.By
	g.UpdatedAt = micro(s.Now)
	g.Release(s.Now, s.NextAt, nil)
	g.Halted = g.Halted && !s.Manual
	if !s.To.Final() {
		return
	}

	g.Reference, g.Result = s.Reference, s.Result
	g.Finish()

	// A second success is no conflict if the application or an operator has accepted a copy.
	acceptsCopies := g.Repeat.Calls > 0 || g.Granted > 0
	mayHaveCopies := acceptsCopies && g.Calls != 1
	if !mayHaveCopies || s.To != Succeeded {
		g.Calls = 0
	}

	// The rest matters only to another attempt.
	g.SavedState, g.SavedReply = "", nil
	g.Trace = ""
	g.callers = ""
	g.Reason = ""
	g.RejectedSince = time.Time{}
	g.Timeout = 0
	g.Repeat = Repeat{}
	g.Granted = 0
	g.Held = false
	g.GiveUpAt = time.Time{}

	// These fields are kept only for a failure that an operator might call again, under the same
	// rules. A failed Do never is, because its client has moved on.
	if s.To != Failed || g.API == APIDo {
		g.Version = 0
		g.Prepared = false
		g.Destination = ""
		g.Tenant = ""
		return
	}
	g.Aborted = s.Commit != nil // for a failure, s.Commit runs Operation.Abort
	g.NeedsReview = g.API == APIStart && !g.Aborted && !s.Manual
}

// saveReply keeps the provider's reply, with which recovery runs the application's Operation.Commit
// again after it has failed. A saved success is replaced only by another success.
func (g *Guard) saveReply(state retrytype.State, reply []byte) {
	if state != "" && !g.savedSuccessRefutes(state) {
		g.SavedState, g.SavedReply = state, reply
	}
}

// savedSuccessRefutes reports whether state, a proposed outcome, is FAILED or VOID and so
// contradicts a success reply from the provider that is saved in g. Such a reply stays saved until
// the application's Operation.Commit succeeds.
func (g *Guard) savedSuccessRefutes(state retrytype.State) bool {
	return g.SavedState == Succeeded && state.Final() && state != Succeeded
}
