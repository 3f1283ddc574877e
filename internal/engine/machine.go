package engine

import (
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
)

// Action is the next step for a request.
type Action string

// The actions. The last three are handled inside the engine, which then decides again.
const (
	Run      Action = "run"       // the request owns the operation and may make the call
	Replay   Action = "replay"    // return the stored result
	NotFinal Action = "not_final" // the outcome is unknown and the call must not be repeated
	Busy     Action = "busy"      // another owner holds a live lease
	Mismatch Action = "mismatch"  // the key belongs to a different request
	Voided   Action = "voided"    // the key was voided

	Incomparable Action = "incomparable" // the secret of the stored fingerprint is missing

	Takeover Action = "takeover" // the lease has expired or the key was released
	Abandon  Action = "abandon"  // the lease has expired and no rerun is allowed: mark it UNKNOWN
	Broken   Action = "broken"   // the guard is missing
)

// Rerun controls whether a retry may repeat the call of an owner whose lease has expired.
type Rerun int

// The rerun policies. All but RerunNever require a provider that deduplicates by key.
const (
	RerunNever   Rerun = iota // the operation becomes UNKNOWN
	RerunPending              // a PENDING operation is rerun; an UNKNOWN one is left to recovery
	RerunAlways               // both are rerun
)

// Policy holds the fields of [Config] that [Next] depends on.
type Policy struct {
	Rerun    Rerun
	Margin   time.Duration
	Deadline time.Duration
}

// Decision is the result of [Next].
type Decision struct {
	Action     Action
	State      State         // empty for Mismatch, or if only an unfinished claim was read
	RetryAfter time.Duration // set with Busy

	Guard    *Guard    // nil if absent or not read
	Key      *Claim    // nil if absent, released, or left by a different request
	Response *Response // the claim's response, with Replay

	// CompleteKey reports that no other request will finish the claim, because it belongs to this
	// request or its lease has expired.
	CompleteKey bool

	// Ran reports that this request made the call, and Cause why it produced no result.
	Ran   bool
	Cause error
}

// Err returns nil for Run and Replay, and otherwise the error for the client. A replayed failure
// is a result, not an error here.
func (d Decision) Err() error {
	switch d.Action {
	case Run, Replay:
		return nil
	case Mismatch:
		return core.Reject(core.CodeKeyReused, "this key was used for a different request; this one did not run", nil)
	case Incomparable:
		return core.ErrSecretMissing
	case Voided:
		return core.Reject(core.CodeVoid, "this key was voided; send the request with a new key", nil)
	case Busy:
		return &core.Error{
			Code:       core.CodeInProgress,
			Message:    "the first request with this key is still running",
			Hint:       retryHint,
			RetryAfter: d.RetryAfter,
		}
	}
	return retryable(core.CodeUnknown, "the outcome is not known yet", d.Cause)
}

// Next decides what the request with the given owner token and fingerprint must do. It is pure.
//
// The order of the checks matters. A reused key is rejected before "in progress" is reported, and
// the guard takes precedence over the claim.
func Next(snapshot Snapshot, owner string, fingerprint core.Fingerprint, now time.Time, p Policy) Decision {
	d := Decision{Guard: snapshot.Guard, Key: snapshot.Key}
	c, g := snapshot.Key, snapshot.Guard

	if c != nil && c.State == Released {
		c, d.Key = nil, nil
		if g == nil {
			d.Action = Takeover
			return d
		}
	}
	if c != nil && c.State == ClaimVoid || g != nil && g.State == Void {
		d.Action, d.State = Voided, Void
		return d
	}
	if g != nil && !g.Fingerprint.Same(fingerprint) {
		d.Action = mismatchOf(g.Fingerprint, fingerprint)
		return d
	}
	if g == nil && c != nil && !c.Fingerprint.Same(fingerprint) {
		d.Action = mismatchOf(c.Fingerprint, fingerprint)
		return d
	}

	if c != nil && !c.Fingerprint.Same(fingerprint) {
		// Left by a request that reused the key after the original claim had expired.
		c, d.Key = nil, nil
	}
	if c != nil && c.State == Complete && c.Response != nil {
		d.Action, d.Response, d.State = Replay, c.Response, c.Response.State
		return d
	}
	if g == nil {
		return withoutGuard(d, owner, now, p)
	}

	d.State = g.State
	d.CompleteKey = c != nil && c.State == InProgress && !claimedByOther(c, owner, now, p)
	switch g.State {
	case Succeeded, Failed:
		d.Action = Replay
		return d
	case Unknown:
		return unknownGuard(d, owner, now, p)
	}
	return pendingGuard(d, owner, now, p)
}

// mismatchOf returns the action for a request whose fingerprint differs from the stored one.
func mismatchOf(stored, request core.Fingerprint) Action {
	if core.Comparable(stored, request) {
		return Mismatch
	}
	return Incomparable
}

// withoutGuard decides when the guard is absent. With a separate key store, the claim's owner may
// be about to insert it or may have crashed.
func withoutGuard(d Decision, owner string, now time.Time, p Policy) Decision {
	switch c := d.Key; {
	case claimedByOther(c, owner, now, p), awaitsResult(c) && !clock.Stale(c.Until, now, p.Margin):
		d.Action, d.RetryAfter = Busy, retryDelay(c.Until, now, p.Deadline, p.Margin)
	case c == nil, awaitsResult(c) && p.Rerun == RerunNever:
		// The guard was lost or has not arrived from another Region, and the call may have been made.
		d.Action = Broken
	default:
		d.Action = Takeover
	}
	return d
}

func pendingGuard(d Decision, owner string, now time.Time, p Policy) Decision {
	switch g := d.Guard; {
	case g.Owner == owner:
		d.Action = Run
	case !clock.Stale(g.Until, now, p.Margin):
		d.Action, d.RetryAfter = Busy, retryDelay(g.Until, now, p.Deadline, p.Margin)
	case claimedByOther(d.Key, owner, now, p): // that request is about to take over
		d.Action, d.RetryAfter = Busy, retryDelay(d.Key.Until, now, p.Deadline, p.Margin)
	case p.Rerun == RerunNever:
		d.Action = Abandon
	default:
		d.Action = Takeover
	}
	return d
}

func unknownGuard(d Decision, owner string, now time.Time, p Policy) Decision {
	switch g := d.Guard; {
	case p.Rerun == RerunAlways && g.Owner == owner:
		d.Action = Run
	case p.Rerun == RerunAlways && clock.Stale(g.Until, now, p.Margin) && !claimedByOther(d.Key, owner, now, p):
		d.Action = Takeover
	default:
		d.Action = NotFinal
	}
	return d
}

// awaitsResult reports whether the claim's owner finished without a result.
func awaitsResult(c *Claim) bool { return c != nil && c.State == Complete && c.Response == nil }

func claimedByOther(c *Claim, owner string, now time.Time, p Policy) bool {
	return c != nil && c.State == InProgress && c.Owner != owner && !clock.Stale(c.Until, now, p.Margin)
}

const minRetryDelay = 100 * time.Millisecond

// retryDelay returns how long to wait for an owner whose lease ends at until: as long as it has
// already worked, but no longer than until a takeover is possible. Fast calls are thus seen to
// finish soon, and slow ones are polled less and less often.
func retryDelay(until, now time.Time, lease, margin time.Duration) time.Duration {
	elapsed := now.Sub(until.Add(-lease))
	remaining := until.Add(margin).Sub(now)
	return max(min(max(elapsed, minRetryDelay), remaining), time.Millisecond)
}
