package step

import (
	"slices"

	"github.com/retryproof/retryproof/retrytype"
)

// Undoing reports whether the record is that of an undo.
func (p Position) Undoing() bool { return p.Failed != "" }

// Next returns the position that follows p once its step has ended. It reports false at the end of
// the saga.
func (p Position) Next(succeeded bool) (Position, bool) {
	var remaining []string
	switch {
	case p.Uncommitted():
		// This undo runs beside the sequence of the other undos, so nothing follows it.
	case p.Undoing(): // a failed undo does not stop the remaining ones
		undos := p.undosAfter(p.Failed)
		remaining = undos[slices.Index(undos, p.Step)+1:]
	case succeeded:
		remaining = p.StepsAfter(p.Step)
	default:
		p.Failed = p.Step
		remaining = p.undosAfter(p.Failed)
	}

	if len(remaining) == 0 {
		return Position{}, false
	}
	p.Step = remaining[0]
	return p, true
}

// StepsAfter returns the steps with a record that follow the named one, or all of them for "".
func (p Position) StepsAfter(name string) []string {
	var steps []string
	for _, entry := range p.Plan[p.index(name)+1:] {
		if !entry.Inline {
			steps = append(steps, entry.Name)
		}
	}
	return steps
}

// undosAfter returns the undos that follow the failure of the named step, in their order.
func (p Position) undosAfter(failed string) []string {
	var undos []string
	for _, entry := range slices.Backward(p.Plan[:p.index(failed)+1]) {
		// The failed step itself is undone only if its undo is safe whether or not it took effect.
		mayHaveEffect := entry.Name != failed || entry.Barrier
		if mayHaveEffect && entry.Undo != "" {
			undos = append(undos, entry.Undo)
		}
	}
	return undos
}

// OwnUndo returns the undo to run if the named step fails although its call has succeeded, or "" if
// there is none. It also returns "" for a step with Entry.Barrier, whose undo runs after any failure
// and so is among [Position.undosAfter].
func (p Position) OwnUndo(name string) string {
	i := p.index(name)
	if i < 0 || !p.Plan[i].Calls || p.Plan[i].Barrier {
		return ""
	}
	return p.Plan[i].Undo
}

// Uncommitted reports whether the record is the undo of a step whose Commit never succeeded.
func (p Position) Uncommitted() bool { return p.Undoing() && p.Step == p.OwnUndo(p.Failed) }

// Needed returns the steps and undos that may still follow p.
func (p Position) Needed() []string {
	if p.Undoing() {
		return p.undosAfter(p.Failed)
	}
	last := p.Plan[len(p.Plan)-1].Name
	return append(p.StepsAfter(p.Step), p.undosAfter(last)...)
}

// Opposite returns the steps to look for at their providers after the database has lost commits. If one
// of them has taken effect, the saga had already gone in the other direction than p shows. If p is a
// step, they are the undos that would follow its failure. If p is an undo, they are the steps that were
// skipped.
//
// After a cancel, they also include the canceled step itself. The exception is a step with
// Entry.Barrier, which is undone whether or not it took effect.
func (p Position) Opposite() []string {
	if p.Canceled && !p.HasBarrier(p.Failed) {
		// The canceled step seemed to have made no call, but a loss that was noticed later may hide
		// one.
		return append([]string{p.Failed}, p.StepsAfter(p.Failed)...)
	}
	if p.Undoing() {
		return p.StepsAfter(p.Failed)
	}
	return p.undosAfter(p.Step)
}

// Turn returns the position that the record of opposite would have had if the saga had gone the
// other way. opposite is an undo that follows the failure of p's step or, if p is an undo, one of
// the steps that were skipped.
func (p Position) Turn(opposite string) Position {
	if p.Undoing() {
		p.Failed = ""
	} else {
		p.Failed = p.Step
	}
	p.Step = opposite
	return p
}

// Undone returns the step that the undo at p reverses, or "" if p is not that of an undo.
func (p Position) Undone() string {
	for _, entry := range p.Plan {
		if p.Undoing() && entry.Undo == p.Step {
			return entry.Name
		}
	}
	return ""
}

// HasBarrier reports whether the undo of the named step is safe whether or not that step has taken
// effect, according to the plan with which the saga began.
func (p Position) HasBarrier(name string) bool {
	i := p.index(name)
	return i >= 0 && p.Plan[i].Barrier
}

