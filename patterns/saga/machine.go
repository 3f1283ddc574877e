package saga

import (
	"cmp"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// Command is the next thing that a [Runner] must do for a saga.
type Command int

const (
	// Nothing is the [Command] for a saga that has finished: the [Runner] has nothing to do.
	Nothing Command = iota + 1
	// Wait is the [Command] to leave a saga until it is due, at Decision.Until.
	Wait
	// Act is the [Command] to record an attempt in the saga's log and then call the action or
	// compensation of Decision.Step.
	Act
	// Compensate is the [Command] to move the saga to COMPENSATING and undo the actions that were
	// started, because one was rejected or ran out of attempts.
	Compensate
	// Finish is the [Command] to record the saga's final state, Decision.To, because no action or
	// compensation is left to run.
	Finish
	// Incompatible is the [Command] for a saga whose stored log or state does not match its
	// definition: the [Runner] cannot continue, so it alerts an operator and checks again later.
	Incompatible
)

// Decision is what a [Runner] must do next for a saga, as computed by [Next].
type Decision struct {
	Command Command
	// Step is the index in Definition.Steps of the step to call. It is set if Command is Act.
	Step int
	// Cancel selects the step's compensation instead of its action. It applies if Command is Act.
	Cancel bool
	// To is the saga state to record. It is set if Command is Compensate or Finish.
	To State
	// Until is when the saga is next due. It is set if Command is Wait.
	Until time.Time
	// Problem describes how the saga's stored log differs from its definition if Command is
	// Incompatible, or which action failed if Command is Compensate.
	Problem string
}

// Next decides what a [Runner] must do next for the saga r. It is the saga state machine, a pure
// function shared by Runner, the simulator and the tests.
func Next(d Definition, r Record, now time.Time) Decision {
	if r.State.Final() {
		return Decision{Command: Nothing}
	}
	if problem := d.mismatch(r.ID, r.Log); problem != "" {
		return Decision{Command: Incompatible, Problem: problem}
	}

	var next Decision
	switch r.State {
	case Running:
		next = forward(d, r)
	case Compensating:
		next = backward(d, r)
	default:
		return Decision{Command: Incompatible, Problem: "the saga's stored state is not one that this version recognizes"}
	}

	if next.Command == Act && r.NextAt.After(now) {
		return Decision{Command: Wait, Until: r.NextAt}
	}
	return next
}

// forward returns the next decision for a RUNNING saga: call the first action that is not DONE,
// start compensation if that action was rejected or ran out of attempts, or finish if there is
// none.
func forward(d Definition, r Record) Decision {
	for i, s := range d.Steps {
		e, begun := r.Entry(s.Name, false)
		switch {
		case !begun:
			return Decision{Command: Act, Step: i}
		case e.State == Done:
			continue

		case e.State == Rejected:
			return Decision{Command: Compensate, To: Compensating, Problem: reasonOf(e)}
		case s.MaxAttempts > 0 && e.Attempts >= s.MaxAttempts:
			return Decision{
				Command: Compensate,
				To:      Compensating,
				Problem: reasonOf(e) + " after the last attempt",
			}
		}
		return Decision{Command: Act, Step: i}
	}
	return Decision{Command: Finish, To: Completed}
}

// backward returns the next decision for a COMPENSATING saga: compensate the last started step that
// has not been compensated yet, or finish if there is none. Even a rejected action is compensated,
// because an earlier attempt may have succeeded.
func backward(d Definition, r Record) Decision {
	for i, s := range slices.Backward(d.Steps) {
		action, begun := r.Entry(s.Name, false)
		if action.Undoable && s.Cancel == nil {
			return Decision{Command: Incompatible, Problem: "step " + s.Name + " had a Cancel function when it ran, and needs it now"}
		}
		if !begun || s.Cancel == nil {
			continue
		}
		if e, called := r.Entry(s.Name, true); !called || e.State != Done {
			return Decision{Command: Act, Step: i, Cancel: true}
		}
	}
	return Decision{Command: Finish, To: Compensated}
}

// inDoubt returns the name of a step that has no compensation and whose action has started but has
// neither succeeded nor been rejected, or "" if there is none. Such a step makes [Runner.Cancel]
// fail, because the action's effect could not be undone.
func inDoubt(d Definition, r Record) string {
	for _, s := range d.Steps {
		e, begun := r.Entry(s.Name, false)
		if begun && s.Cancel == nil && e.State != Done && e.State != Rejected {
			return s.Name
		}
	}
	return ""
}

func reasonOf(e Entry) string {
	return clip.Text(
		"step "+e.Step+" is "+string(e.State)+" ("+string(e.Code)+"): "+e.Message,
		clip.Reason,
	)
}

// begin returns a copy of the saga r with a new STARTED attempt logged for the action or
// compensation that the Decision next selects. It also returns the index of that log entry.
func begin(d Definition, r Record, next Decision, now time.Time) (Record, int) {
	r = r.Clone()
	s := d.Steps[next.Step]
	i := r.index(s.Name, next.Cancel)
	if i < 0 {
		key := s.ActionKey(r.ID)
		if next.Cancel {
			key = s.CancelKey(r.ID)
		}
		i = len(r.Log)
		r.Log = append(r.Log, Entry{Step: s.Name, Cancel: next.Cancel, Key: key, StartedAt: now})
	}

	e := &r.Log[i]
	e.State, e.UpdatedAt = Started, now
	e.Undoable = e.Undoable || !next.Cancel && s.Cancel != nil
	e.Attempts++
	return r, i
}

// conclude returns a copy of the saga r with the outcome of an attempt (result and err) recorded in
// log entry i. definite is true if the attempt succeeded or an action was permanently rejected, so
// that the saga can continue without backoff.
func conclude(r Record, i int, result []byte, err error, now time.Time) (after Record, definite bool) {
	r = r.Clone()
	e := &r.Log[i]
	e.UpdatedAt, e.Code, e.Message = now, "", ""
	if err != nil {
		e.Code = retrytype.Code(clip.Text(string(retrytype.CodeOf(err)), clip.Reason))
		e.Message = clip.Text(err.Error(), clip.Reason)
	}

	failure, failed := core.Stated[*retryproof.Failure](err)
	switch {
	case err == nil:
		e.State = Done
		if e.ResultDropped = len(result) > MaxResultBytes; !e.ResultDropped {
			e.Result = slices.Clone(result)
		}
		return r, true

	case failed && !e.Cancel:
		e.State, e.Code = Rejected, retrytype.Code(clip.Text(cmp.Or(failure.Code, string(e.Code)), clip.Reason))
		return r, true

	case failed, core.IsStated[*core.NoEffect](err):
		e.State = NotDone

	default:
		e.State = Unknown
	}
	return r, false
}

// alertDue reports whether an unfinished action or compensation needs an alert: the first is due
// when e.Attempts reaches the alert threshold (the parameter after), and another whenever the count
// has doubled. It uses stored counts, so a crash does not lose an alert.
func alertDue(e Entry, after int) bool {
	return e.State != Done && e.State != Rejected && e.Attempts >= after &&
		(e.Alerted == 0 || e.Attempts/2 >= e.Alerted)
}
