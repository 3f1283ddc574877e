package engine

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Store keeps claims and guards in one database. Each method is one transaction,
// closed: it carries all it needs, so that a driver may commit many callers'
// operations together, each with its own verdict.
//
// Errors: NotDone means that nothing was written (CodeUnavailable,
// CodeReadOnly, CodeConflict when a lock is held and trying again may help,
// CodeInvalid); anything else is Unknown, as is a COMMIT without an answer. A
// condition that does not hold is not an error: the result says so. Every method
// may be repeated with the same arguments and then changes nothing more.
//
// Stores read the primary only, and judge with the times that they are given.
type Store interface {
	// Begin claims and records in one go:
	//  1. the claim is written if it is absent or expired at b.Now;
	//  2. if the claim is then b.Owner's and IN_PROGRESS, a PENDING guard with
	//     b.Row is inserted if absent.
	// It returns what is now there. A caller that finds its own token in both
	// may run.
	//
	// A scope has one guard. When step 2, of a void too, meets a guard of the scope
	// with another id, nothing is written and the error is NotDone with CodeInvalid.
	//
	// With b.Void it records the opposite, that the effect must never run:
	//  1. a VOID guard is inserted if there is none, without a fingerprint and a row,
	//     settled by b.Owner;
	//  2. if the guard is then VOID, the claim is written VOID, until b.Until, if it
	//     is absent or expired at b.Now. A claim that is there is left.
	// The guard's unique row decides between the two.
	Begin(ctx context.Context, b BeginParams) (Seen, error)
	// TakeOver takes an effect over from an owner whose lease is stale; see TakeOverParams.
	TakeOver(ctx context.Context, a TakeOverParams) (Seen, error)
	// Transition moves the guard and writes what goes with the move; see TransitionParams.
	Transition(ctx context.Context, s TransitionParams) (TransitionResult, error)
	// Complete stores a final answer or a pointer in the claim alone; see
	// Completion. It reports whether the claim was changed, or already held it.
	Complete(ctx context.Context, c Completion) (bool, error)
	// Release undoes an owner's Begin when nothing was done, and fences the owner:
	//  1. the guard is deleted if it is PENDING and r.Owner's. One with evidence beside it
	//     never is: somebody has seen that something was done;
	//  2. if there is no guard then, the claim becomes RELEASED by r.Owner, until r.Until,
	//     when it is absent, expired at r.Now, RELEASED, or IN_PROGRESS and r.Owner's, so
	//     that a Begin of the owner that lands afterwards writes nothing. Beside a guard,
	//     which fences all by itself, an IN_PROGRESS claim of r.Owner's is deleted.
	// It reports whether the guard is gone.
	Release(ctx context.Context, r ReleaseParams) (bool, error)
	// Get reads both records. An expired claim is absent.
	Get(ctx context.Context, l GetParams) (Seen, error)
}

// BeginParams ask for the claim and the guard.
type BeginParams struct {
	Scope       core.Scope
	GuardID     core.ID
	Fingerprint core.Fingerprint
	// Owner is the attempt's token.
	Owner string
	Now   time.Time
	// Until is the end of the lease: arrival + deadline. With Void it is when the
	// VOID claim expires; the guard never does.
	Until time.Time
	// Input is stored with a new guard, and Prepare, if set, runs in the same transaction.
	Input   []byte
	Prepare Hook
	// Keep is how long after its lease the key's record stays when its owner never ends it.
	Keep time.Duration
	// Void records that the effect must never run, instead of asking to run it.
	// Fingerprint and Row are not used.
	Void bool
}

