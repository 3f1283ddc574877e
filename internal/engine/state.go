package engine

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
)

// State is the state of a guard, and so of the effect itself.
type State string

// The states of an effect and the moves between them:
// PENDING → UNKNOWN, SUCCEEDED or FAILED; UNKNOWN → SUCCEEDED, FAILED or VOID. VOID
// is inserted before an effect could begin, or set by a person who vouches that it
// never ran. SUCCEEDED, FAILED and VOID are final.
const (
	Pending   State = "PENDING"
	Unknown   State = "UNKNOWN"
	Succeeded State = "SUCCEEDED"
	Failed    State = "FAILED"
	Void      State = "VOID"
)

// Final reports whether no move leaves the state.
func (s State) Final() bool { return s == Succeeded || s == Failed || s == Void }

// CanMove reports whether the move is allowed. UNKNOWN → UNKNOWN is: it records
// that somebody asked and still does not know.
func CanMove(from, to State) bool {
	switch from {
	case Pending:
		return to == Unknown || to == Succeeded || to == Failed
	case Unknown:
		return to == Unknown || to == Succeeded || to == Failed || to == Void
	}
	return false
}

// ClaimState is the state of a claim in the key store.
type ClaimState string

const (
	// InProgress: an owner works on it until KeyRecord.Until.
	InProgress ClaimState = "IN_PROGRESS"
	// Complete: the owner is done. With a Response it is final; without one it
	// is a pointer, rendered from the guard whenever it is read.
	Complete ClaimState = "COMPLETE"
	// ClaimVoid: the key was voided; it never can run.
	ClaimVoid ClaimState = "VOID"
	// Released: Owner gave the key back and had done nothing. The key is free for whoever
	// adopts the claim from Owner. What Owner, or anybody before, sent earlier and is
	// still on its way finds the claim taken and writes nothing.
	Released ClaimState = "RELEASED"
)

// Response is the copy of a final result that a claim holds.
type Response struct {
	State State  // Succeeded or Failed
	Body  []byte // nil if it must be read from the guard
}

// KeyRecord is a record in the key store.
type KeyRecord struct {
	Scope       core.Scope
	GuardID     core.ID
	Fingerprint core.Fingerprint
	State       ClaimState
	// Owner is the token of the attempt that works or worked on it.
	Owner string
	// Until is the end of the owner's lease (in_progress_until).
	Until time.Time
	// ExpiresAt is when any other claim counts as absent: when
	// ExpiresAt < now, judged by whoever reads. Zero while in progress.
	ExpiresAt time.Time
	// Response is the final answer; nil while in progress and for a pointer.
	Response *Response
}

// Format prints as %+v for every verb. Behind a pointer fmt prints raw what a verb
// does not fit, and with it the client's key.
func (c KeyRecord) Format(s fmt.State, _ rune) {
	type plain KeyRecord
	_, _ = fmt.Fprintf(s, "%+v", plain(c))
}

// Expired reports whether a reader must treat the claim as absent.
func (c *KeyRecord) Expired(now time.Time) bool {
	return c == nil || (!c.ExpiresAt.IsZero() && clock.Expired(c.ExpiresAt, now))
}

// Guard is the durable record of an effect.
type Guard struct {
	ID core.ID
	// Installation is the id of the ledger that holds it: the store gives it with every guard.
	Installation core.InstallationID
	Scope        core.Scope
	// Fingerprint is empty on a VOID guard that never saw a request.
	Fingerprint core.Fingerprint
	State       State
	// Owner is the token of whoever works on it, an attempt or a resolver; empty
	// when it was settled.
	Owner string
	// Until is the end of the owner's lease; zero without an owner.
	Until time.Time
	// RanBy is the token of the last attempt that could run the effect. Whoever only asks
	// about it, or gives it up, leaves it.
	RanBy string
	// ChangedBy is the token of whoever made the last move; a settlement whose
	// COMMIT answer was lost is recognised by it.
	ChangedBy string
	// Tries counts how often the outcome was asked for.
	Tries int
	// NextAt is when a resolver should ask (again).
	NextAt    time.Time
	CreatedAt time.Time
	UpdatedAt time.Time

	Service, Name string // identify the operation's definition
	Input         []byte
	Reference     string // the provider's ID
	SavedReply    []byte // the provider's reply, while the commit step keeps failing
	Result        []byte // nil until final, and after a large result has expired
}

// Key derives what the effect, or a part of it, is called outside its ledger: g.Key()
// names the effect itself, g.Key("charge") is the idempotency key of its charge. The parts
// are those of [retryproof.ID.Sub], the name that of [retryproof.InstallationID.Name]. Whoever
// holds the guard derives the same: an attempt, the next one, a resolver.
func (g Guard) Key(parts ...string) string { return g.Installation.Name(g.ID.Sub(parts...)) }

// Format prints as %+v for every verb; see KeyRecord.Format.
func (g Guard) Format(s fmt.State, _ rune) {
	type plain Guard
	_, _ = fmt.Fprintf(s, "%+v", plain(g))
}

// Seen is what a store holds about one effect: nil is absent. An expired claim is
// absent. A store may leave Guard nil when the claim carries a final answer.
type Seen struct {
	Key   *KeyRecord
	Guard *Guard
}
