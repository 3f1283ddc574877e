package engine

import (
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
)

// Action is what a request must do next, such as make the external call or replay a stored result.
type Action string

// The actions that [Next] can return. The engine handles Takeover, Abandon and Broken itself and
// never returns them to its caller.
const (
	// Run is the [Action] when the request owns the operation and may make the external call.
	Run Action = "run"

	// Replay is the [Action] when the operation has finished: the request returns the stored
	// result.
	Replay Action = "replay"

	// NotFinal is the [Action] when the outcome is unknown and the request must not repeat the
	// external call.
	NotFinal Action = "not_final"

	// Busy is the [Action] when another request holds an unexpired lease on the operation.
	Busy Action = "busy"

	// Mismatch is the [Action] when the idempotency key was used for a different request.
	Mismatch Action = "mismatch"

	// Voided is the [Action] when the idempotency key was blocked by [Engine.Void] or an operator.
	Voided Action = "voided"

	// Incomparable is the [Action] when the stored fingerprint was computed with a secret that this
	// process does not have, so a retry cannot be told from a different request.
	Incomparable Action = "incomparable"

	// Takeover is the [Action] when the request may become the operation's owner, because the
	// previous owner's lease has expired or that owner has released the idempotency key.
	Takeover Action = "takeover"

	// Abandon is the [Action] when the operation must be marked UNKNOWN, because its owner's lease
	// has expired and the external call must not be repeated.
	Abandon Action = "abandon"

	// Broken is the [Action] when the operation's [Record] should exist but was not found.
	Broken Action = "broken"
)

// Rerun controls whether a retry may repeat the external call after the previous attempt's lease
// has expired.
type Rerun int

// The values of [Rerun]. Those that let a retry repeat the external call require a provider that
// deduplicates by idempotency key.
const (
	RerunNever   Rerun = iota // a retry never repeats the external call, and marks the operation UNKNOWN
	RerunPending              // a retry repeats the call if the operation is PENDING, or recovery is overdue
	RerunAlways               // a retry repeats the external call of a PENDING or UNKNOWN operation
)

// Policy holds the fields of [Config] that [Next] uses to decide when a request may take over an
// operation whose lease has expired.
type Policy struct {
	Rerun        Rerun
	Margin       time.Duration
	Deadline     time.Duration
	StrongClaims bool
}

// recordIsMissing reports whether the key store shows that a call was made (d.Key is complete,
// without a result), although this database has no record of it. The record was lost, or has not
// arrived from another Region.
func (p Policy) recordIsMissing(d Decision) bool {
	if d.Record != nil || !awaitsResult(d.Key) {
		return false
	}

	// A RELEASED record normally shows that no call had an effect. With several Regions it shows that
	// only for the attempt that released it: a later owner of the claim may have called elsewhere.
	if p.StrongClaims {
		return d.ReleasedBy != d.Key.Owner
	}

	// A finished operation is never released, so beside a result, a RELEASED record is an older one.
	return d.ReleasedBy == "" || d.Key.withheld
}

// Decision is the result of [Next]: what a request must do, and the stored records that led to it.
type Decision struct {
	Action Action

	// State is the operation's state. It is empty if the idempotency key was used for a different
	// request, or if only an unfinished [Claim] was read.
	State retrytype.State

	// RetryAfter is the suggested delay before a retry. It is set only if Action is [Busy].
	RetryAfter time.Duration

	// Record is the operation's durable record, or nil if it is absent or was not read.
	Record *Record

	// ReleasedBy is the attempt that freed the key, if the record is RELEASED. Record is then nil.
	ReleasedBy string

	// Key is the [Claim], the expiring record of the idempotency key. It is nil if the claim is absent
	// or released, or was left by a different request with the same key.
	Key *Claim

	// Response is the result cached in the operation's [Claim], if any. It is set only if Action is
	// [Replay].
	Response *Response

	// CompleteKey reports that this request should mark the [Claim] in Key as COMPLETE or, if
	// Action is [Busy], release it if it holds it. No other request will, because the claim belongs to
	// this request or its lease has expired.
	CompleteKey bool

	// Ran reports that this request made the external call. Cause is the error, if any, that kept the
	// call from producing a result.
	Ran   bool
	Cause error
}

