package admin

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
)

// Saga is the progress of one saga of package saga.
type Saga struct {
	ID   retrytype.ID `json:"id"`
	Name string       `json:"name"`

	// Status is RUNNING, COMPLETED, COMPENSATING, COMPENSATED or UNDO_FAILED.
	Status string `json:"status"`

	// Steps lists the steps in order, followed by the undos that the saga needs.
	Steps []SagaStep `json:"steps"`
}

// SagaStep is one step or undo of a [Saga]. State is empty if the saga has not reached it. ID is
// also empty if the step ran in the transaction that started the saga. The other fields are as in
// [Request].
type SagaStep struct {
	Name       string          `json:"name"`
	Undo       bool            `json:"undo,omitempty"`
	ID         retrytype.ID    `json:"id,omitempty"`
	State      retrytype.State `json:"state,omitempty"`
	Stage      string          `json:"stage,omitempty"`
	LastError  string          `json:"last_error,omitempty"`
	FinishedAt time.Time       `json:"finished_at,omitzero"`
}

// addSaga sets r.Saga if g belongs to a saga. It needs none of the application's code.
func (a *Admin) addSaga(ctx context.Context, r *Request, g *engine.Guard) error {
	at, ofSaga := positionOf(g)
	if !ofSaga {
		return nil
	}
	in, err := step.Raw(g.Input)
	if err != nil {
		return err
	}
	r.Input = codec.Display(in.State)
	r.UncommittedReply = at.Reply

	records := map[string]Request{}
	status, steps, err := at.Survey(func(name string) (retrytype.State, error) {
		id := a.service.IDs.OfStep(g.Scope, step.Operation(at.Saga, name))
		record, err := engine.ReadRecord(ctx, a.service.DB, id)
		if err != nil || record == nil {
			return "", err
		}
		records[name] = a.requestOfGuard(record)
		return record.State, nil
	})
	if err != nil {
		return err
	}

	r.Saga = &Saga{ID: a.service.IDs.OfStep(g.Scope, at.Saga), Name: at.Saga, Status: status}
	for _, progress := range steps {
		record := records[progress.Name]
		r.Saga.Steps = append(r.Saga.Steps, SagaStep{
			Name:       progress.Name,
			Undo:       progress.Undo,
			ID:         record.ID,
			State:      progress.State,
			Stage:      record.Stage,
			LastError:  record.LastError,
			FinishedAt: record.FinishedAt,
		})
	}
	return nil
}

// positionOf returns where g belongs in its saga. A client can make any input look like that of a
// step, so the record's scope must agree.
func positionOf(g *engine.Guard) (step.Position, bool) {
	if g.Scope != step.Scope(g.Scope, g.Name) {
		return step.Position{}, false
	}
	return step.PositionOf(g.Input)
}

func undoesUncommittedStep(g *engine.Guard) bool {
	at, _ := positionOf(g)
	return at.Uncommitted()
}

func isSagaRoot(g *engine.Guard) bool {
	at, ofSaga := positionOf(g)
	return ofSaga && at.Step == ""
}