// TakeOverParams takes over. In one transaction, all or nothing:
//   - the guard: when present, it must be PENDING or UNKNOWN, belong to
//     GuardFrom, and its lease must be stale (Until + Margin < Now); then Owner
//     and Until are set, RanBy too with Run, State becomes To, and Tries is raised by
//     one. When it is absent and Insert is set, it is inserted PENDING as in Begin.
//   - the claim, unless GuardOnly: when present it must belong to ClaimFrom and be
//     IN_PROGRESS and stale, a pointer, or RELEASED; then it becomes IN_PROGRESS with
//     Owner and Until. When absent or RELEASED it becomes the claim of this request.
//
// If any condition fails nothing is written. When only a guard of the scope with another
// id stands against an insert, that is an error as in Begin. A guard and claim that already
// belong to Owner count as adopted: the repeat of a lost answer. A guard that was
// settled to UNKNOWN has no owner ("") and a zero Until, which is always stale.
type TakeOverParams struct {
	// Scope names the claim, GuardID the guard.
	Scope   core.Scope
	GuardID core.ID
	// Fingerprint is that of the request; a claim or guard that is inserted gets it.
	Fingerprint core.Fingerprint
	// ClaimFrom and GuardFrom are the owners that were seen there, "" for none.
	ClaimFrom string
	GuardFrom string
	// Owner is the new owner's token, Until the end of its lease.
	Owner string
	Now   time.Time
	Until time.Time
	// Keep is as in BeginParams.
	Keep time.Duration
	// Margin is how long after its end a lease is not yet stale.
	Margin time.Duration
	// To is the guard's state after the adoption: Pending or Unknown. An UNKNOWN
	// guard stays UNKNOWN.
	To State
	// Run says that the new owner may run the effect; one who only asks about it, or
	// gives it up, does not.
	Run bool
	// GuardOnly leaves the claim alone: resolvers use it.
	GuardOnly bool
	// Insert allows the guard to be absent; Row is then recorded.
	Insert  bool
	Input   []byte
	Prepare Hook
}

// TransitionParams moves the guard: a compare-and-set on its state and, when Fenced, on its
// owner. Only when the guard moved are Row, Postings and Events written, in the
// same transaction. A guard that moved belongs to nobody: Owner "" and Until zero.
// Complete is tried in that transaction too when the guard moved; when the claim's
// own condition fails, the rest stands.
type TransitionParams struct {
	ID core.ID
	// From are the states that the guard may be in.
	From []State
	To   State
	// By is the settler's token, stored as ChangedBy. With Fenced it must be the
	// guard's Owner, or, for a final state, the RanBy of an UNKNOWN guard: who ran it last
	// and knows how it ended may still say so. See Moves.
	By     string
	Fenced bool
	Now    time.Time
	// NextAt is when a resolver should ask; used when To is Unknown.
	NextAt time.Time
	// Reference and Result are stored with a final state. A large result expires after Keep.
	Reference string
	Result    []byte
	Keep      time.Duration
	// Commit, if set, runs in the transaction that moves the guard, and computes Result.
	Commit func(ctx context.Context, g Guard) ([]byte, error)
	// SavedReply, if set, is stored with the state Unknown.
	SavedReply []byte
	// Inbox, when set, is recorded first; when it was there already nothing else
	// is written. It stays recorded when the guard does not move.
	Inbox *core.InboxKey
	// Complete completes the claim in the same transaction.
	Complete *Completion
	// Evidence says why, for those who ask later. It is kept only when the guard
	// moved.
	Evidence *Evidence
	// Note, if set, receives the current guard and may return evidence, which is stored whether or
	// not the guard moves.
	Note func(*Guard) *Evidence
}

// withoutMove returns a transition that records only the inbox entry and the note.
func (s TransitionParams) withoutMove() TransitionParams {
	s.From, s.Commit, s.Complete = nil, nil, nil
	return s
}

// Moves reports whether the settlement may move the guard as it is.
func (s *TransitionParams) Moves(g *Guard) bool {
	if !slices.Contains(s.From, g.State) || !CanMove(g.State, s.To) {
		return false
	}
	return !s.Fenced || g.Owner == s.By || g.RanBy == s.By && g.State == Unknown && s.To.Final()
}

