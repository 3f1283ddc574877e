package effect

// Effects in a transaction of the caller's: their end (FinishWith), or all of them (Whole).

import (
	"context"
	"errors"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// errMovedBefore is the cause of FinishWith's error when the guard did not move.
var errMovedBefore = errors.New("the guard was moved before")

// handed is an outcome that a transaction of the caller's was given.
type handed struct {
	settle    TransitionParams
	completed bool // the claim goes with it; false when the key store is another database
}

// FinishWith gives an outcome to a transaction of the caller's, whose settle it
// calls, so that the guard, the claim's answer and the caller's own rows commit
// together. Records.Finish calls it, with the records of that transaction.
//
// An error means that the transaction must be rolled back: the store refused f, or,
// with CodeStateChanged, the guard has moved: another owner has taken over, or an earlier
// transaction of this attempt has committed although its answer was lost. Return the
// error from run, or from the HTTP handler: the caller is then answered from the record.
//
// Whether the transaction commits is found out when run, or the handler, has returned,
// by a compare-and-set on the guard: what it says counts, not what run returned. A
// transaction that was rolled back, or never ended, leaves UNKNOWN, or nothing when
// run's error is NotDone and nothing outside has begun. It may be called again, in
// another transaction.
func (a *Attempt) FinishWith(ctx context.Context, f Finish, settle func(context.Context, TransitionParams) (TransitionResult, error)) error {
	s, err := a.settlement(f)
	if err != nil {
		return err
	}
	if _, ended := a.Ended(); ended {
		return core.Reject(core.CodeInvalid, "the attempt has ended", nil)
	}
	a.within.CompareAndSwap(nil, &handed{}) // from now on the record says how it ended
	out, err := settle(ctx, s)
	if err != nil {
		return err
	}
	if !out.Moved {
		return &core.Error{Code: core.CodeStateChanged, Err: errMovedBefore,
			Message: "the effect is another attempt's by now, or is recorded", Hint: "roll the transaction back; the record has the answer"}
	}
	a.within.Store(&handed{settle: s, completed: out.Completed}) // the last that moved it is the one that can commit
	return nil
}

// Within reports that the outcome was given to a transaction of the caller's; see
// FinishWith.
func (a *Attempt) Within() bool { return a.within.Load() != nil }

// whole keeps an effect that is wholly in one transaction of the caller's. Such an effect needs
// no guard, since it is never half done: the key's record is written once, when there is a
// response, and goes when that expires.
type whole struct {
	Records
	begun BeginParams
}

// Whole gives the records for one request whose whole effect is in the transaction that they are
// of; see Request.Transactional.
func (r Records) Whole() Store { return &whole{Records: r} }

// Begin writes nothing unless somebody has used the key for an effect with a guard.
func (w *whole) Begin(ctx context.Context, b BeginParams) (Seen, error) {
	if err := b.Check(); err != nil {
		return Seen{}, err
	}
	row, err := claims.Find(ctx, w.db, store.S(b.Scope.ID()))
	switch {
	case err != nil:
		return Seen{}, err
	case row != nil && row.guarded:
		return w.Records.Begin(ctx, b)
	}
	if c, err := row.live(micro(b.Now)); err != nil || c != nil && c.State == Complete {
		return Seen{Key: c}, err
	}
	w.begun = b
	c, g := newClaim(b), newGuard(b)
	g.Installation = w.db.ID()
	return Seen{Key: &c, Guard: &g}, nil
}

// Transition keeps the response of what Begin has let run, unless somebody has recorded anything
// under the key since: that it is void, perhaps.
func (w *whole) Transition(ctx context.Context, t TransitionParams) (TransitionResult, error) {
	if w.begun.Owner == "" {
		return w.Records.Transition(ctx, t)
	}
	if err := t.Check(); err != nil {
		return TransitionResult{}, err
	}
	return store.UpdateResult(ctx, w.db, t.Now, func(tx *store.Tx) (TransitionResult, error) {
		p := w.pair(tx, w.begun.Scope, string(w.begun.Scope.ID()), t.ID, t.Now)
		c, err := p.claim()
		if err != nil || p.row != nil && p.row.guarded || c != nil && c.State != Released {
			return TransitionResult{}, err
		}
		kept := newClaim(w.begun)
		kept.State, kept.Response, kept.ExpiresAt = Complete, t.Complete.Response, micro(t.Complete.ExpiresAt)
		return TransitionResult{Moved: true, Completed: true}, p.put(kept, 0)
	})
}
