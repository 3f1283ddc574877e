package engine

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Records stores the [Claim] and [Guard] records of all operations that share a name, such as
// "charge", in a single database. It implements [Store], [Keys] and [Guards].
type Records struct {
	DB      store.DB
	Service string
	Name    string

	// Timeout is the configured time limit of the external call. It is stored in each new [Guard].
	Timeout time.Duration

	// KeyFormat is the form of the provider's key. It is stored in each new [Guard].
	KeyFormat retrytype.KeyFormat

	// Retention is how long a finished operation keeps its input and result. Zero means forever.
	Retention time.Duration

	// Transact runs f in an application transaction. f receives a context that carries the
	// transaction, and a db whose calls join it. It is needed only for updates that run application
	// code: a [Hook] or TransitionParams.Commit.
	Transact func(ctx context.Context, opts store.TxOptions, f func(ctx context.Context, db store.DB) error) error
}

// Hook is application code that runs in the transaction that inserts or deletes a [Guard].
type Hook func(ctx context.Context, g Guard) error

// HookError wraps an error from application code (a [Hook] or TransitionParams.Commit) whose
// transaction was rolled back.
type HookError struct{ Err error }

// Error returns the message of the hook's error.
func (e *HookError) Error() string { return e.Err.Error() }

// Unwrap returns the hook's error.
func (e *HookError) Unwrap() error { return e.Err }

func hookFailed(err error) error {
	if err == nil {
		return nil
	}
	return retrytype.Reject(retrytype.CodeInvalid, "transaction rolled back because of an error in application code",
		&HookError{err})
}

// target describes one database update: the [Claim] and [Guard] that it accesses, and a name such
// as "operation.begin".
type target struct {
	op       string
	claim    string // primary key of the [Claim]; empty if the update does not use it
	id       retrytype.ID
	now      time.Time
	existing bool // the [Guard] is expected to exist, so it is read up front
	hook     Hook
}

func (t target) reads() []store.Key {
	keys := make([]store.Key, 0, 2)
	if t.claim != "" {
		keys = append(keys, claims.At(store.S(t.claim)))
	}
	if t.existing {
		keys = append(keys, guards.At(store.S(t.id)))
	}
	return keys
}

// claimID returns the primary key of the [Claim] for a request's scope. The key includes the
// service and operation names, because all of them share one table.
func (r Records) claimID(s retrytype.Scope) string {
	return string(retrytype.Derive("scope", r.Service, r.Name, s.Endpoint, s.Caller, string(s.Key)))
}

// update runs decide in one transaction. If decide inserted or deleted a [Guard], t.hook then runs
// in the same transaction.
func update[T any](ctx context.Context, r Records, t target, decide func(*pair) (T, error)) (T, error) {
	// Read only on success: after an error, decide may still be running in a group commit.
	var result T
	var hooked *Guard

	op := store.Op{
		Name:  t.op,
		Now:   t.now,
		Reads: t.reads(),
		Decide: func(tx *store.Tx) (err error) {
			p := &pair{tx: tx, records: r, name: t.claim, id: t.id, now: micro(t.now)}
			result, err = decide(p)
			hooked = p.hooked
			return err
		},
	}

	var err error
	if t.hook == nil {
		err = r.DB.Update(ctx, op)
	} else {
		opts := store.TxOptions{Name: op.Name, Now: op.Now, Reads: op.Reads}
		err = r.Transact(ctx, opts, func(ctx context.Context, db store.DB) error {
			if err := db.Update(ctx, op); err != nil || hooked == nil {
				return err
			}
			return hookFailed(t.hook(ctx, *hooked))
		})
	}
	if err != nil {
		var zero T
		return zero, err
	}
	return result, nil
}

func (r Records) beginTarget(op string, b BeginParams) target {
	return target{op: op, claim: r.claimID(b.Scope), id: b.GuardID, now: b.Now, hook: b.Prepare}
}

func (r Records) takeOverTarget(a TakeOverParams) target {
	t := target{op: "operation.takeover", claim: r.claimID(a.Scope), id: a.GuardID, now: a.Now, existing: true}
	if a.Insert {
		t.hook = a.Prepare
	}
	return t
}

func (r Records) releaseTarget(l ReleaseParams) target {
	return target{op: "operation.release", claim: r.claimID(l.Scope), id: l.GuardID, now: l.Now, existing: true, hook: l.Abort}
}

