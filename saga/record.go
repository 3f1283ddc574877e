package saga

import (
	"context"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
)

// Status is how far a saga has come.
type Status string

// The statuses of a saga.
const (
	Running      Status = step.Running      // no step has failed, and some remain
	Completed    Status = step.Completed    // every step has succeeded
	Compensating Status = step.Compensating // a step has failed, and undos remain
	Compensated  Status = step.Compensated  // a step has failed, and every undo has succeeded
	UndoFailed   Status = step.UndoFailed   // an undo is owed, or an operator has settled it by hand
)

// Record is the stored progress of one saga.
type Record[S any] struct {
	ID     retrytype.ID
	Scope  retrytype.Scope // as passed to [Saga.Start]
	Status Status

	// State is the saga's state after its latest finished step.
	State S

	// Failure is why the saga is undone. Its Code is "canceled" if an operator has canceled a step.
	// It is nil while the saga is running, and once it has completed.
	Failure *retryproof.Failure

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
	return s.root.ID(s.scopeOf(scope, ""))
}

// Get returns the saga with the given ID, or [retrytype.CodeNotFound]. It returns
// [retrytype.CodeResultExpired] once the state has expired, as the input and result of an operation
// do, or was erased, and [retrytype.CodeUnknown] for a lost saga that [Saga.Restore] could not rebuild.
// Call it outside a transaction.
func (s *Saga[T, S]) Get(ctx context.Context, id retrytype.ID) (Record[S], error) {
	root, err := s.root.Get(ctx, id)
	if err != nil {
		return Record[S]{}, err
	}
	if root.State == retrytype.StateVoid {
		return Record[S]{}, errLost
	}
	if root.Input.Position.Plan == nil {
		return Record[S]{}, errExpired
	}

	saga := Record[S]{ID: root.ID, Scope: root.Scope}
	saga.Scope.Parent = ""

	var latest retryproof.Record[[]byte]
	var optional string // the undo of the latest step, which has a record only if it is owed
	ids := map[string]retrytype.ID{}
	status, steps, err := root.Input.Position.Survey(func(name string) (retrytype.State, error) {
		// This release may lack the step, so its record is read without its operation.
		ids[name] = s.client.Control().IDs.OfStep(root.Scope, step.Operation(s.name, name))
		record, err := s.client.Record(ctx, ids[name])
		if retrytype.CodeOf(err) == retrytype.CodeNotFound && name == optional {
			return "", nil
		}
		if err != nil {
			return "", err
		}

		latest = record
		optional = root.Input.Position.OwnUndo(name)
		if saga.Failure == nil {
			saga.Failure = failureOf(record)
		}
		return record.State, nil
	})
	if err != nil {
		return Record[S]{}, err
	}

	saga.Status = Status(status)
	for _, each := range steps {
		saga.Steps = append(saga.Steps, StepRecord{Name: each.Name, State: each.State, ID: ids[each.Name]})
	}
	saga.State, err = stateOf[S](latest)
	return saga, err
}

var errExpired = &retrytype.Error{
	Outcome: retrytype.Done,
	Code:    retrytype.CodeResultExpired,
	Message: "the saga was started, but its state is no longer stored",
}

func failureOf(record retryproof.Record[[]byte]) *retryproof.Failure {
	if record.State == retrytype.StateVoid {
		return &retryproof.Failure{Code: "canceled", Message: "an operator canceled the step"}
	}
	return record.Failure
}

// stateOf returns the newest state in the record of a step.
func stateOf[S any](record retryproof.Record[[]byte]) (S, error) {
	var zero S
	if record.State == retrytype.StateSucceeded {
		if record.Result == "" {
			return zero, errExpired
		}
		return codec.Decode[S]([]byte(record.Result))
	}

	if record.Input == nil {
		return zero, errExpired
	}
	in, err := codec.Decode[step.Input[S]](record.Input)
	return in.State, err
}
