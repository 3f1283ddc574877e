package engine

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Store holds claims and guards. [Records] keeps both in one database, and [Split] and [Strong] in two.
//
// Every method is idempotent. A condition that fails is reported in the result, not as an error.
// An error is NotDone only if nothing was written. Leases and expiry are evaluated with the times
// in the parameters, never with the database's clock.
type Store interface {
	// Begin inserts the claim if it is absent or expired. If b.Owner then holds the claim, it inserts
	// a PENDING guard unless one exists. A caller that owns both may make the call.
	//
	// With b.Void it instead inserts a VOID guard unless one exists. If the guard is then VOID and
	// there is no claim, it also inserts a VOID claim that expires at b.Until.
	Begin(ctx context.Context, b BeginParams) (Snapshot, error)

	// TakeOver transfers an expired lease; see [TakeOverParams].
	TakeOver(ctx context.Context, a TakeOverParams) (Snapshot, error)

	// Transition changes the guard's state; see [TransitionParams].
	Transition(ctx context.Context, s TransitionParams) (TransitionResult, error)

	// Complete updates only the claim, and reports whether it now reflects c.
	Complete(ctx context.Context, c Completion) (bool, error)

	// Release undoes a Begin whose call had no effect, and reports whether the guard is gone. The
	// guard is deleted if it is PENDING, held by r.Owner and has no evidence. The claim then becomes
	// a RELEASED tombstone. If the guard remains, a claim held by r.Owner is deleted.
	Release(ctx context.Context, r ReleaseParams) (bool, error)

	// Get reads both records.
	Get(ctx context.Context, l GetParams) (Snapshot, error)
}

// Keys performs the part of each [Store] method that concerns the claim.
type Keys interface {
	ClaimKey(ctx context.Context, b BeginParams) (*Claim, error)
	TakeOverKey(ctx context.Context, a TakeOverParams) (*Claim, error)
	Complete(ctx context.Context, c Completion) (bool, error)
	ReleaseKey(ctx context.Context, r ReleaseParams) error
	FindClaim(ctx context.Context, l GetParams) (*Claim, error)
}

// Guards performs the part of each [Store] method that concerns the guard.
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
	Prepare     Hook // optional; runs in the transaction that inserts the guard

	Owner string
	Now   time.Time
	Until time.Time     // end of the lease
	Keep  time.Duration // how long after Until an unfinished claim is pruned
	Void  bool
}

func (b BeginParams) get() GetParams {
	return GetParams{Scope: b.Scope, GuardID: b.GuardID, Now: b.Now}
}

// release returns the parameters that delete owner's claim without leaving a tombstone.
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

	ClaimFrom string // the owners that the caller read; empty for none
	GuardFrom string
	Margin    time.Duration

	// Tries is the Guard.Tries that the caller read. Without Run it must be unchanged, so that a
	// resolver with an outdated list does not skip the backoff that another one has just set.
	Tries int

	To        State // the new state of a PENDING guard: Pending or Unknown
	Run       bool  // the new owner may make the call, and becomes Guard.RanBy
	GuardOnly bool  // leave the claim unchanged
	Insert    bool  // insert the guard if it is absent
}

// TransitionParams describe a compare-and-set on the guard's state, which also ends its lease.
type TransitionParams struct {
	ID     core.ID
	From   []State
	To     State
	By     string // stored as Guard.ChangedBy
	Fenced bool   // By must also own the guard; see Moves
	Now    time.Time

	// Manual marks an operator's decision, which clears Guard.Halted. Halt sets it despite fencing.
	Manual, Halt bool

	// NextAt and Cause are stored with the state Unknown.
	NextAt time.Time
	Cause  error

	// SavedState and SavedReply describe a reply whose commit step has failed. They are evidence, so
	// they are stored despite fencing, unless the guard is final.
	SavedState State
	SavedReply []byte

	// Reference and Result are stored with a final state. A large result expires after Keep.
	Reference string
	Result    []byte
	Keep      time.Duration

	// These optional steps are part of the transaction only if the guard moves. Commit computes Result.
	Commit   func(ctx context.Context, g Guard) ([]byte, error)
	Complete *Completion
	Evidence *Evidence

	// Inbox, if set, is recorded whether or not the guard moves. A duplicate prevents the move.
	Inbox *core.InboxEntry

	// Note, if set, receives the current guard and may return evidence, which is stored whether or
	// not the guard moves.
	Note func(*Guard) *Evidence
}

// Moves reports whether the transition applies to g. Despite fencing, the last attempt to make the
// call may finish an UNKNOWN operation, since it knows the outcome.
func (s *TransitionParams) Moves(g *Guard) bool {
	if !slices.Contains(s.From, g.State) || !CanMove(g.State, s.To) {
		return false
	}
	if g.savedSuccessRefutes(s.To) && (!s.Manual || s.To == Void) {
		return false
	}
	return !s.Fenced || g.Owner == s.By || g.RanBy == s.By && g.State == Unknown && s.To.Final()
}

// landed reports whether this was the guard's last transition.
func (s *TransitionParams) landed(g *Guard) bool {
	return g != nil && g.ChangedBy == s.By && g.State == s.To
}

// withoutMove returns a transition with only the parts that apply whether or not the guard moves.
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
	Guard  *Guard // after the transition; nil if it does not exist
	Moved  bool
	Repeat bool      // the inbox entry already existed
	Note   *Evidence // what TransitionParams.Note returned
	Noted  bool      // Note was new
}

// Completion marks a claim of Owner as COMPLETE. A stored response is never replaced.
type Completion struct {
	Scope     core.Scope
	Owner     string
	Response  *Response // nil while the outcome is unknown
	ExpiresAt time.Time
}

// from returns c with the result of g, if it has one.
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
	Until   time.Time // when the tombstone expires; zero leaves none
	Abort   Hook      // optional; runs in the transaction that deletes the guard
}

// GetParams are the parameters of Store.Get.
type GetParams struct {
	Scope   core.Scope
	GuardID core.ID
	Now     time.Time
}
