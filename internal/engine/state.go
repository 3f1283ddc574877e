package engine

import (
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
)

// State is the state of an operation, as stored in its guard.
type State string

// The states of an operation. VOID is either inserted before any request arrives, or set by an
// operator who has established that the call was never made.
const (
	Pending   State = "PENDING"
	Unknown   State = "UNKNOWN"
	Succeeded State = "SUCCEEDED"
	Failed    State = "FAILED"
	Void      State = "VOID"
)

// Final reports whether the state can no longer change.
func (s State) Final() bool { return s == Succeeded || s == Failed || s == Void }

// CanMove reports whether a transition is allowed. UNKNOWN to UNKNOWN records a recovery attempt
// that found no evidence.
func CanMove(from, to State) bool {
	switch from {
	case Pending:
		return to == Unknown || to == Succeeded || to == Failed
	case Unknown:
		return to == Unknown || to.Final()
	}
	return false
}

// ClaimState is the state of a [Claim].
type ClaimState string

const (
	// InProgress means that the owner holds a lease until Claim.Until.
	InProgress ClaimState = "IN_PROGRESS"

	// Complete means that the owner has finished. Without a Response, retries read the guard.
	Complete ClaimState = "COMPLETE"

	// ClaimVoid means that the key was voided.
	ClaimVoid ClaimState = "VOID"

	// Released is a tombstone left by an owner that did nothing. The next request takes it over,
	// while a delayed Begin of an earlier request finds it and writes nothing.
	Released ClaimState = "RELEASED"
)

// Response is the copy of a final result that a claim holds.
type Response struct {
	State State  // Succeeded or Failed
	Body  []byte // nil if it must be read from the guard
}

// Claim is the expiring record of an idempotency key.
type Claim struct {
	Scope       core.Scope
	GuardID     core.ID
	Fingerprint core.Fingerprint
	State       ClaimState
	Owner       string    // token of the current or last attempt
	Until       time.Time // end of the owner's lease
	ExpiresAt   time.Time // readers treat the claim as absent afterwards; zero while in progress
	Response    *Response
}

// Format prints %+v for every verb. With an unsuitable verb, fmt would print the raw key.
func (c Claim) Format(s fmt.State, _ rune) {
	type plain Claim
	_, _ = fmt.Fprintf(s, "%+v", plain(c))
}

// Expired reports whether a reader must treat the claim as absent.
func (c *Claim) Expired(now time.Time) bool {
	return !c.ExpiresAt.IsZero() && clock.Expired(c.ExpiresAt, now)
}

// Guard is the durable record of an operation.
type Guard struct {
	ID           core.ID
	Installation core.InstallationID
	Service      string
	Name         string // of the operation's definition
	Scope        core.Scope
	Fingerprint  core.Fingerprint // empty if the key was voided before any request arrived
	Input        []byte
	CreatedAt    time.Time
	Timeout      time.Duration // of the first attempt

	State     State
	UpdatedAt time.Time
	ChangedBy string // token of the last transition; identifies an unacknowledged COMMIT

	Owner  string    // token of the attempt or resolver that holds the lease, if any
	Until  time.Time // end of that lease
	RanBy  string    // token of the last request that was allowed to make the call
	Tries  int       // takeovers and recovery attempts
	NextAt time.Time // when recovery is due

	// Halted is set when the commit step has ended its own transaction. Its writes may have committed,
	// so only an operator may run it again.
	Halted bool

	WaitUntil time.Time // from the latest core.WaitError

	Reference  string // the provider's ID
	SavedReply []byte // the provider's reply, while the commit step keeps failing
	SavedState State  // the outcome that the provider reported, even if SavedReply could not be encoded
	Result     []byte // nil until final, and after expiry or erasure
	LastError  string // why the latest attempt left the outcome unknown

	// ExpiresAt is when Input, Result and LastError are cleared. It is zero until the state is final,
	// and if they are kept forever.
	ExpiresAt time.Time
}

// waitGrace is how long recovery has to finish an operation after its wait has ended.
const waitGrace = 5 * time.Minute

// Waiting reports whether the outcome is not expected yet, so that no operator is needed.
func (g *Guard) Waiting(now time.Time) bool { return now.Before(g.WaitUntil.Add(waitGrace)) }

// noteWait records the wait that cause reports, if any.
func (g *Guard) noteWait(cause error) {
	if wait, ok := errors.AsType[*core.WaitError](cause); ok {
		g.WaitUntil = micro(wait.Until)
	}
}

// Key derives the idempotency key that is sent to the provider. It is the same for every attempt.
func (g Guard) Key(parts ...string) string { return g.Installation.Name(g.ID.Sub(parts...)) }

// Format prints only the ID and state, so that neither the key nor the input reaches a log.
func (g Guard) Format(s fmt.State, _ rune) { _, _ = fmt.Fprintf(s, "%s (%s)", g.ID, g.State) }

// Snapshot holds the records of one operation. An absent or expired record is nil. A store may
// also omit the guard if the claim holds a response.
type Snapshot struct {
	Key   *Claim
	Guard *Guard
}
