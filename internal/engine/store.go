package engine

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Store holds the [Claim] and [Guard] of each operation. [Records] keeps both in one database,
// while [Split] and [Strong] keep the claims in a separate key store.
//
// Every method is idempotent. A condition that fails is reported in the result, not as an error.
// An error is NotDone only if nothing was written. Leases and expiry are evaluated with the times
// in the parameters, never with the database's clock.
type Store interface {
	// Begin inserts the [Claim] if it is absent or expired. If b.Owner then holds the claim, it
	// inserts a PENDING [Guard] unless one exists. A caller that owns both may make the external
	// call.
	//
	// With b.Void it instead inserts a VOID guard unless one exists. If the guard is then VOID and
	// there is no claim, it also inserts a VOID claim that expires at b.Until.
	Begin(ctx context.Context, b BeginParams) (Snapshot, error)

	// TakeOver transfers an operation whose lease has expired to a new owner, under the conditions of
	// [TakeOverParams], and returns the stored records.
	TakeOver(ctx context.Context, a TakeOverParams) (Snapshot, error)

	// Transition changes the operation's state if the conditions in s hold, and reports the result.
	Transition(ctx context.Context, s TransitionParams) (TransitionResult, error)

	// Complete marks the [Claim] of c.Owner COMPLETE, without changing the [Guard]. It reports false
	// if the claim is missing, belongs to another owner or already holds a different result.
	Complete(ctx context.Context, c Completion) (bool, error)

	// Release undoes Begin for an operation that had no effect, and reports whether its [Guard] is
	// gone. The guard is deleted if it is PENDING, held by r.Owner and has no evidence. The [Claim]
	// then becomes a RELEASED tombstone. If the guard remains, a claim held by r.Owner is deleted.
	Release(ctx context.Context, r ReleaseParams) (bool, error)

	// Get reads the operation's [Claim] and [Guard].
	Get(ctx context.Context, l GetParams) (Snapshot, error)
}

// Keys is the half of a [Store] that reads and writes [Claim] records, which may be in a separate
// key store.
type Keys interface {
	ClaimKey(ctx context.Context, b BeginParams) (*Claim, error)
	TakeOverKey(ctx context.Context, a TakeOverParams) (*Claim, error)
	Complete(ctx context.Context, c Completion) (bool, error)
	ReleaseKey(ctx context.Context, r ReleaseParams) error
	FindClaim(ctx context.Context, l GetParams) (*Claim, error)
}

// Guards is the half of a [Store] that reads and writes [Guard] records in the main database.
type Guards interface {
	RecordGuard(ctx context.Context, b BeginParams) (*Guard, error)
	TakeOverGuard(ctx context.Context, a TakeOverParams) (*Guard, error)
	Transition(ctx context.Context, s TransitionParams) (TransitionResult, error)
	ReleaseGuard(ctx context.Context, r ReleaseParams) (bool, error)
	Find(ctx context.Context, id core.ID) (*Guard, error)
}

// BeginParams are the parameters of Store.Begin.
type BeginParams struct {
	Scope       core.Scope
	GuardID     core.ID
	Fingerprint core.Fingerprint
	Input       []byte
	Prepare     Hook // optional; runs in the transaction that inserts the [Guard]

	Owner string
	Now   time.Time
	Until time.Time     // when the lease of Owner ends
	Keep  time.Duration // how long after Until a [Claim] that is still in progress is pruned
	Void  bool
}

func (b BeginParams) get() GetParams {
	return GetParams{Scope: b.Scope, GuardID: b.GuardID, Now: b.Now}
}

// release returns the parameters that delete owner's [Claim] instead of marking it [Released].
func (b BeginParams) release(owner string) ReleaseParams {
	return ReleaseParams{Scope: b.Scope, GuardID: b.GuardID, Owner: owner, Now: b.Now}
}

// TakeOverParams transfer the claim and guard to a new owner. Nothing is written unless:
//   - the guard is PENDING or UNKNOWN, belongs to GuardFrom, and its lease ended over Margin ago; and
//   - the claim is absent, or belongs to ClaimFrom and has neither a live lease nor a response.
//
// Records that already belong to the new owner count as transferred.
type TakeOverParams struct {
	BeginParams

	// ClaimFrom and GuardFrom are the owners of the [Claim] and the [Guard] when the caller read
	// them, or empty if there was none.
	ClaimFrom string

	GuardFrom string
	Margin    time.Duration

	// Tries is the Guard.Tries that the caller read. Unless Run is set, the takeover fails if that
	// count has changed, so that a resolver with an outdated list cannot skip the backoff that
	// another resolver has just set.
	Tries int

	To        State // the state that a PENDING [Guard] moves to: Pending or Unknown
	Run       bool  // the new owner may make the external call, and becomes Guard.RanBy
	GuardOnly bool  // transfer only the [Guard] and leave the [Claim] unchanged
	Insert    bool  // insert the [Guard] if it is absent
}