// Err returns nil for [Run] and [Replay], and otherwise the error for the client. It returns nil
// even if the replayed result is a failure.
func (d Decision) Err() error {
	switch d.Action {
	case Run, Replay:
		return nil
	case Mismatch:
		return retrytype.Reject(retrytype.CodeKeyReused, "this idempotency key was used for a different request; "+
			"this request did not run", nil)
	case Incomparable:
		return core.ErrSecretMissing
	case Voided:
		return retrytype.Reject(retrytype.CodeVoid,
			"this idempotency key was voided; send the request with a new key", nil)
	case Busy:
		return &retrytype.Error{
			Code:       retrytype.CodeInProgress,
			Message:    "the first request with this key is still running",
			Hint:       retryHint,
			RetryAfter: d.RetryAfter,
		}
	}
	return retryable(retrytype.CodeUnknown, "the outcome of the request is not known yet", d.Cause)
}

// Next decides from an operation's stored records what the request with the given owner token and
// fingerprint must do. It has no side effects.
//
// The order of the checks matters. An idempotency key reused for a different request is rejected
// before "in progress" is reported, and the permanent [Record] takes precedence over the expiring
// [Claim].
func Next(snapshot Snapshot, owner string, fingerprint retrytype.Fingerprint, now time.Time, p Policy) Decision {
	d := Decision{Record: snapshot.Record, Key: snapshot.Key}
	c, rec := snapshot.Key, snapshot.Record

	if rec != nil && rec.State == Released {
		d.ReleasedBy = rec.Owner
		d.Record = nil
		rec = nil
	}
	if c != nil && c.State == ClaimReleased {
		c, d.Key = nil, nil
		if rec == nil {
			d.Action = Takeover
			return d
		}
	}
	if c != nil && c.State == ClaimVoid || rec != nil && rec.State == Void {
		d.Action, d.State = Voided, Void
		return d
	}
	if rec != nil && !rec.matches(fingerprint) {
		d.Action = mismatchOf(rec.Fingerprint, fingerprint)
		return d
	}
	if rec == nil && c != nil && !c.Fingerprint.Same(fingerprint) {
		d.Action = mismatchOf(c.Fingerprint, fingerprint)
		return d
	}

	if c != nil && !c.Fingerprint.Same(fingerprint) {
		// Left by a request that reused the key after the original claim had expired.
		c, d.Key = nil, nil
	}
	if c != nil && c.State == Complete && c.Response != nil {
		d.Action = Replay
		d.Response = c.Response
		d.State = c.Response.State
		return d
	}
	if rec == nil {
		return withoutRecord(d, owner, now, p)
	}

	d.State = rec.State
	d.CompleteKey = c != nil && c.State == InProgress && !claimedByOther(c, owner, now, p)
	switch rec.State {
	case Succeeded, Failed:
		d.Action = Replay
		return d
	case Unknown:
		return unknownRecord(d, owner, now, p)
	}
	return pendingRecord(d, owner, now, p)
}

// matches reports whether a request has the fingerprint that rec stores. A tombstone keeps only a
// shortened fingerprint.
func (rec *Record) matches(request retrytype.Fingerprint) bool {
	return rec.Fingerprint.Same(request) || rec.Tombstone() && rec.Fingerprint.Same(core.Shorten(request))
}

// mismatchOf returns the action for a request whose fingerprint differs from the stored one.
func mismatchOf(stored, request retrytype.Fingerprint) Action {
	if core.Comparable(stored, request) {
		return Mismatch
	}
	return Incomparable
}

