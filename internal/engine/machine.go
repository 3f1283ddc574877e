package engine

import (
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
)

// Verdict is what a request must be told, or do.
type Verdict string

const (
	// Run: the caller owns the effect and may run it.
	Run Verdict = "run"
	// Replay: the effect is final; Decision.Response or Decision.Guard has it.
	Replay Verdict = "replay"
	// NotFinal: it is not final and nobody must run it; render the guard.
	NotFinal Verdict = "pointer"
	// Busy: another owner's lease is alive; ask again after RetryAfter.
	Busy Verdict = "busy"
	// Mismatch: the key was used for another request; this one did not run.
	Mismatch Verdict = "mismatch"
	// Voided: the key was voided; it never ran and never will.
	Voided Verdict = "voided"
	// Takeover: the owner's lease is stale, or the key was released; adopt, then decide
	// again.
	Takeover Verdict = "takeover"
	// Abandon: a stale owner left PENDING and nobody may run again: make it
	// UNKNOWN, then answer with the pointer.
	Abandon Verdict = "abandon"
	// Broken: the claim points to a guard that is not there.
	Broken Verdict = "broken"
)

// Rerun says when an effect may be run again after its owner vanished.
type Rerun int

const (
	// RerunNever: what a vanished owner left is UNKNOWN until somebody settles it.
	// Right for a handler whose outside calls take no key.
	RerunNever Rerun = iota
	// RerunPending: a PENDING effect whose lease is stale is run again by the next
	// repeat; an UNKNOWN one is left to a resolver. Right when the outside call
	// carries a derived key and a resolver runs.
	RerunPending
	// RerunAlways: UNKNOWN ones are run again too. Right when the outside calls
	// carry derived keys, or the whole effect is one database transaction.
	RerunAlways
)

// Policy is what the machine must know beyond the records.
type Policy struct {
	// Rerun says whether a repeat may run what a vanished owner left.
	Rerun Rerun
	// Margin is how long after its end a lease still holds others back.
	Margin time.Duration
	// Deadline is how long a lease is; it tells since when its owner has worked.
	Deadline time.Duration
}

// Decision is the machine's output.
type Decision struct {
	Verdict Verdict
	// State is the effect's, as far as it is known: Succeeded or Failed with Replay.
	// Empty for Mismatch, and when only a claim without an answer was read.
	State State
	// Response is the stored final answer, when the claim has it.
	Response *Response
	// Guard is the guard as read, when it was.
	Guard *Guard
	// Key is the claim as read; nil when it is absent, or when it belongs to a
	// request with another meaning than the guard's.
	Key *KeyRecord
	// RetryAfter is when to ask again (Busy); see AskAgain.
	RetryAfter time.Duration
	// CompleteKey says that nobody else will end the claim: it belongs to the asker, or
	// to an owner that is gone. It is completed from a guard that stays; one that may
	// still be released (Busy) gets no pointer.
	CompleteKey bool

	// Ran reports that this request made the call, and Cause why it produced no result.
	Ran   bool
	Cause error
}

// Err is nil for Run and for Replay; else it says why there is no answer yet, or never
// will be one:
//   - Busy: Unknown, CodeInProgress, with RetryAfter;
//   - NotFinal: Unknown, CodeUnknown: it is not final;
//   - Mismatch: NotDone, CodeKeyReused: this request did not run and never will;
//   - Voided: NotDone, CodeVoid;
//   - any other: Unknown, CodeUnknown.
//
// A Replay of a failure is an answer: see State.
func (d Decision) Err() error {
	switch d.Verdict {
	case Run, Replay:
		return nil
	case Busy:
		return &core.Error{Code: core.CodeInProgress, RetryAfter: d.RetryAfter,
			Message: "the first request with this key is still running", Hint: "send it again with the same key"}
	case Mismatch:
		return core.Reject(core.CodeKeyReused, "this key was used for a different request; this one did not run", nil)
	case Voided:
		return core.Reject(core.CodeVoid, "this key was voided; send a new intent with a new key", nil)
	}
	return &core.Error{Code: core.CodeUnknown, RetryAfter: time.Second,
		Message: "the outcome is not known yet", Hint: "retry with the same key", Err: d.Cause}
}