// TransitionParams describe a compare-and-set that moves a [Guard] from one of the states in From
// to the state To, and ends its lease.
type TransitionParams struct {
	ID     core.ID
	From   []State
	To     State
	By     string // token of the attempt, resolver or operator; stored as Guard.ChangedBy
	Fenced bool   // apply only if By holds the operation's lease; the Moves method has one exception
	Now    time.Time

	// Manual marks an operator's decision, which clears Guard.Halted. Halt sets Guard.Halted, even if
	// the state change itself is rejected.
	Manual, Halt bool

	// NextAt and Cause are stored if To is Unknown: the time of the next recovery attempt, and the
	// error that left the outcome unknown.
	NextAt time.Time
	Cause  error

	// SavedState and SavedReply hold the provider's reply after the application's commit step has
	// failed. They are stored even if By has lost the lease, unless the operation is already final.
	SavedState State
	SavedReply []byte

	// Reference, the provider's ID, and Result are stored if To is a final state. A result larger
	// than maxSmallResult is deleted after Keep.
	Reference string
	Result    []byte
	Keep      time.Duration

	// Commit, Complete and Evidence are optional, and take effect only with the state change, in its
	// transaction. Commit is the application's commit step, which computes Result.
	Commit   func(ctx context.Context, g Guard) ([]byte, error)
	Complete *Completion
	Evidence *Evidence

	// Inbox, if set, identifies the message that caused the transition. It is recorded whether or not
	// the state changes. If it was already recorded, the state does not change.
	Inbox *core.InboxEntry

	// Note, if set, receives the current [Guard] and may return evidence, which is added to the audit
	// trail whether or not the state changes.
	Note func(*Guard) *Evidence
}

// Moves reports whether the conditions for the state change s hold for g. If s.Fenced is set, s.By
// must hold g's lease, with one exception: the last attempt that made the external call may still
// finish an UNKNOWN operation, since it knows the outcome.
func (s *TransitionParams) Moves(g *Guard) bool {
	if !slices.Contains(s.From, g.State) || !CanMove(g.State, s.To) {
		return false
	}
	if g.savedSuccessRefutes(s.To) && (!s.Manual || s.To == Void) {
		return false
	}
	return !s.Fenced || g.Owner == s.By || g.RanBy == s.By && g.State == Unknown && s.To.Final()
}

// landed reports whether s is the latest state change stored in g.
func (s *TransitionParams) landed(g *Guard) bool {
	return g != nil && g.ChangedBy == s.By && g.State == s.To
}

// withoutMove returns a copy of s that changes no state. It keeps only the parts that are stored
// regardless: the inbox entry, the note, the provider's reply and the Halt flag.
func (s *TransitionParams) withoutMove() TransitionParams {
	return TransitionParams{
		ID:         s.ID,
		Now:        s.Now,
		Inbox:      s.Inbox,
		Note:       s.Note,
		SavedState: s.SavedState,
		SavedReply: s.SavedReply,
		Halt:       s.Halt,
	}
}

// TransitionResult is the result of Store.Transition.
type TransitionResult struct {
	Guard  *Guard // the stored record after the transition; nil if there is none
	Moved  bool
	Repeat bool      // TransitionParams.Inbox was already recorded, so this is a redelivery
	Note   *Evidence // the audit trail entry that TransitionParams.Note returned, if any
	Noted  bool      // Note was added to the audit trail, which did not contain it yet
}

// Completion holds the parameters for marking the [Claim] of Owner as COMPLETE. A response that the
// claim already holds is never replaced.
type Completion struct {
	Scope     core.Scope
	Owner     string
	Response  *Response // the result to cache; nil while the outcome is unknown
	ExpiresAt time.Time
}

// from returns c with its Response set to the result of g, if that operation succeeded or failed.
func (c Completion) from(g *Guard) Completion {
	if g.State == Succeeded || g.State == Failed {
		c.Response = &Response{State: g.State, Body: g.Result}
	}
	return c
}

// ReleaseParams are the parameters of Store.Release.
type ReleaseParams struct {
	Scope   core.Scope
	GuardID core.ID
	Owner   string
	Now     time.Time
	Until   time.Time // when the [Released] claim left behind expires; zero deletes the claim instead
	Abort   Hook      // optional; runs in the transaction that deletes the [Guard]
}

// GetParams are the parameters of Store.Get.
type GetParams struct {
	Scope   core.Scope
	GuardID core.ID
	Now     time.Time
}
