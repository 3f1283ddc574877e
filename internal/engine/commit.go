package engine

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// errNotMoved reports that a state change was rejected because the operation changed concurrently.
// Returning it rolls back the writes of the application's Commit function.
var errNotMoved = retrytype.Reject(retrytype.CodeStateChanged,
	"the operation's state was changed concurrently", nil)

// errRecordLocked reports that a transition with TransitionParams.noWait has not begun.
var errRecordLocked = retrytype.Reject(retrytype.CodeInProgress, "another transaction has locked the operation", nil)

// Transition implements [RecordStore]: it changes the operation's state. The application's function
// s.Commit, if set, runs in the same transaction.
func (r *Records) Transition(ctx context.Context, s TransitionParams) (_ TransitionResult, err error) {
	defer clip.Recover(&err, hookPanicked)
	if s.Commit == nil {
		return r.transition(ctx, s)
	}
	return r.transitionWithCommit(ctx, s)
}

func (r *Records) transitionWithCommit(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	var result TransitionResult
	var ran atomic.Bool // the store may call the function below on another goroutine
	opts := store.TxOptions{
		Name:      opTransition,
		Lock:      string(s.ID),
		Now:       s.Now,
		Reads:     []store.Key{recordTable.At(store.S(s.ID))},
		ForUpdate: true,
		NoWait:    s.noWait,
	}
	err := r.Transact(ctx, opts, func(ctx context.Context, db store.DB) (err error) {
		ran.Store(true)
		within := *r
		within.DB = db
		result, err = within.commit(ctx, s)
		return err
	})

	switch {
	case errors.Is(err, errNotMoved):
		return r.transition(ctx, s.withoutFinishing())
	case errors.Is(err, store.ErrEnded):
		return TransitionResult{}, r.halt(ctx, s, err)
	case retrytype.CodeOf(err) == retrytype.CodeInProgress && s.noWait && !ran.Load():
		return TransitionResult{}, errRecordLocked
	case retrytype.CodeOf(err) == retrytype.CodeInProgress:
		// Another transaction holds the operation's lock. As a conflict, this one is retried.
		return TransitionResult{}, store.Conflict(err)
	case ran.Load() && retrytype.OutcomeOf(err) == retrytype.NotDone:
		return r.commitFailed(ctx, s, err)
	case err != nil:
		return TransitionResult{}, err
	}
	return result, nil
}

// hookPanicked turns a panic of the application's code into its error. The input is stored, so the
// panic would recur after every restart. Recover outside the transaction, because store.Tx uses
// panics for control flow.
func hookPanicked(text string) error { return hookFailed(clip.PanicError(text)) }

var errHalted = errors.New("the operation's Commit function must not commit or roll back the transaction " +
	"that it is given, but did, so its writes may be partly saved; check them and fix the function, " +
	"then use 'retryproof admin retry' to resume the operation or 'retryproof admin resolve --force' to set its outcome")

// halt handles an application's Commit function that wrongly committed or rolled back its
// transaction. It opens a [Conflict] for an operator and sets Record.Halted, so that neither
// recovery nor a provider's webhook runs the function again. If this write fails, the caller sets
// the flag again when it saves the provider's reply.
func (r *Records) halt(ctx context.Context, s TransitionParams, cause error) error {
	_, err := r.transition(ctx, haltParams(s.ID, s.By, s.Now))
	return &HookError{errors.Join(cause, err)}
}

// commitFailed handles a rollback of the transaction that ran the application's function s.Commit.
// Unless the operation has finished concurrently, it returns a [HookError], which makes the caller
// save the provider's reply for a later try. s.Commit is blamed even if it returned nil, since it
// may have violated a deferred constraint or ignored an error.
func (r *Records) commitFailed(ctx context.Context, s TransitionParams, cause error) (TransitionResult, error) {
	// The step may have failed only because a concurrent run of it had already written the same rows.
	if record, _ := r.Find(ctx, s.ID); record != nil && record.State.Final() {
		return r.transition(ctx, s.withoutFinishing())
	}
	return TransitionResult{}, &HookError{cause}
}

// commit runs s.Commit, the application's function that records the outcome, and stores its result
// together with the operation's new state.
func (r *Records) commit(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	record, err := r.Find(ctx, s.ID)
	if err != nil {
		return TransitionResult{}, err
	}

	// In another Region, s.Commit must not even be tried. If it starts work, it reserves that work's
	// key for this Region, and the rollback would not free the key for the record's own Region.
	if record == nil || record.Service != r.Service || !s.Moves(record) {
		return r.transition(ctx, s.withoutFinishing())
	}

	if record.Halted && !s.Manual {
		return TransitionResult{}, hookFailed(errHalted)
	}
	if s.Result, err = s.Commit(ctx, record); err != nil {
		return TransitionResult{}, hookFailed(err)
	}
	result, err := r.transition(ctx, s)
	if err != nil {
		return result, err
	}
	if !result.Moved {
		return result, errNotMoved
	}

	// Not every store has locked the record that s.Commit was given.
	if result.Record.CancelRequested != record.CancelRequested {
		return result, store.Conflict(errors.New("the saga was canceled while its step was ending"))
	}
	return result, nil
}