// Begin implements [Store]: it inserts the operation's [Claim] and [Guard], if they are absent, in
// one transaction.
func (r Records) Begin(ctx context.Context, b BeginParams) (Snapshot, error) {
	return update(ctx, r, r.beginTarget("operation.begin", b), func(p *pair) (Snapshot, error) {
		claim := p.claim()
		if claim != nil && !b.Void && !heldBy(claim, b.Owner) {
			return p.snapshot(b.Fingerprint), nil
		}

		if err := p.ensureGuard(b); err != nil {
			return Snapshot{}, err
		}
		if claim == nil && (!b.Void || p.guard.guard.State == Void) {
			p.putClaim(newClaim(b), b.Keep)
		}
		return p.snapshot(b.Fingerprint), nil
	})
}

// TakeOver implements [Store]: it transfers the operation's [Claim] and [Guard] to a new owner in
// one transaction.
func (r Records) TakeOver(ctx context.Context, a TakeOverParams) (Snapshot, error) {
	return update(ctx, r, r.takeOverTarget(a), func(p *pair) (Snapshot, error) {
		var claim *Claim
		if !a.GuardOnly {
			var allowed bool
			if claim, allowed = takeOverClaim(p.claim(), a); !allowed {
				return p.snapshot(a.Fingerprint), nil
			}
		}

		allowed, err := p.takeOver(a)
		if err != nil {
			return Snapshot{}, err
		}
		if allowed && claim != nil {
			p.putClaim(*claim, a.Keep)
		}
		return p.snapshot(a.Fingerprint), nil
	})
}

// errNotMoved reports that a state change was rejected because the operation changed concurrently.
// Returning it rolls back the writes of the application's Commit function.
var errNotMoved = retrytype.Reject(retrytype.CodeStateChanged, "the operation's state was changed concurrently", nil)

// Transition implements [Store]: it changes the operation's state. The application's function
// s.Commit, if set, runs in the same transaction.
func (r Records) Transition(ctx context.Context, s TransitionParams) (_ TransitionResult, err error) {
	t := target{op: "operation.transition", id: s.ID, now: s.Now, existing: true}
	if s.Complete != nil {
		t.claim = r.claimID(s.Complete.Scope)
	}
	if s.Commit == nil {
		return r.transition(ctx, t, s)
	}

	// Recover from a panic in the commit step: the input is stored, so it would recur after every
	// restart. This happens outside the transaction because store.Tx uses panics for control flow.
	defer func() {
		if value := recover(); value != nil {
			err = hookFailed(errors.New("panic: " + clip.Panic(value)))
		}
	}()

	var result TransitionResult
	var ran atomic.Bool // the store may call the function below on another goroutine
	opts := store.TxOptions{Name: t.op, Lock: string(s.ID), Now: s.Now, Reads: t.reads(), ForUpdate: true}
	err = r.Transact(ctx, opts, func(ctx context.Context, db store.DB) (err error) {
		ran.Store(true)
		within := r
		within.DB = db
		result, err = within.commit(ctx, t, s)
		return err
	})

	switch {
	case errors.Is(err, errNotMoved):
		return r.transition(ctx, t, s.withoutMove())
	case errors.Is(err, store.ErrEnded):
		return TransitionResult{}, r.halt(ctx, t, s, err)
	case retrytype.CodeOf(err) == retrytype.CodeInProgress:
		return TransitionResult{}, store.Conflict(err)
	case ran.Load() && retrytype.OutcomeOf(err) == retrytype.NotDone:
		return r.commitFailed(ctx, t, s, err)
	case err != nil:
		return TransitionResult{}, err
	}
	return result, nil
}

var errHalted = errors.New("the operation's Commit function must not commit or roll back the transaction " +
	"that it is given, but did, so its writes may be partly saved; check them and fix the function, " +
	"then use 'retryproof admin retry' to resume the operation or 'retryproof admin resolve' to set its outcome")

// halt handles an application's Commit function that wrongly committed or rolled back its
// transaction. It opens a [Conflict] for an operator and sets Guard.Halted, so that neither
// recovery nor a provider's webhook runs the function again. If this write fails, the caller sets
// the flag again when it saves the provider's reply.
func (r Records) halt(ctx context.Context, t target, s TransitionParams, cause error) error {
	note := NewEvidence(EvidenceConflict, "halted "+s.By, s.By, errHalted.Error(), s.Now)
	halt := TransitionParams{ID: s.ID, Now: s.Now, Halt: true, Note: func(*Guard) *Evidence { return note }}
	_, err := r.transition(ctx, t, halt)
	return &HookError{errors.Join(cause, err)}
}

