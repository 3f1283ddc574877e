package saga

// This file turns a step into an operation whose end starts the next step.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// operation is the runner of a step, without the type of its reply.
type operation[T, S any] interface {
	ID(retrytype.Scope) retrytype.ID
	Get(context.Context, retrytype.ID) (retryproof.Record[step.Input[S]], error)
	Restore(context.Context, retrytype.Scope, step.Input[S], time.Time) (bool, error)

	StartStep(context.Context, T, retrytype.Scope, step.Input[S]) error
	ReportAny(context.Context, retrytype.ID, retryproof.Report[any]) (retryproof.ReportResult, error)
	KeyFormat() retrytype.KeyFormat
}

// runner implements operation.
type runner[T, S, Reply any] struct {
	*retryproof.Runner[T, step.Input[S], Reply, S]

	saga *Saga[T, S]
	step Step[T, S]
	op   retryproof.Operation[T, S, Reply, S] // as the application has written it
}

// defineOperation registers the operation of a step.
func defineOperation[T, S, Reply any](
	saga *Saga[T, S], s Step[T, S], op retryproof.Operation[T, S, Reply, S],
) (operation[T, S], error) {
	if s.barrier && op.Repeat.Window() <= max(s.abandonAfter, 0) {
		return nil, errors.New("AbandonAfter requires a Repeat of Within, with a longer duration")
	}

	r := &runner[T, S, Reply]{saga: saga, step: s, op: op}
	wrapped := retryproof.Operation[T, step.Input[S], Reply, S]{
		Call:          r.call,
		Commit:        r.commit,
		Abort:         r.abort,
		KeyFormat:     op.KeyFormat,
		Repeat:        op.Repeat,
		SearchLag:     op.SearchLag,
		SendsOnce:     op.SendsOnce,
		Reference:     op.Reference,
		Timeout:       op.Timeout,
		RenamedFrom:   step.Operation(saga.name, s.name),
		Version:       op.Version,
		OtherVersions: op.OtherVersions,
		Recovery:      op.Recovery,
	}
	if op.Lookup != nil {
		wrapped.Lookup = r.lookup
	}
	if op.CallAfterRestore != nil {
		wrapped.CallAfterRestore = r.callAfterRestore
	}
	if op.CheckReply != nil {
		wrapped.CheckReply = func(in step.Input[S], reply Reply) error { return op.CheckReply(in.State, reply) }
	}
	if op.Destination != nil {
		wrapped.Destination = func(in step.Input[S]) string { return op.Destination(in.State) }
	}

	var err error
	r.Runner, err = retryproof.Define(saga.client, step.Operation(saga.name, s.label), wrapped)
	return r, err
}

func (r *runner[T, S, Reply]) StartStep(ctx context.Context, tx T, scope retrytype.Scope, in step.Input[S]) error {
	if r.step.until == nil || in.Position.Stopping() {
		return r.Start(ctx, tx, scope, in)
	}
	return r.Start(ctx, tx, scope, in, retryproof.At(r.step.until(in.State)))
}

func (r *runner[T, S, Reply]) call(ctx context.Context, key string, in step.Input[S]) (Reply, error) {
	reply, err := r.op.Call(r.withUndoneKey(ctx, in), key, in.State)
	return reply, r.abandonIfDue(ctx, in, err)
}

func (r *runner[T, S, Reply]) callAfterRestore(ctx context.Context, key string, in step.Input[S]) (Reply, error) {
	reply, err := r.op.CallAfterRestore(r.withUndoneKey(ctx, in), key, in.State)
	return reply, r.abandonIfDue(ctx, in, err)
}

// abandonIfDue returns err, the error of a call, or a conclusive failure if AbandonAfter allows that.
func (r *runner[T, S, Reply]) abandonIfDue(ctx context.Context, in step.Input[S], err error) error {
	// The stored plan decides whether the step's own undo follows its failure.
	mayAbandon := r.step.barrier && in.Position.HasBarrier(r.step.name)
	if err == nil || !mayAbandon {
		return err
	}

	// The undo covers every earlier call, so a failure needs no confirmation.
	if failure, ok := core.Stated[*retryproof.Failure](err); ok {
		conclusive := *failure
		conclusive.Conclusive = true
		return &conclusive
	}

	attempt, _ := retryproof.AttemptFromContext(ctx)
	elapsed := r.saga.client.Config().Clock.Now().Sub(attempt.CreatedAt)
	if elapsed < r.step.abandonAfter {
		return err
	}
	return &retryproof.Failure{Code: "abandoned", Message: "the step had no outcome in time", Conclusive: true}
}

func (r *runner[T, S, Reply]) lookup(ctx context.Context, key string, in step.Input[S]) (Reply, error) {
	return r.op.Lookup(r.withUndoneKey(ctx, in), key, in.State)
}

func (r *runner[T, S, Reply]) withUndoneKey(ctx context.Context, in step.Input[S]) context.Context {
	undone := in.Position.Undone()
	if r.saga.operations[undone] == nil {
		return ctx
	}
	attempt, _ := retryproof.AttemptFromContext(ctx)
	return context.WithValue(ctx, undoneKey{}, r.saga.providerKey(attempt.Scope, undone))
}

func (r *runner[T, S, Reply]) commit(ctx context.Context, tx T, in step.Input[S], reply Reply) (S, error) {
	// A Tx step that was already running leaves a cancel to the next call, which lost commits may have
	// put in doubt. Without one, this is the place to stop.
	if in.Position.Stopping() && !in.Position.CallsRemain() {
		return in.State, canceled()
	}

	if r.op.Commit != nil {
		state, err := r.op.Commit(ctx, tx, in.State, reply)
		if err != nil {
			return state, err
		}
		in.State = state
	}
	return in.State, r.saga.advance(ctx, tx, in, true)
}

func (r *runner[T, S, Reply]) abort(ctx context.Context, tx T, in step.Input[S], failure *retryproof.Failure) error {
	if r.op.Abort != nil {
		if err := r.op.Abort(ctx, tx, in.State, failure); err != nil {
			return err
		}
	}

	if at := &in.Position; !at.Undoing() {
		cause := cmp.Or(failure, canceled())
		at.Failure = encodeFailure(cause)
		at.Canceled = at.Stopping() && cause.Code == step.CodeCanceled
	}
	return r.saga.advance(ctx, tx, in, false)
}

func (r *runner[T, S, Reply]) ReportAny(
	ctx context.Context, id retrytype.ID, report retryproof.Report[any],
) (retryproof.ReportResult, error) {
	reply, ok := report.Reply.(Reply)
	if !ok && report.Err == nil {
		return "", store.Invalid(fmt.Sprintf("saga: the reply of step %q must be a %T, not a %T", r.step.name, reply, report.Reply))
	}

	return r.Report(ctx, id, retryproof.Report[Reply]{
		Source:  report.Source,
		EventID: report.EventID,
		Actor:   report.Actor,
		Detail:  report.Detail,
		Reply:   reply,
		Err:     report.Err,
	})
}

func (r *runner[T, S, Reply]) KeyFormat() retrytype.KeyFormat { return r.op.KeyFormat }
