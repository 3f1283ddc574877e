package saga

// This file turns a step into an operation whose end starts the next step.

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
)

// input is a step.Input whose State holds a pointer to the saga's state.
type input struct {
	State    any
	Position step.Position
}

// storedStep is what a saga needs from the record of an operation.
type storedStep struct {
	ID    retrytype.ID
	Scope retrytype.Scope
	State retrytype.State
	Input input
}

// operation is the retryproof.Runner of a step or of the root, without its type parameters.
type operation interface {
	ID(retrytype.Scope) retrytype.ID
	Get(context.Context, retrytype.ID) (storedStep, error)
	Start(context.Context, any, retrytype.Scope, input, ...retryproof.StartOption) (retryproof.StartResult, error)
	Restore(context.Context, retrytype.Scope, input, time.Time) (bool, error)
	Report(ctx context.Context, name string, id retrytype.ID, report retryproof.Report[any]) (retryproof.ReportResult, error)
}

// runner runs one step of a saga.
type runner struct {
	operation

	saga *definition
	step stepSpec
}

// newRunner registers the operation of a step.
func (s *definition) newRunner(spec stepSpec) (r *runner, err error) {
	if spec.barrier && spec.repeat.Window() <= max(spec.abandonAfter, 0) {
		return nil, errors.New("AbandonAfter requires a Repeat of Within, with a longer duration")
	}
	r = &runner{saga: s, step: spec}
	r.operation, err = spec.define(r)
	return r, err
}

// start starts the step's operation in tx. A Sleep step is scheduled for its wake-up time, unless the
// saga is being canceled.
func (r *runner) start(ctx context.Context, tx any, scope retrytype.Scope, in input) (retryproof.StartResult, error) {
	if r.step.until == nil || in.Position.Stopping() {
		return r.Start(ctx, tx, scope, in)
	}
	return r.Start(ctx, tx, scope, in, retryproof.At(r.step.until(in.State)))
}

// abandonIfDue returns the error to report for a step's call, which returned err. It changes err only
// for a step with [Step.AbandonAfter]. A Failure of such a step becomes conclusive, and once the
// step's time is up, any other error becomes the Failure "abandoned".
func (r *runner) abandonIfDue(ctx context.Context, at step.Position, err error) error {
	// A step may be abandoned only if its own undo follows its failure. That depends on the plan that
	// was stored when the saga began, so both that plan and this release must have AbandonAfter.
	mayAbandon := r.step.barrier && at.HasBarrier(r.step.name)
	if err == nil || !mayAbandon {
		return err
	}

	// The step's undo reverses any earlier call that took effect. So there is no need to confirm that
	// the Failure also applies to those calls.
	if failure, ok := core.Stated[*retryproof.Failure](err); ok {
		conclusive := *failure
		conclusive.Conclusive = true
		return &conclusive
	}

	attempt, _ := retryproof.AttemptFromContext(ctx)
	elapsed := extend.Config(r.saga.client).Clock.Now().Sub(attempt.FirstCallAt)
	if elapsed < r.step.abandonAfter {
		return err
	}
	return &retryproof.Failure{Code: "abandoned", Message: "the step had no outcome in time", Conclusive: true}
}

// withUndoneKey adds the value for [UndoneKey] to ctx: the provider key of the step that the undo at
// the position reverses. It returns ctx unchanged if that is not an undo, or if this release lacks
// the step.
func (r *runner) withUndoneKey(ctx context.Context, at step.Position) context.Context {
	undone := at.Undone()
	if r.saga.operations[undone] == nil {
		return ctx
	}
	attempt, _ := retryproof.AttemptFromContext(ctx)
	return context.WithValue(ctx, undoneKey{}, r.saga.providerKey(attempt.Scope, undone))
}

// commit ends a step that has succeeded. write runs the application's Commit, and updates in.State.
func (r *runner) commit(ctx context.Context, tx any, in input, write func() error) error {
	// If the saga was canceled while this step was running, and neither this step nor a later one
	// calls a provider, fail this step now. If such a call remains, go on: after lost commits, a later
	// call may already have been made, so the step of that call must handle the cancel.
	if in.Position.Stopping() && !in.Position.CallsRemain() {
		return canceled()
	}

	if err := write(); err != nil {
		return err
	}
	return r.saga.advance(ctx, tx, in, true)
}

// abort ends a step or undo that has not succeeded, after the application's Abort. For a step, it
// stores the failure as the reason why the saga is undone. A nil failure means that the step was
// canceled.
func (r *runner) abort(ctx context.Context, tx any, in input, failure *retryproof.Failure) error {
	if at := &in.Position; !at.Undoing() {
		cause := cmp.Or(failure, canceled())
		at.Failure = encodeFailure(cause)
		at.Canceled = at.Stopping() && cause.Code == step.CodeCanceled
	}
	return r.saga.advance(ctx, tx, in, false)
}
