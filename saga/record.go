package saga

import (
	"cmp"
	"context"
	"encoding/json"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/retrytype"
)

// Status is how far a saga has come.
type Status string

// The statuses of a saga.
const (
	Running    Status = step.Running    // no step has failed, and some remain
	Completed  Status = step.Completed  // every step has succeeded
	Undoing    Status = step.Undoing    // a step has failed, and undos remain
	Undone     Status = step.Undone     // a step has failed, and every undo has succeeded
	UndoFailed Status = step.UndoFailed // an undo is owed, or an operator has settled it by hand
)

// Record is the stored progress of one saga.
type Record[S any] struct {
	ID     retrytype.ID
	Scope  retrytype.Scope // as passed to [Saga.Start]
	Status Status

	// State is the saga's state after its latest finished step.
	State S

	// Failure is why the saga is undone. Its Code is "canceled" if the saga or a step was canceled.
	// It is nil while the saga is running, and once it has completed.
	Failure *retryproof.Failure

	// CancelRequested reports that [Saga.Cancel] has stored a request. With the status [Completed], it
	// came too late.
	CancelRequested bool

	// Steps lists the saga's steps, followed by the undos that it needs.
	Steps []StepRecord
}

// StepRecord is the progress of one step or undo.
type StepRecord struct {
	Name  string
	State retrytype.State // empty if the saga has not reached it

	// ID is that of the step's operation, for package admin. It is empty if the saga has not reached the
	// step, or has run it in [Saga.Start].
	ID retrytype.ID
}

// ID returns the ID of the saga with the given scope, whether or not it has started. In a step, scope
// may be that of [retryproof.AttemptFromContext].
func (s *Saga[T, S]) ID(scope retrytype.Scope) retrytype.ID {
	return s.core.id(scope)
}

func (s *definition) id(scope retrytype.Scope) retrytype.ID {
	return s.root.ID(s.scopeOf(scope, ""))
}

// Get returns the saga with the given ID, or [retryproof.ErrNotFound]. It returns
// [retrytype.CodeResultExpired] once the saga has ended and its state has expired, as the result of an
// operation does, or was erased. It returns [retrytype.CodeUnknown] for a lost saga that [Saga.Restore]
// could not rebuild.
//
// Call it outside a transaction.
func (s *Saga[T, S]) Get(ctx context.Context, id retrytype.ID) (Record[S], error) {
	var state S
	record, err := s.core.get(ctx, id, &state)
	return withState(record, state), err
}

// get implements [Saga.Get]. It reads the saga's plan from its root, the record that stands for the
// whole saga, and then the record of each step that was reached. The saga's state is decoded into
// state, and the State of the result stays nil.
func (s *definition) get(ctx context.Context, id retrytype.ID, state any) (Record[any], error) {
	root, err := s.root.Get(ctx, id)
	if err != nil {
		return Record[any]{}, err
	}
	if root.State == retrytype.StateVoid {
		return Record[any]{}, step.ErrLost
	}
	if root.Input.Position.Plan == nil { // the input has expired or was erased
		return Record[any]{}, step.ErrExpired
	}

	saga := Record[any]{ID: root.ID, Scope: root.Scope}
	saga.Scope.Parent = "" // as the application passed it to Start

	config := extend.Config(s.client)
	ctx, cancel := config.Clock.WithTimeout(ctx, config.Timeout)
	defer cancel()

	var latest *engine.Record // the last record that has not expired
	var optional string       // the undo of the latest step, which has a record only if it is owed
	ids := map[string]retrytype.ID{}
	// Survey walks through the plan, and calls this function for the state of each step that it
	// reaches.
	status, steps, err := root.Input.Position.Survey(func(name string) (retrytype.State, error) {
		// This release may lack the step, so its record is read without its operation.
		ids[name] = unwrap.Control(s.client).IDs.OfStep(root.Scope, step.Operation(s.name, name))
		record, err := engine.FindRecord(ctx, unwrap.Control(s.client).DB, config.Service, ids[name])
		switch {
		case err != nil:
			return "", err
		case record == nil && name == optional:
			return "", nil
		case record == nil:
			return "", engine.ErrNotFound
		}

		if record.Input != nil {
			latest = record
		}
		optional = root.Input.Position.OwnUndo(name)
		return record.State, nil
	})
	if err != nil {
		return Record[any]{}, err
	}
	if latest == nil {
		return Record[any]{}, step.ErrExpired
	}

	at, _ := step.PositionOf(latest.Input)
	saga.Status = Status(status)
	saga.Failure = failureOf(latest, at)
	saga.CancelRequested = at.CancelRequested || latest.CancelRequested
	for _, each := range steps {
		saga.Steps = append(saga.Steps, StepRecord{Name: each.Name, State: each.State, ID: ids[each.Name]})
	}
	return saga, s.decodeState(latest, state)
}

// failureOf returns why a saga is undone, or nil. latest is its last record, which has the position at.
func failureOf(latest *engine.Record, at step.Position) *retryproof.Failure {
	switch {
	case at.Undoing():
		return decodeFailure(at.Failure)
	case latest.State == engine.Void:
		return canceled()
	case latest.State == engine.Failed:
		expired := &retryproof.Failure{Message: "the failure's details are no longer stored"}
		return cmp.Or(decodeFailure(string(latest.Result)), expired)
	}
	return nil
}

func encodeFailure(failure *retryproof.Failure) string {
	data, _ := json.Marshal(failure) // its fields can always be encoded
	return string(data)
}

func decodeFailure(data string) (failure *retryproof.Failure) {
	_ = json.Unmarshal([]byte(data), &failure) // it is empty if nothing has failed
	return failure
}

// decodeState decodes the saga's latest state from the record of a step into state. That is the
// step's result if it has succeeded, and otherwise its input.
func (s *definition) decodeState(record *engine.Record, state any) error {
	if record.State != retrytype.StateSucceeded {
		return s.decodeInput(record.Input, state)
	}
	if len(record.Result) == 0 {
		return step.ErrExpired
	}
	return codec.DecodeInto(record.Result, state)
}