// Irreversible reports whether the named step is a call without an undo.
func (p Position) Irreversible(name string) bool {
	i := p.index(name)
	return i >= 0 && p.Plan[i].Irreversible()
}

// Irreversible reports whether e is a call without an undo. After its success, a cancel is too late.
func (e Entry) Irreversible() bool { return e.Calls && e.Undo == "" }

// Stopping reports whether a request to cancel applies to the step at p.
func (p Position) Stopping() bool {
	if !p.CancelRequested || p.Undoing() {
		return false
	}
	return !p.TooLateToCancel()
}

// Forward reports whether the record is that of a step, rather than of an undo or the root.
func (p Position) Forward() bool { return p.Step != "" && !p.Undoing() }

// TooLateToCancel reports whether p is a step that follows a call without an undo.
func (p Position) TooLateToCancel() bool {
	i := p.index(p.Step)
	return i >= 0 && slices.ContainsFunc(p.Plan[:i], Entry.Irreversible)
}

// CallsRemain reports whether the step at p, or a later one, calls a provider.
func (p Position) CallsRemain() bool {
	return p.IsCall(p.Step) || slices.ContainsFunc(p.StepsAfter(p.Step), p.IsCall)
}

// Has reports whether the plan has the named step or undo.
func (p Position) Has(name string) bool {
	return slices.ContainsFunc(p.Plan, func(entry Entry) bool { return entry.Name == name || entry.Undo == name })
}

// IsCall reports whether the named step or undo called a provider when the saga began.
func (p Position) IsCall(name string) bool {
	return slices.ContainsFunc(p.Plan, func(entry Entry) bool {
		return entry.Name == name && entry.Calls || entry.Undo == name && entry.UndoCalls
	})
}

func (p Position) index(name string) int {
	return slices.IndexFunc(p.Plan, func(entry Entry) bool { return entry.Name == name })
}

// The states of a saga as a whole.
const (
	Running    = "RUNNING"
	Completed  = "COMPLETED"
	Undoing    = "UNDOING"
	Undone     = "UNDONE"
	UndoFailed = "UNDO_FAILED"
)

// Progress is how far one step has come.
type Progress struct {
	Name  string
	Undo  bool
	State retrytype.State // empty if the saga has not reached it
}

// Survey returns the state of the saga, and the progress of its steps and of the undos that it
// needs. read returns the state of a step's record. It is called in order, and only for steps that the
// saga has reached, so the result is consistent even while the saga advances. The exception is
// [Position.OwnUndo], for which read returns "" if there is no record.
func (p Position) Survey(read func(step string) (retrytype.State, error)) (string, []Progress, error) {
	var steps []Progress
	status, failed := Completed, ""
	for _, entry := range p.Plan {
		progress := Progress{Name: entry.Name}
		switch {
		case entry.Inline:
			progress.State = retrytype.StateSucceeded
		case status == Completed: // every step so far has succeeded, so the saga has reached this one
			state, err := read(entry.Name)
			if err != nil {
				return "", nil, err
			}
			progress.State = state
			if !state.Final() {
				status = Running
			} else if state != retrytype.StateSucceeded {
				status, failed = Undone, entry.Name
			}
		}
		steps = append(steps, progress)
	}

	var own retrytype.State
	if undo := p.OwnUndo(failed); undo != "" {
		var err error
		own, err = read(undo)
		if err != nil {
			return "", nil, err
		}
		if own != "" {
			steps = append(steps, Progress{Name: undo, Undo: true, State: own})
		}
	}

	for _, undo := range p.undosAfter(failed) {
		progress := Progress{Name: undo, Undo: true}
		if status != Undoing { // every earlier undo has ended
			state, err := read(undo)
			if err != nil {
				return "", nil, err
			}
			progress.State = state
			status = withUndo(status, state)
		}
		steps = append(steps, progress)
	}
	if own != "" {
		status = withUndo(status, own)
	}
	return status, steps, nil
}

// withUndo returns the status of a saga that also has an undo in the given state.
func withUndo(status string, undo retrytype.State) string {
	switch {
	case status == Undoing, !undo.Final():
		return Undoing
	case undo != retrytype.StateSucceeded:
		return UndoFailed
	}
	return status
}