// withoutRecord decides a request's next action when the operation has no [Record]. If claims are
// kept in a separate store, the owner of the [Claim] may be about to insert the record or may have
// crashed.
func withoutRecord(d Decision, owner string, now time.Time, p Policy) Decision {
	switch c := d.Key; {
	case claimedByOther(c, owner, now, p), awaitsResult(c) && !timelimit.Stale(c.Until, now, p.Margin):
		d.Action = Busy
		d.RetryAfter = retryDelay(c.Until, now, p.Deadline, p.Margin)
	case c == nil && d.ReleasedBy == "", p.StrongClaims && p.recordIsMissing(d) && p.Rerun == RerunNever:
		// Either both records have vanished, or another Region may have made a call that must not be
		// repeated.
		d.Action = Broken
	default:
		d.Action = Takeover
	}
	return d
}

// pendingRecord decides a request's next action when the [Record] is SCHEDULED or PENDING.
func pendingRecord(d Decision, owner string, now time.Time, p Policy) Decision {
	switch rec := d.Record; {
	case rec.State == Scheduled:
		d.Action, d.RetryAfter = Busy, time.Second
	case rec.Owner == owner:
		d.Action = Run
	case !timelimit.Stale(rec.Until, now, p.Margin):
		d.Action = Busy
		d.RetryAfter = retryDelay(rec.Until, now, p.Deadline, p.Margin)
	case claimedByOther(d.Key, owner, now, p): // that request is about to take over
		d.Action = Busy
		d.RetryAfter = retryDelay(d.Key.Until, now, p.Deadline, p.Margin)
	case p.Rerun == RerunNever:
		d.Action = Abandon
	default:
		d.Action = Takeover
	}
	return d
}

// overdueAfter is how long a due recovery attempt must have waited for a worker before a client's retry
// makes it instead.
const overdueAfter = 10 * time.Second

// unknownRecord decides a request's next action when the [Record] is UNKNOWN. The request repeats the
// call only if background recovery cannot ([RerunAlways]) or has fallen behind.
func unknownRecord(d Decision, owner string, now time.Time, p Policy) Decision {
	rec := d.Record
	overdue := !rec.Due().IsZero() && now.Sub(rec.Due()) > overdueAfter
	repeats := p.Rerun == RerunAlways || p.Rerun == RerunPending && overdue

	switch {
	case rec.Owner == owner:
		d.Action = Run
	case repeats && timelimit.Stale(rec.Until, now, p.Margin) && !claimedByOther(d.Key, owner, now, p):
		d.Action = Takeover
	default:
		d.Action = NotFinal
	}
	return d
}

// awaitsResult reports whether c is marked COMPLETE but offers no result. Its owner finished without
// knowing the operation's outcome, or the result is withheld.
func awaitsResult(c *Claim) bool { return c != nil && c.State == Complete && c.Response == nil }

func claimedByOther(c *Claim, owner string, now time.Time, p Policy) bool {
	return c != nil && c.State == InProgress && c.Owner != owner && !timelimit.Stale(c.Until, now, p.Margin)
}

const minRetryDelay = 100 * time.Millisecond

// retryDelay returns how long a duplicate request should wait for the operation's owner, whose
// lease ends at until. The delay equals the time that the owner has already spent, so slow calls
// are polled less and less often, but it ends as soon as a takeover is possible.
func retryDelay(until, now time.Time, lease, margin time.Duration) time.Duration {
	elapsed := now.Sub(until.Add(-lease))
	remaining := until.Add(margin).Sub(now)
	return max(min(max(elapsed, minRetryDelay), remaining), time.Millisecond)
}

// Accepts returns an error unless a request with this fingerprint is the one that rec records.
func (rec *Record) Accepts(fingerprint retrytype.Fingerprint) error {
	switch {
	case rec.matches(fingerprint):
		return nil
	case rec.State == Void: // a key that was voided before its first request has no fingerprint
		return Decision{Action: Voided}.Err()
	}
	return Decision{Action: mismatchOf(rec.Fingerprint, fingerprint)}.Err()
}
