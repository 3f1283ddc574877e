package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
)

// Saga is the progress of one saga of package saga.
type Saga struct {
	ID   retrytype.ID `json:"id"`
	Name string       `json:"name"`

	// Status is RUNNING, COMPLETED, UNDOING, UNDONE or UNDO_FAILED.
	Status string `json:"status"`

	// SettledByHand reports that the status is UNDO_FAILED, but an operator has settled every failed undo.
	SettledByHand bool `json:"settled_by_hand,omitempty"`

	Caller string        `json:"caller"`
	Key    retrytype.Key `json:"key"`

	// StartedAt and EndedAt are set only by [Admin.Sagas].
	StartedAt time.Time `json:"started_at,omitzero"`
	EndedAt   time.Time `json:"ended_at,omitzero"`

	// CancelRequested reports that the saga was asked to stop. Steps lists the steps in order, followed by
	// the undos that the saga needs. Both are set only by [Admin.Request].
	CancelRequested bool       `json:"cancel_requested,omitempty"`
	Steps           []SagaStep `json:"steps,omitempty"`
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
	Next       Next            `json:"next,omitzero"`

	Owed          bool `json:"owed,omitempty"`
	SettledByHand bool `json:"settled_by_hand,omitempty"`
}

// anyStatus selects the sagas of every status.
const anyStatus = "ANY"

var sagaStatuses = []string{step.Running, step.Undoing, step.UndoFailed, step.Completed, step.Undone}

