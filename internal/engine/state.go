package engine

import (
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
)

// State is the state of an operation, as stored in its [Guard].
type State string

// The states of an operation. It is VOID if its idempotency key was voided before any request
// arrived, or if an operator has established that the external call was never made.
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
	// InProgress means that the claim's owner is running the operation, under a lease that ends at
	// Claim.Until.
	InProgress ClaimState = "IN_PROGRESS"

	// Complete means that the claim's owner has finished. If the claim has no Response, retries read
	// the operation's state from the [Guard].
	Complete ClaimState = "COMPLETE"

	// ClaimVoid means that the idempotency key was voided, so no request with it may run.
	ClaimVoid ClaimState = "VOID"

	// Released marks a tombstone: the claim's owner gave up the key without any effect. The next
	// request takes the claim over, while a delayed Store.Begin of an earlier request finds it and
	// writes nothing.
	Released ClaimState = "RELEASED"
)

// Response is the copy of an operation's final result that a [Claim] caches for retries.
type Response struct {
	State State  // Succeeded or Failed
	Body  []byte // the encoded result; nil if it must be read from the [Guard]
}

// Claim is the expiring record of an idempotency key. It caches the current owner and the result.
type Claim struct {
	Scope       core.Scope
	GuardID     core.ID
	Fingerprint core.Fingerprint
	State       ClaimState
	Owner       string    // random token of the attempt that holds or last held the claim
	Until       time.Time // end of the owner's lease
	ExpiresAt   time.Time // when readers start to treat the claim as absent; zero while in progress
	Response    *Response
}

// Format prints the claim as %+v whatever the verb. With a verb that does not suit a field, such as
// %d, fmt would reveal the idempotency key.
func (c Claim) Format(s fmt.State, _ rune) {
	type plain Claim
	_, _ = fmt.Fprintf(s, "%+v", plain(c))
}

// Expired reports whether a reader must treat the claim as absent.
func (c *Claim) Expired(now time.Time) bool {
	return !c.ExpiresAt.IsZero() && clock.Expired(c.ExpiresAt, now)
}

// Guard is the permanent record of an operation. It is committed before the external call is made.
type Guard struct {
	ID           core.ID
	Installation core.InstallationID
	Service      string
	Name         string // the name under which the operation was defined
	Scope        core.Scope
	Fingerprint  core.Fingerprint // empty if the key was voided before any request arrived
	Input        []byte
	CreatedAt    time.Time
	Timeout      time.Duration // the operation's timeout when its first attempt began

	State     State
	UpdatedAt time.Time

	// ChangedBy is the token of the attempt, resolver or operator that last changed the state. It
	// lets a writer whose COMMIT was not acknowledged recognize its own write.
	ChangedBy string

	Owner  string    // token of the attempt or resolver that holds the lease, if any
	Until  time.Time // when the lease of Owner ends
	RanBy  string    // token of the last request that was allowed to make the external call
	Tries  int       // number of takeovers and recovery attempts so far
	NextAt time.Time // when the next recovery attempt is due

	// Halted is set when the application's commit step has committed or rolled back its transaction
	// itself. Some of its writes may have committed, so only an operator may run the step again.
	Halted bool

	// WaitUntil is when an expected wait, such as for 3-D Secure, should be over. It is copied from
	// the latest core.WaitError.
	WaitUntil time.Time

	Reference  string // the provider's ID for the call, such as a charge ID
	SavedReply []byte // the provider's reply, kept until the application's commit step succeeds
	SavedState State  // the outcome that the provider reported, even if SavedReply could not be encoded
	Result     []byte // the encoded result; nil until the state is final, and after expiry or erasure
	LastError  string // why the latest attempt left the outcome unknown

	// ExpiresAt is when Input, Result and LastError are cleared. It is zero until the state is final,
	// and if they are kept forever.
	ExpiresAt time.Time
}

// waitGrace is how long after Guard.WaitUntil recovery may take to finish an operation before it
// needs an operator's attention.
const waitGrace = 5 * time.Minute

// Waiting reports whether the operation is in an expected wait (see core.WaitError) or the grace
// period after it. Its unknown outcome then needs no operator.
func (g *Guard) Waiting(now time.Time) bool { return now.Before(g.WaitUntil.Add(waitGrace)) }

// noteWait sets g.WaitUntil if cause is a core.WaitError.
func (g *Guard) noteWait(cause error) {
	if wait, ok := errors.AsType[*core.WaitError](cause); ok {
		g.WaitUntil = micro(wait.Until)
	}
}

// Key derives the idempotency key that is sent to the provider. It is the same for every attempt.
func (g Guard) Key(parts ...string) string { return g.Installation.Name(g.ID.Sub(parts...)) }

// Format prints only the ID and state, so that neither the key nor the input reaches a log.
func (g Guard) Format(s fmt.State, _ rune) { _, _ = fmt.Fprintf(s, "%s (%s)", g.ID, g.State) }

// Snapshot holds the [Claim] and [Guard] of one operation. An absent or expired record is nil. A
// store may also omit the guard if the claim holds a response.
type Snapshot struct {
	Key   *Claim
	Guard *Guard
}
