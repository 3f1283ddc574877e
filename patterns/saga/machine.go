package saga

import (
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/clip"
)

// Command is the next thing that a runner must do for a saga.
type Command int

const (
	// Nothing means that the saga is final.
	Nothing Command = iota + 1
	// Wait means that the saga is not due until Decision.Until.
	Wait
	// Act logs and then calls Decision.Step.
	Act
	// Compensate starts undoing the started actions.
	Compensate
	// Finish records the final state Decision.To.
	Finish
	// Incompatible means that the log does not match the definition and needs an operator.
	Incompatible
)

// Decision is the result of [Next].
type Decision struct {
	Command Command
	// Step is the index in Definition.Steps of the step to call (Act).
	Step int
	// Cancel selects the step's compensation instead of its action (Act).
	Cancel bool
	// To is the state to record (Compensate, Finish).
	To State
	// Until is when the saga is due (Wait).
	Until time.Time
	// Problem describes the mismatch (Incompatible) or the failure (Compensate).
	Problem string
}

// Next is the saga state machine. It is a pure function shared by the runner, the simulator and
// the tests.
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
		return Decision{Command: Incompatible, Problem: "invalid saga state"}
	}

	if next.Command == Act && r.NextAt.After(now) {
		return Decision{Command: Wait, Until: r.NextAt}
	}
	return next
}

// forward finds the first action that is not DONE.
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

// backward finds the last step whose compensation is not DONE. Every started action is compensated
// regardless of its outcome; see the package documentation.
func backward(d Definition, r Record) Decision {
	for i, s := range slices.Backward(d.Steps) {
		if _, begun := r.Entry(s.Name, false); !begun || s.Cancel == nil {
			continue
		}
		if e, called := r.Entry(s.Name, true); !called || e.State != Done {
			return Decision{Command: Act, Step: i, Cancel: true}
		}
	}
	return Decision{Command: Finish, To: Compensated}
}

// inDoubt returns the name of a step that has neither a known outcome nor a compensation, or "".
// Such a step blocks cancellation.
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

// begin returns a copy of r with a new STARTED attempt, and the index of its log entry.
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
	e.Attempts++
	return r, i
}

// conclude returns a copy of r with the outcome of the last attempt. If the outcome is definite,
// the saga continues without backoff.
func conclude(r Record, i int, result []byte, err error, now time.Time) (after Record, definite bool) {
	r = r.Clone()
	e := &r.Log[i]
	e.UpdatedAt, e.Code, e.Message = now, "", ""
	if err != nil {
		e.Code = retryproof.Code(clip.Text(string(retryproof.CodeOf(err)), clip.Reason))
		e.Message = clip.Text(err.Error(), clip.Reason)
	}

	switch retryproof.OutcomeOf(err) {
	case retryproof.Done:
		e.State = Done
		if e.ResultDropped = len(result) > MaxResultBytes; !e.ResultDropped {
			e.Result = slices.Clone(result)
		}
		return r, true

	case retryproof.NotDone:
		e.State = NotDone
		if !e.Cancel && Permanent(err) {
			e.State = Rejected
			return r, true
		}

	default:
		e.State = Unknown
	}
	return r, false
}

// alertDue reports whether the attempt count has reached after or doubled since the last alert. It
// uses stored counts, so a crash during that attempt does not lose the alert.
func alertDue(e Entry, after int) bool {
	return e.State != Done && e.State != Rejected && e.Attempts >= after &&
		(e.Alerted == 0 || e.Attempts/2 >= e.Alerted)
}

// transientCodes are the codes of NotDone errors that are worth retrying.
var transientCodes = []retryproof.Code{
	"",
	retryproof.CodeConflict,
	retryproof.CodeInProgress,
	retryproof.CodeReadOnly,
	retryproof.CodeTooLate,
	retryproof.CodeRateLimited,
	retryproof.CodeUnavailable,
	retryproof.CodeUnknown,
}

// Permanent reports whether a retry cannot succeed: err is NotDone and has a code other than
// conflict, in-progress, read-only, too-late, rate-limited, unavailable or unknown. Application
// codes such as "card-declined" are permanent.
func Permanent(err error) bool {
	return retryproof.OutcomeOf(err) == retryproof.NotDone &&
		!slices.Contains(transientCodes, retryproof.CodeOf(err))
}