// Sagas lists the sagas with a status, newest first. status is as in [Saga] or ANY, and defaults to RUNNING.
// Filter.Name selects the name of a saga, and Contains searches the ID, caller and key.
//
// The sagas that [retryproof.Client.Run] has not picked up yet come first, oldest first. A saga stays under
// UNDO_FAILED while an owed undo is called again. To stop one, submit [Cancel] with its ID.
func (a *Admin) Sagas(ctx context.Context, status string, f Filter) (Page[Saga], error) {
	status = strings.ToUpper(cmp.Or(status, step.Running))
	statuses := []string{status}
	if status == anyStatus {
		statuses = sagaStatuses
	} else if !slices.Contains(sagaStatuses, status) {
		return Page[Saga]{}, invalid("the status of a saga must be ANY or one of %s", strings.Join(sagaStatuses, ", "))
	}
	p, err := newPager[Saga](f)
	if err != nil {
		return Page[Saga]{}, err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	offer := func(root *engine.Record, at scheduler.Cursor) bool {
		saga := Saga{
			ID:        root.ID,
			Name:      root.Name,
			Status:    root.SagaStatus,
			Caller:    root.Scope.Caller,
			Key:       root.Scope.Key,
			StartedAt: root.CreatedAt,
		}
		if !root.SagaIsOpen() {
			saga.EndedAt = root.UpdatedAt
		}

		position := cursorAt(at)
		position.Name = saga.Name // for Filter.Name

		// A saga that is picked up during the scan is read twice.
		listed := func(other Saga) bool { return other.ID == saga.ID }
		if !slices.Contains(statuses, saga.Status) || slices.ContainsFunc(p.Items, listed) {
			return p.pass(position)
		}
		return p.offer(saga, position, candidate{
			ids:   []string{string(saga.ID), string(saga.Key), saga.Caller},
			owner: ownerOf(root),
		})
	}

	if f.After == "" || p.last.Stage == scheduler.Waiting {
		if err := a.addNewSagas(ctx, p, offer); err != nil {
			return p.Page, err
		}
	}
	if p.Next == "" {
		if err := engine.EachSaga(ctx, a.service.DB, a.service.Name, statuses, p.last.position(), offer); err != nil {
			return p.Page, err
		}
	}

	for i, saga := range p.Items {
		if p.Items[i].SettledByHand, err = a.isSettled(ctx, saga.ID, saga.Status); err != nil {
			return p.Page, err
		}
	}
	return p.Page, nil
}

// addNewSagas offers the sagas that no worker has picked up, as while their queues are paused. The index
// by status lacks those. The page's cursor has the stage "waiting" until it has passed them all.
func (a *Admin) addNewSagas(ctx context.Context, p *pager[Saga], offer func(*engine.Record, scheduler.Cursor) bool) error {
	queues, err := a.service.Queues(ctx)
	if err != nil {
		return err
	}
	survey := engine.Survey{Service: a.service.Name, Names: sagaNames(queues), After: p.last.position()}
	if len(survey.Names) == 0 {
		return nil
	}

	p.stage = scheduler.Waiting
	_, err = survey.Run(ctx, engine.WithoutInputs(a.service.DB), func(root *engine.Record, at scheduler.Cursor) scheduler.Visit {
		if !offer(root, at) {
			return scheduler.Stop
		}
		return scheduler.Wanted
	})
	p.stage, p.last = "", cursor{}
	return err
}

// sagaNames returns the sorted names of the queues that hold the sagas' own records.
func sagaNames(queues []*control.Queue) (names []string) {
	for _, q := range queues {
		if q.Member.Kind == "saga" && q.Name == q.Member.Group {
			names = append(names, q.Name)
		}
	}
	slices.Sort(names)
	return names
}

// onlyStartsSaga reports whether rec is a saga's own record, on its way to a worker. The saga's current
// step stands for it in lists and counts.
func onlyStartsSaga(rec *engine.Record, stage scheduler.State) bool {
	return rec.SagaStatus != "" && stage != scheduler.Retrying && !needsOperator(stage)
}

// isSettled reports whether an operator has settled every failed undo of a saga. Only the undos store that.
func (a *Admin) isSettled(ctx context.Context, id retrytype.ID, status string) (bool, error) {
	if status != step.UndoFailed {
		return false, nil
	}
	root, err := engine.ReadRecord(ctx, a.service.DB, id)
	if err != nil || root == nil {
		return false, err
	}

	var r Request
	err = a.addSaga(ctx, &r, root)
	return r.SettledByHand, err
}

// markSettled sets SettledByHand for the sagas in a list.
func (a *Admin) markSettled(ctx context.Context, list []Request) error {
	for i, r := range list {
		settled, err := a.isSettled(ctx, r.ID, r.SagaStatus)
		if err != nil {
			return err
		}
		if settled {
			list[i].SettledByHand, list[i].Reason = true, settledReason
		}
	}
	return nil
}

const settledReason = "An undo had failed, and an operator has settled it by hand."

// SagaStatuses returns the choices of the filter for sagas.
func (*view) SagaStatuses() []string { return append([]string{anyStatus}, sagaStatuses...) }

// showSagaStatus makes r describe the saga whose root record is root. That record succeeds as soon as
// a worker picks it up, which says nothing about the saga.
func showSagaStatus(r *Request, root *engine.Record) {
	r.SagaStatus = root.SagaStatus
	r.State = ""
	r.Attempts = 0
	r.FirstCallAt = time.Time{}
	if root.State.Final() && root.SagaIsOpen() {
		r.Stage = ""
		r.FinishedAt = time.Time{}
	}

	switch root.SagaStatus {
	case step.Undone:
		r.Reason = "A step failed or the saga was canceled, so the saga was undone."
	case step.UndoFailed:
		r.Reason = "An undo has not succeeded. It is owed unless an operator has settled it by hand."
	}
}

// foldSteps replaces the steps among the results of a search with one row for their saga. matches
// reports whether the search finds a saga by its own record, on this page or another.
func (a *Admin) foldSteps(ctx context.Context, results []Request, matches func(root *engine.Record) bool) ([]Request, error) {
	listed := map[retrytype.ID]bool{}
	for _, r := range results {
		listed[r.ID] = true
	}

	folded := []Request{}
	for _, r := range results {
		if r.SagaID == "" {
			folded = append(folded, r)
			continue
		}
		if listed[r.SagaID] {
			continue
		}

		root, err := engine.ReadRecord(ctx, a.service.DB, r.SagaID)
		if err != nil {
			return nil, err
		}
		if root == nil || root.SagaStatus == "" { // an owed undo can outlive its saga
			folded = append(folded, r)
			continue
		}

		listed[root.ID] = true
		if !matches(root) {
			saga := a.requestOfOperation(root)
			saga.Summary = r.Summary
			folded = append(folded, saga)
		}
	}
	return folded, a.markSettled(ctx, folded)
}

// isStep reports whether rec is a step or an undo of a saga.
func isStep(rec *engine.Record) bool {
	return rec.SagaStatus == "" && rec.Scope == step.Scope(rec.Scope, rec.Name)
}

// addSaga adds the saga's status and the progress of its steps to r, if rec is the record of a saga
// or of one of its steps. It also offers [Cancel] for a saga that can still be stopped. It reads only
// stored records, so it needs none of the application's code.
func (a *Admin) addSaga(ctx context.Context, r *Request, rec *engine.Record) error {
	at, ofSaga := positionOf(rec)
	if !ofSaga {
		return nil
	}
	in, err := step.Raw(rec.Input)
	if err != nil {
		return err
	}
	r.Input = codec.Display(in.State)
	r.UncommittedReply = at.Reply

	r.Saga = &Saga{
		ID:     a.service.IDs.OfStep(rec.Scope, at.Saga),
		Name:   at.Saga,
		Caller: rec.Scope.Caller,
		Key:    rec.Scope.Key,
	}
	// Survey walks through the saga's plan, and calls this function for the state of each step that
	// it reaches. The records are kept for the list of steps below.
	records := map[string]Request{}
	read := func(name string) (retrytype.State, error) {
		id := a.service.IDs.OfStep(rec.Scope, step.Operation(at.Saga, name))
		record, err := engine.ReadRecord(ctx, a.service.DB, id)
		if err != nil || record == nil {
			return "", err
		}
		r.Saga.CancelRequested = r.Saga.CancelRequested || record.CancelRequested

		reached := a.requestOfOperation(record)
		if rec.SagaStatus != "" && !record.State.Final() { // the saga waits while this step's queue is stopped
			err = a.addQueue(ctx, &reached, record)
		}
		if err == nil && rec.SagaStatus != "" && record.Contested {
			err = a.addConflict(ctx, &reached)
		}
		records[name] = reached
		return record.State, err
	}
	status, steps, err := at.Survey(read)
	if err != nil {
		return err
	}

	// Survey stops at an undo that is running. But if an operator has called that one again, the later
	// undos have already run.
	for i, progress := range steps {
		if progress.Undo && progress.State == "" {
			if steps[i].State, err = read(progress.Name); err != nil {
				return err
			}
		}
	}

	// A saga cannot be canceled once a call without an undo has succeeded.
	tooLate := slices.ContainsFunc(steps, func(progress step.Progress) bool {
		return progress.State == engine.Succeeded && at.Irreversible(progress.Name)
	})
	if rec.SagaStatus == step.Running && !tooLate && !r.Saga.CancelRequested {
		r.Actions = append(r.Actions, Cancel)
	}

	r.Saga.Status = status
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
			Next:       record.Next,

			Owed:          record.Owed,
			SettledByHand: record.SettledByHand,
		})
	}

	unsettled := func(each SagaStep) bool { return each.Undo && each.State != engine.Succeeded && !each.SettledByHand }
	r.Saga.SettledByHand = status == step.UndoFailed && !slices.ContainsFunc(r.Saga.Steps, unsettled)
	if rec.SagaStatus != "" {
		r.Next = nextForSaga(r.Saga)
	}
	if rec.SagaStatus != "" && r.Saga.SettledByHand {
		r.SettledByHand, r.Reason = true, settledReason
	}
	return nil
}

// SagaStatus returns the word for where a saga stands.
func (*view) SagaStatus(s Saga) string {
	if s.SettledByHand {
		return settledStatus
	}
	return s.Status
}

// StepStatus returns the word for where a step that the saga has reached stands.
func (*view) StepStatus(s SagaStep) string {
	r := Request{State: s.State, SettledByHand: s.SettledByHand}
	if !s.State.Final() {
		r.Stage = s.Stage
	}
	return statusOf(r)
}

// positionOf returns where rec belongs in its saga, or false if it is not part of a saga. The position
// is stored in the record's input. A client could send an input that only looks like a step's, so
// positionOf first checks that the record has the scope that a saga would have given it.
func positionOf(rec *engine.Record) (step.Position, bool) {
	if rec.Scope != step.Scope(rec.Scope, rec.Name) {
		return step.Position{}, false
	}
	return step.PositionOf(rec.Input)
}

// undoesUncommittedStep reports whether rec is the undo of a saga's step whose Commit never succeeded.
// The undo's input then lacks whatever that Commit would have added.
func undoesUncommittedStep(rec *engine.Record) bool {
	at, _ := positionOf(rec)
	return at.Uncommitted()
}
