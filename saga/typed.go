package saga

// This file converts between the application's types and the rest of the package. It is compiled again
// for each type of state and reply, so it holds no logic.

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// defineOperation registers op, as the application has written it, as the operation of r.
func defineOperation[T, S, Reply any](r *runner, op *Operation[T, S, Reply]) (operation, error) {
	_ = op.RenamedFrom // not copied, because Call has made it the step's name

	wrapped := retryproof.Operation[any, step.Input[S], Reply, S]{
		Call:             wrapCall(r, op.Call),
		CallAfterRestore: wrapCall(r, op.CallAfterRestore),
		KeyFormat:        op.KeyFormat,
		Repeat:           op.Repeat,
		SearchLag:        op.SearchLag,
		SendsOnce:        op.SendsOnce,
		Reference:        op.Reference,
		Timeout:          op.Timeout,
		RenamedFrom:      step.Operation(r.saga.name, r.step.name),
		Version:          op.Version,
		OtherVersions:    op.OtherVersions,
		Recovery:         op.Recovery,
	}
	wrapped.Commit = func(ctx context.Context, tx any, in step.Input[S], reply Reply) (S, error) {
		err := r.commit(ctx, tx, untypedInput(&in), func() (err error) {
			if op.Commit != nil {
				in.State, err = op.Commit(ctx, tx.(T), in.State, reply)
			}
			return err
		})
		return in.State, err
	}
	wrapped.Abort = func(ctx context.Context, tx any, in step.Input[S], failure *retryproof.Failure) error {
		if op.Abort != nil {
			if err := op.Abort(ctx, tx.(T), in.State, failure); err != nil {
				return err
			}
		}
		return r.abort(ctx, tx, untypedInput(&in), failure)
	}

	if op.Lookup != nil {
		wrapped.Lookup = func(ctx context.Context, key string, in step.Input[S]) (Reply, error) {
			return op.Lookup(r.withUndoneKey(ctx, in.Position), key, in.State)
		}
	}
	if op.CheckReply != nil {
		wrapped.CheckReply = func(in step.Input[S], reply Reply) error { return op.CheckReply(in.State, reply) }
	}
	if op.Destination != nil {
		wrapped.Destination = func(in step.Input[S]) string { return op.Destination(in.State) }
	}

	defined, err := retryproof.Define(r.saga.client, step.Operation(r.saga.name, r.step.label), wrapped)
	return typedOperation[S, Reply, S]{defined}, err
}

// wrapCall adapts the application's Call function to the stored input of a step. It also provides
// [UndoneKey], and applies [Step.AbandonAfter] to the error. A nil function stays nil.
func wrapCall[S, Reply any](
	r *runner, call func(context.Context, string, S) (Reply, error),
) func(context.Context, string, step.Input[S]) (Reply, error) {
	if call == nil {
		return nil
	}
	return func(ctx context.Context, key string, in step.Input[S]) (Reply, error) {
		reply, err := call(r.withUndoneKey(ctx, in.Position), key, in.State)
		return reply, r.abandonIfDue(ctx, in.Position, err)
	}
}

// defineRoot registers the operation whose record stands for a whole saga. That record stops a second
// Start, whichever step a later release puts first.
func defineRoot[S any](s *definition) (operation, error) {
	local := localOperation[any, step.Input[S]]()
	root := retryproof.Operation[any, step.Input[S], step.Local, step.Local]{
		Call:             local.Call,
		CallAfterRestore: local.CallAfterRestore,
		Repeat:           local.Repeat,
		SendsOnce:        local.SendsOnce,
		Recovery:         local.Recovery,
	}
	root.Prepare = func(ctx context.Context, tx any, in step.Input[S]) error {
		return s.begin(ctx, tx, untypedInput(&in))
	}
	root.Abort = func(context.Context, any, step.Input[S], *retryproof.Failure) error {
		return retrytype.Reject(retrytype.CodeStateChanged, "this record stands for a whole saga; cancel that instead", nil)
	}

	defined, err := retryproof.Define(s.client, s.name, root)
	return typedOperation[S, step.Local, step.Local]{defined}, err
}

// typedOperation implements operation.
type typedOperation[S, Reply, Out any] struct {
	runner *retryproof.Runner[any, step.Input[S], Reply, Out]
}

func (o typedOperation[S, Reply, Out]) ID(scope retrytype.Scope) retrytype.ID {
	return o.runner.ID(scope)
}

func (o typedOperation[S, Reply, Out]) Get(ctx context.Context, id retrytype.ID) (storedStep, error) {
	r, err := o.runner.Get(ctx, id)
	return storedStep{ID: r.ID, Scope: r.Scope, State: r.State, Input: untypedInput(&r.Input)}, err
}

func (o typedOperation[S, Reply, Out]) Start(
	ctx context.Context, tx any, scope retrytype.Scope, in input, opts ...retryproof.StartOption,
) (retryproof.StartResult, error) {
	return o.runner.Start(ctx, tx, scope, typedInput[S](in), opts...)
}

func (o typedOperation[S, Reply, Out]) Restore(
	ctx context.Context, scope retrytype.Scope, in input, at time.Time,
) (bool, error) {
	return restore.Request(ctx, o.runner, scope, typedInput[S](in), at)
}

func (o typedOperation[S, Reply, Out]) Report(
	ctx context.Context, name string, id retrytype.ID, report retryproof.Report[any],
) (retryproof.ReportResult, error) {
	reply, ok := report.Reply.(Reply)
	if !ok && report.Err == nil {
		return "", store.Invalid(fmt.Sprintf("saga: the reply of step %q must be a %T, not a %T", name, reply, report.Reply))
	}

	return o.runner.Report(ctx, id, retryproof.Report[Reply]{
		Source:  report.Source,
		EventID: report.EventID,
		Actor:   report.Actor,
		Detail:  report.Detail,
		Reply:   reply,
		Err:     report.Err,
		Checked: report.Checked,
	})
}

func untypedInput[S any](in *step.Input[S]) input {
	return input{State: &in.State, Position: in.Position}
}

func typedInput[S any](in input) step.Input[S] {
	return step.Input[S]{State: *in.State.(*S), Position: in.Position}
}

// decodeInput sets state to the one in a stored input.
func decodeInput[S any](data []byte, state any) error {
	in, err := codec.Decode[step.Input[S]](data)
	*state.(*S) = in.State
	return err
}

func withState[S any](r Record[any], state S) Record[S] {
	return Record[S]{
		ID:              r.ID,
		Scope:           r.Scope,
		Status:          r.Status,
		State:           state,
		Failure:         r.Failure,
		CancelRequested: r.CancelRequested,
		Steps:           r.Steps,
	}
}