// landed reports that the guard's last move was this one, perhaps by a call whose answer was lost.
func (s *TransitionParams) landed(g *Guard) bool {
	return g != nil && g.ChangedBy == s.By && g.State == s.To
}

// TransitionResult is the result of Store.Transition.
type TransitionResult struct {
	// Moved: this call moved the guard. False for the repeat of a call whose
	// answer was lost; then Guard.ChangedBy and State tell.
	Moved bool
	// Repeat: Inbox was there already.
	Repeat bool
	// Note is the evidence that TransitionParams.Note returned.
	Note *Evidence
	// Noted: Note was kept by this call. False when one of its name was there.
	Noted bool
	// Guard is the guard afterwards, nil when there is none.
	Guard *Guard
}

// Completion stores an answer, or a pointer when Response is nil, in a claim that
// belongs to Owner and is IN_PROGRESS or a pointer. A final answer is never
// replaced. A completed claim is COMPLETE and expires at ExpiresAt.
type Completion struct {
	Scope     core.Scope
	Owner     string
	Response  *Response
	ExpiresAt time.Time
}

// from returns c with the result of g, if it has one.
func (c Completion) from(g *Guard) Completion {
	if g.State == Succeeded || g.State == Failed {
		c.Response = &Response{State: g.State, Body: g.Result}
	}
	return c
}

// Format prints as %+v for every verb; see KeyRecord.Format.
func (c Completion) Format(s fmt.State, _ rune) {
	type plain Completion
	_, _ = fmt.Fprintf(s, "%+v", plain(c))
}

// ReleaseParams name what to release.
type ReleaseParams struct {
	Scope   core.Scope
	GuardID core.ID
	Owner   string
	Now     time.Time
	// Until is when the RELEASED claim expires: when nothing that was sent before Now can
	// land any more. Zero leaves none.
	Until time.Time
	// Abort, if set, runs in the transaction that deletes the guard.
	Abort Hook
}

// GetParams name what to read.
type GetParams struct {
	Scope   core.Scope
	GuardID core.ID
	Now     time.Time
}

// Keys is the claim half of a Store, for a key store that is a database of its
// own. Its methods are the claim parts of Store's.
type Keys interface {
	// ClaimKey is step 1 of Store.Begin; with b.Void it is step 2 of the void, without
	// its look at the guard, and a RELEASED claim counts as absent.
	ClaimKey(ctx context.Context, b BeginParams) (*KeyRecord, error)
	// TakeOverKey is the claim part of Store.TakeOver.
	TakeOverKey(ctx context.Context, a TakeOverParams) (*KeyRecord, error)
	// Complete is Store.Complete.
	Complete(ctx context.Context, c Completion) (bool, error)
	// ReleaseKey is the claim part of Store.Release, as if there were no guard; with a zero
	// r.Until as if there were one.
	ReleaseKey(ctx context.Context, r ReleaseParams) error
	// LookKey reads the claim; nil when absent or expired.
	LookKey(ctx context.Context, l GetParams) (*KeyRecord, error)
}

// Guards is the guard half of a Store.
type Guards interface {
	// RecordGuard is step 2 of Store.Begin: insert PENDING if absent, return
	// what is there. With b.Void it inserts VOID if absent.
	RecordGuard(ctx context.Context, b BeginParams) (*Guard, error)
	// TakeOverGuard is the guard part of Store.TakeOver.
	TakeOverGuard(ctx context.Context, a TakeOverParams) (*Guard, error)
	// Transition is Store.Transition without its Complete.
	Transition(ctx context.Context, s TransitionParams) (TransitionResult, error)
	// ReleaseGuard is the guard part of Store.Release.
	ReleaseGuard(ctx context.Context, r ReleaseParams) (bool, error)
	// Find reads the guard; nil when absent.
	Find(ctx context.Context, id core.ID) (*Guard, error)
}