// commitFailed handles a rollback of the transaction that ran the application's function s.Commit.
// Unless the operation has finished concurrently, it returns a [HookError], which makes the caller
// save the provider's reply for a later try. s.Commit is blamed even if it returned nil, since it
// may have violated a deferred constraint or ignored an error.
func (r Records) commitFailed(ctx context.Context, t target, s TransitionParams, cause error) (TransitionResult, error) {
	// The step may have failed only because a concurrent run of it had already written the same rows.
	if guard, _ := r.Find(ctx, s.ID); guard != nil && guard.State.Final() {
		return r.transition(ctx, t, s.withoutMove())
	}
	return TransitionResult{}, &HookError{cause}
}

// commit runs s.Commit, the application's function that records the outcome, and stores its result
// together with the operation's new state.
func (r Records) commit(ctx context.Context, t target, s TransitionParams) (TransitionResult, error) {
	guard, err := r.Find(ctx, s.ID)
	if err != nil {
		return TransitionResult{}, err
	}
	if guard == nil || !s.Moves(guard) {
		return r.transition(ctx, t, s.withoutMove())
	}

	if guard.Halted && !s.Manual {
		return TransitionResult{}, hookFailed(errHalted)
	}
	if s.Result, err = s.Commit(ctx, *guard); err != nil {
		return TransitionResult{}, hookFailed(err)
	}
	result, err := r.transition(ctx, t, s)
	if err == nil && !result.Moved {
		err = errNotMoved
	}
	return result, err
}

func (r Records) transition(ctx context.Context, t target, s TransitionParams) (TransitionResult, error) {
	return update(ctx, r, t, func(p *pair) (TransitionResult, error) { return p.transition(s), nil })
}

// Complete implements [Store] and [Keys]: it marks the [Claim] of c.Owner COMPLETE and caches
// c.Response in it.
func (r Records) Complete(ctx context.Context, c Completion) (bool, error) {
	t := target{op: "claim.complete", claim: r.claimID(c.Scope)}
	return update(ctx, r, t, func(p *pair) (bool, error) { return p.complete(c), nil })
}

// Release implements [Store]: it deletes the [Guard] and releases the [Claim] of an operation that
// had no effect, in one transaction.
func (r Records) Release(ctx context.Context, l ReleaseParams) (bool, error) {
	return update(ctx, r, r.releaseTarget(l), func(p *pair) (bool, error) {
		claim := l
		gone := p.releaseGuard(l)
		if !gone {
			claim.Until = time.Time{}
		}
		p.releaseClaim(claim)
		return gone, nil
	})
}

// Get implements [Store]: it fetches the operation's [Claim] and [Guard] with one read.
func (r Records) Get(ctx context.Context, l GetParams) (Snapshot, error) {
	rows, err := r.DB.Read(ctx, target{claim: r.claimID(l.Scope), id: l.GuardID, existing: true}.reads()...)
	if err != nil {
		return Snapshot{}, err
	}
	return Snapshot{
		Key:   claims.Decode(r.DB.ID(), rows[0]).live(micro(l.Now)),
		Guard: guards.Decode(r.DB.ID(), rows[1]).out(),
	}, nil
}

// Find implements [Guards]. It returns the [Guard] with the given ID, or nil if it does not exist
// or belongs to another service or operation name.
func (r Records) Find(ctx context.Context, id retrytype.ID) (*Guard, error) {
	row, err := guards.Find(ctx, r.DB, store.S(id))
	if err != nil || !r.owns(row) {
		return nil, err
	}
	return row.out(), nil
}

func (r Records) owns(row *guardRow) bool {
	return row != nil && row.guard.Service == r.Service && row.guard.Name == r.Name
}

func (r Records) queue() string { return r.Service + "/" + r.Name }

// Unresolved calls f for the [Guard] of each unfinished operation, with the time at which its
// recovery is due, earliest first, until f returns false. The store may omit binary fields, such as
// the input, that exceed maxBlob bytes.
func (r Records) Unresolved(ctx context.Context, maxBlob int, f func(g Guard, due time.Time) bool) error {
	list := store.List{
		Index:   "due",
		Prefix:  []store.Value{{Kind: store.Blob, Text: r.queue()}},
		Limit:   100,
		MaxBlob: maxBlob,
	}
	return guards.Each(ctx, r.DB, list, func(row *guardRow) bool { return f(row.guard, row.due) })
}
