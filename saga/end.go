package saga

import (
	"context"
	"errors"
	"fmt"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/step"
)

// OnEnd returns an argument for [Define] that runs hook in the transaction that ends a saga. Use it to set
// an order's final status, publish an event or start a job. It is not a step, so it has no name or undo.
//
// saga.Status is [Completed], [Undone] or [UndoFailed], and saga.Steps is nil. After UndoFailed, hook
// runs once more, with Undone, if the owed undos succeed within Config.Retention.Operations.
//
// If hook runs twice, a job that it starts is started twice, unless the job has [retryproof.OncePer]
// with saga.Scope. An operation that it starts with saga.Scope is started only once. To start one in
// each run, add saga.Status to the scope's key.
//
// If hook returns an error, the transaction rolls back and is retried, without another call. It cannot
// fail the saga.
func OnEnd[T, S any](hook func(ctx context.Context, tx T, saga Record[S]) error) Step[T, S] {
	var s Step[T, S]
	if hook != nil {
		s.spec.onEnd = func(ctx context.Context, tx any, saga Record[any]) error {
			return hook(ctx, tx.(T), withState(saga, *saga.State.(*S)))
		}
	}
	return s
}

type endHook func(ctx context.Context, tx any, saga Record[any]) error

// progressOf returns how the saga's status changes when the step or undo at a position ends: whether
// the saga is being undone, whether nothing follows, and which undo has succeeded or is owed. An undo
// is owed if it is needed but has not succeeded.
func progressOf(at step.Position, succeeded bool) engine.SagaProgress {
	_, more := at.Next(succeeded)
	progress := engine.SagaProgress{
		Undoing: at.Undoing() || !succeeded,
		// The undo of a step whose Commit never succeeded runs beside the other undos, so it does not
		// end their sequence.
		Last: !more && !at.Uncommitted(),
	}

	switch {
	case at.Undoing() && succeeded:
		progress.Undone = at.Step
	case at.Undoing():
		progress.Owed = at.Step
	case at.TookEffect: // the step has failed although its call succeeded
		progress.Owed = at.OwnUndo(at.Step)
	}
	return progress
}

// updateStatus records the status that the saga has after the step that is ending in tx. If the saga
// ends too, it runs the hook.
func (s *definition) updateStatus(ctx context.Context, tx any, in input, succeeded bool) error {
	progress := progressOf(in.Position, succeeded)
	if !progress.Undoing && !progress.Last {
		return nil
	}

	config := extend.Config(s.client)
	records := engine.Records{
		DB:        s.within(tx),
		Service:   config.Service,
		Name:      s.name,
		Retention: config.Retention.Operations,
	}
	attempt, _ := retryproof.AttemptFromContext(ctx)
	status, err := records.AdvanceSaga(ctx, s.id(attempt.Scope), progress, config.Clock.Now())
	if err != nil {
		return err
	}
	if status == "" || s.onEnd == nil { // the status is empty unless the saga has just ended
		return nil
	}

	saga := Record[any]{
		ID:              s.id(attempt.Scope),
		Scope:           attempt.Scope,
		Status:          Status(status),
		State:           in.State,
		Failure:         decodeFailure(in.Position.Failure),
		CancelRequested: in.Position.CancelRequested,
	}
	saga.Scope.Parent = "" // as the application passed it to Start
	err = s.onEnd(ctx, tx, saga)

	// Return only the text of a Failure. The hook may be running in the transaction of a Tx step,
	// where a Failure would count as the failure of that step, and undo the saga.
	if failure, ok := errors.AsType[*retryproof.Failure](err); ok {
		return fmt.Errorf("saga %q: OnEnd: %s", s.name, failure.Error())
	}
	return err
}