// Next decides what a request must do about what the store holds. It is pure:
// the engine, the simulator and the tests call the same function.
//
// The order matters: another meaning is refused before "in progress" is said
// (case 15), the guard is believed before the claim, and a claim that has expired
// was already read as absent. A claim with another meaning than its guard was
// left by a reused key after the first claim had expired; it says nothing. Nor does one
// that was released, but that the key is free.
func Next(seen Seen, me string, want core.Fingerprint, now time.Time, p Policy) Decision { //nolint:gocyclo // one table of cases, read from top to bottom
	d := Decision{Guard: seen.Guard, Key: seen.Key}
	c, g := seen.Key, seen.Guard
	if c != nil && c.State == Released {
		if c, d.Key = nil, nil; g == nil {
			d.Verdict = Takeover
			return d
		}
	}
	if c != nil && c.State == ClaimVoid || g != nil && g.State == Void {
		d.Verdict, d.State = Voided, Void
		return d
	}
	if g != nil && !g.Fingerprint.Same(want) || g == nil && c != nil && !c.Fingerprint.Same(want) {
		d.Verdict = Mismatch
		return d
	}
	if c != nil && !c.Fingerprint.Same(want) {
		c, d.Key = nil, nil
	}
	if c != nil && c.State == Complete && c.Response != nil {
		d.Verdict, d.Response, d.State = Replay, c.Response, c.Response.State
		return d
	}
	d.CompleteKey = c != nil && c.State == InProgress && (c.Owner == me || clock.Stale(c.Until, now, p.Margin))
	if g == nil {
		return withoutGuard(d, me, now, p)
	}
	d.State = g.State
	switch g.State {
	case Succeeded, Failed:
		// A pointer to a final row is rendered, not rewritten: a resolver that
		// settles the row rewrites the claim, and a reader stays one round trip.
		d.Verdict = Replay
		return d
	case Unknown:
		return unknownGuard(d, me, now, p)
	}
	return pendingGuard(d, me, now, p)
}

// withoutGuard decides when only a claim is there: its owner crashed or is about
// to record the guard (two stores), or the guard was lost.
func withoutGuard(d Decision, me string, now time.Time, p Policy) Decision {
	c := d.Key
	d.CompleteKey = false
	switch {
	case claimed(c, me, now, p), pointer(c) && !clock.Stale(c.Until, now, p.Margin):
		d.Verdict, d.RetryAfter = Busy, AskAgain(c.Until, now, p.Deadline, p.Margin)
	case c == nil, pointer(c) && p.Rerun == RerunNever:
		d.Verdict = Broken
	default:
		// A pointer without a guard was left for one that was released, or its guard has not
		// come from another Region (see Strong), or is lost and an attempt may have run: only
		// an effect that may run again is run, and not before the guard has had time to come.
		d.Verdict = Takeover
	}
	return d
}

func pointer(c *KeyRecord) bool { return c != nil && c.State == Complete && c.Response == nil }

func pendingGuard(d Decision, me string, now time.Time, p Policy) Decision {
	g := d.Guard
	switch {
	case g.Owner == me:
		d.Verdict = Run
	case !clock.Stale(g.Until, now, p.Margin):
		d.Verdict, d.RetryAfter = Busy, AskAgain(g.Until, now, p.Deadline, p.Margin)
	case claimed(d.Key, me, now, p): // its owner is about to take over
		d.Verdict, d.RetryAfter = Busy, AskAgain(d.Key.Until, now, p.Deadline, p.Margin)
	case p.Rerun == RerunNever:
		d.Verdict = Abandon
	default:
		d.Verdict = Takeover
	}
	return d
}

func unknownGuard(d Decision, me string, now time.Time, p Policy) Decision {
	g := d.Guard
	switch {
	case p.Rerun == RerunAlways && g.Owner == me:
		d.Verdict = Run
	case p.Rerun == RerunAlways && clock.Stale(g.Until, now, p.Margin) && !claimed(d.Key, me, now, p):
		d.Verdict = Takeover
	default:
		d.Verdict = NotFinal
	}
	return d
}

// claimed reports whether somebody else works on the claim.
func claimed(c *KeyRecord, me string, now time.Time, p Policy) bool {
	return c != nil && c.State == InProgress && c.Owner != me && !clock.Stale(c.Until, now, p.Margin)
}

// firstAsk is the shortest time after which asking again makes sense.
const firstAsk = 100 * time.Millisecond

// AskAgain is how long to leave an owner alone whose lease ends at until: as long again as
// it has worked. So short work is found done soon, and long work is asked about ever more
// rarely. A lease says how long work may take and not how long it does, so its end is only
// the limit: then a takeover can be allowed, and at exactly until + margin not yet.
func AskAgain(until, now time.Time, lease, margin time.Duration) time.Duration {
	worked, left := now.Sub(until.Add(-lease)), until.Add(margin).Sub(now)
	return max(min(max(worked, firstAsk), left), time.Millisecond)
}
