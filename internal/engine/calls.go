package engine

import (
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// A record counts the calls that may have reached the provider. An attempt is counted in the
// transaction that claims the record, before it calls. If it then makes no call, or the provider
// refuses it, the attempt withdraws itself. A record whose count returns to zero was never in doubt,
// whatever happened to its lease in the meantime.

// lostCommits stands for the attempts that a restore or failover may have erased.
const lostCommits = "lost"

const (
	// maxCallers is how many of the latest counted attempts can still withdraw.
	maxCallers = 4

	// callerLength is how much of a lease token identifies an attempt within one record.
	callerLength = 10
)

func callerOf(owner string) string { return owner[max(0, len(owner)-callerLength):] }

// counts reports whether the attempt with this lease token is counted, and so may call.
func (g *Guard) counts(owner string) bool {
	return slices.Contains(strings.Fields(g.callers), callerOf(owner))
}

// count records that the attempt with this lease token may call the provider.
func (g *Guard) count(owner string) {
	callers := append(strings.Fields(g.callers), callerOf(owner))
	g.callers = strings.Join(callers[max(0, len(callers)-maxCallers):], " ")
	g.Calls++
}

// withdraw records that an attempt has had no effect.
func (g *Guard) withdraw(owner string) {
	callers := strings.Fields(g.callers)
	i := slices.Index(callers, callerOf(owner))
	if i < 0 {
		return
	}
	g.callers = strings.Join(slices.Delete(callers, i, i+1), " ")
	g.Calls--
}

// lastCallEnded reports whether the latest counted attempt is known to have stored its result.
func (g *Guard) lastCallEnded() bool {
	return g.ChangedBy != "" && strings.HasSuffix(g.callers, callerOf(g.ChangedBy))
}

// countsOnly reports whether no attempt but the given one can have called.
func (g *Guard) countsOnly(owner string) bool { return g.Calls == 1 && g.counts(owner) }

// Repeat says when a call with an unknown outcome may be made again. The zero value means never.
type Repeat struct {
	Window time.Duration // any number of times, for this long after the first
	Calls  int           // until this many calls may have had an effect
}

// and returns what both r and other allow.
func (r Repeat) and(other Repeat) Repeat {
	return Repeat{Window: min(r.Window, other.Window), Calls: min(r.Calls, other.Calls)}
}

// deduplicated reports whether the provider would still recognize another call as a duplicate.
func (g *Guard) deduplicated(r Repeat, now time.Time) bool {
	return r.Window > 0 && !clock.TooLate(g.CreatedAt.Add(r.Window), now)
}

// Grant is the terms on which a call beyond [Repeat] is allowed. The values are stored.
type Grant string

// The values of [Grant].
const (
	GrantRepeat Grant = "repeat" // by an operator, for as long as the provider deduplicates
	GrantCopy   Grant = "copy"   // by an operator who accepts a duplicate
)

// grantLapsed reports whether the granted call could now be a duplicate that the operator has not accepted.
func (g *Guard) grantLapsed(now time.Time) bool {
	return g.Grant == GrantRepeat && !g.deduplicated(g.Repeat, now)
}

// providerHasIt reports whether the provider is known to have received a call, although the
// operation has not finished.
func (g *Guard) providerHasIt() bool {
	return g.SavedState != "" || !g.WaitUntil.IsZero() || g.Reason == ReasonMismatch || g.API == APIRestore
}

// repeatable reports whether r or an operator allows another call, now or later.
func (g *Guard) repeatable(r Repeat, now time.Time) bool {
	switch {
	case g.SavedReply != nil, g.Halted: // the outcome is known, and only storing it has failed
		return false
	case g.Calls < g.Granted: // an operator has asked for another call
		return true
	case g.Held:
		return false
	case g.deduplicated(r, now):
		return true
	}

	// A copy is a new effect, so it is as unwelcome after GiveUpAt as a first call.
	return g.Calls < r.Calls && !g.providerHasIt() && !g.GivesUp(now)
}

// MayBeCalled reports whether an attempt may yet call the provider for an unknown outcome.
func (g *Guard) MayBeCalled(now time.Time) bool {
	return g.repeatable(g.Repeat, now) || g.counts(g.Owner)
}

// claim decides whether the attempt that has just leased g may call the provider, and counts it if
// so. byRequest is true for a client's request and false in the background. lost reports that g was
// due before the database lost commits, so it may have had calls that it does not show.
func (e *Engine) claim(g *Guard, now time.Time, byRequest, lost bool) {
	// An inline call is repeated whenever the client retries, not when the record is due. So any
	// record from before the loss may lack a call.
	if e.config.Inline && e.provider.MayHaveRun(g.UpdatedAt) {
		lost = true
	}

	firstDue := g.firstDue()
	g.UpdatedAt, g.Age = micro(now), 0

	if g.State == Scheduled { // the release that makes the first call sets the rules
		g.Timeout, g.Repeat = e.config.Deadline, e.config.Repeat
	}
	if g.State == Scheduled && !lost {
		// After GiveUpAt the record stays SCHEDULED, and the attempt fails it without a call.
		if !g.tooLateForFirstCall(now) {
			g.beginFirstCall(now)
		}
		return
	}

	if g.grantLapsed(now) {
		g.revokeGrant()
	}

	interrupted := g.State == Pending // the previous attempt's lease ended without a result
	switch {
	case g.State == Scheduled: // lost is set, so assume a first call when it became due
		g.CreatedAt, g.Reason = firstDue, ReasonLostCommits
		g.count(lostCommits)
	case lost && !g.deduplicated(g.Repeat, now) && g.repeatable(g.Repeat, now):
		g.count(lostCommits) // the next call that it is allowed may have been made
	}
	if interrupted {
		g.Reason = ReasonInterrupted
	}
	if !g.lastCallEnded() {
		// The provider may have accepted that call, so earlier rejections prove nothing.
		g.RejectedSince = time.Time{}
	}
	if !byRequest {
		g.becomeUnknown()
	}

	g.Held = e.holds(*g, now)
	if e.callsNow(g, now, byRequest, interrupted) {
		g.count(g.Owner)
	}
}

// callsNow reports whether this attempt repeats the call of g.
func (e *Engine) callsNow(g *Guard, now time.Time, byRequest, interrupted bool) bool {
	// An earlier release may not have sent the key, so the record's own rule counts too.
	repeat := g.Repeat.and(e.config.Repeat)

	switch {
	case !g.repeatable(repeat, now):
		return false
	case e.config.Inline && !byRequest: // the call needs the client's request
		return false
	case g.Calls < g.Granted, g.deduplicated(repeat, now):
		return true
	case interrupted:
		// After a database outage, the former owner is about to store its reply.
		return false
	case g.Calls+1 == repeat.Calls: // do not waste the last call on a provider that is down
		return e.lastCalls.of(g, now).allows(g.CreatedAt, now)
	}
	return true
}
