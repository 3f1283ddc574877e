package admin

// This file phrases what happens next to a piece of work. Nothing of it is stored, so it cannot outlive
// the facts that it rests on.

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
)

// Next is what happens next to a piece of work, and whether an operator has to act. Its texts are for
// display, and may change in any release.
type Next struct {
	Verdict       string `json:"verdict"` // such as "No action needed." or "Check with the provider."
	Text          string `json:"text"`
	NeedsOperator bool   `json:"needs_operator,omitempty"`
}

// noAction needs evidence about the work itself, so only [wait.next] returns it.
const noAction = "No action needed."

// ended does not say that all is well. Only the application knows whether a failed refund is still owed, for example.
func ended(text string) Next { return Next{Verdict: "No further attempt follows.", Text: text} }

func act(verdict string, sentences ...string) Next {
	return Next{Verdict: verdict, Text: join(sentences), NeedsOperator: true}
}

func join(sentences []string) string {
	return strings.Join(slices.DeleteFunc(sentences, func(s string) bool { return s == "" }), " ")
}

const (
	checkProvider = "Check with the provider."
	fixCause      = "Fix the cause of the error."
	notByHand     = "Do not do this work by hand meanwhile."
)

// nextForEnded returns Request.Next for a record in a final state.
func nextForEnded(r *Request, rec *engine.Record) Next {
	switch {
	case rec.NeedsReview && slices.Contains(r.Actions, CallAgain):
		return act("Try again or dismiss it.", r.Reason)
	case rec.NeedsReview:
		return act("Settle it by hand, then dismiss it.", r.Reason)
	case rec.State == engine.Succeeded:
		return ended("It has succeeded.")
	case r.Reason != "":
		return ended(r.Reason)
	case rec.Job && rec.State == engine.Void && control.CancelWarning(rec) != "":
		return ended("It was canceled. " + sentence(control.CancelWarning(rec)))
	case rec.State == engine.Failed && !r.deadline.IsZero():
		return ended(reasonForFailure(rec))
	case rec.State == engine.Failed && rec.API != engine.APIStart:
		return ended("It has failed, and a retry of the request gets the same failure.")
	case rec.State == engine.Failed:
		return ended("It has failed, and the application or an operator has handled that.")
	case rec.State == engine.Released:
		return ended("The call had no effect, so the caller may use the key again.")
	}
	return ended("It was ended without a result, and will not be attempted again.")
}

// nextForUnfinished returns Request.Next for an unfinished record whose queue is held back by causes. The
// first case that applies decides.
func (a *Admin) nextForUnfinished(r *Request, rec *engine.Record, causes []waitCause) Next {
	now := a.now()
	w := waitOf(r, slices.Concat(causes, a.reloadOf(rec)), now)
	plan := a.service.Plan(rec, nextAttemptAt(r, now))
	mayStillCall := rec.Leased(now, 0) || !rec.Idle() && !plan.Goal.Idle()

	switch {
	case r.Unreadable:
		return act("Deploy a release that can read it.", "The last release to attempt this work could not read it.", w.Text)
	case rec.Halted:
		return act("Check what Commit has saved.", rec.Explain(), "Nothing happens until you attempt or resolve it.")
	case r.ReplySaved:
		return act(fixCause, rec.Explain(), "The service keeps trying to record it, so do not repeat the call.", w.Text)
	case rec.Waiting(now):
		return w.next("The provider has accepted the call and has not decided yet, and the service waits for it.", w.Text)
	case rec.AwaitsClient():
		return waitOf(r, nil, now).next(rec.Explain())
	case !mayStillCall && rec.Idle():
		return act(checkProvider, r.Reason, "Nothing happens until you "+choices(r)+".", w.Text)
	case !mayStillCall && rec.GivenUp(): // until its next attempt, a tool cannot tell whether it has a Lookup
		return act(checkProvider, r.Reason, "It stays unknown until a lookup or a webhook finds its outcome, or you "+choices(r)+".", w.Text)
	case !mayStillCall:
		return act(checkProvider, r.Reason, "The service only looks the outcome up, until it is found or you "+choices(r)+".", w.Text)
	}
	return nextForRetried(r, rec, plan, w, now)
}

// nextForRetried returns Request.Next for a record that the service goes on with by itself, once the wait w allows it.
func nextForRetried(r *Request, rec *engine.Record, plan engine.Plan, w wait, now time.Time) Next {
	unknown := r.Stage == string(engine.StageUnknown)
	var doubt, warning string
	if !rec.Retries() { // a job or a free operation may run twice, so it needs neither
		if unknown || rec.State == engine.Unknown {
			doubt = r.Reason
		}
		if doubt != "" || r.Stage == string(scheduler.Retrying) {
			warning = notByHand
		}
	}
	if w.stopped && r.stopped {
		return w.next(r.Reason, "A worker still has to end it.", w.Text, warning)
	}
	if w.stopped {
		return w.next(doubt, w.Text, warning)
	}
	coming := describeStep(r, now)

	failingSince := rec.RetryingSince(now)
	if unknown && plan.At.IsZero() && r.LastError != "" { // no settled search will end the repetitions
		failingSince = rec.FirstCallAt
	}
	if !failingSince.IsZero() && now.Sub(failingSince) >= longRetryingAfter {
		return longFailing(r, now.Sub(failingSince), coming, w.Text, warning)
	}

	var search, escalation string
	if doubt != "" && !rec.EmptySince.IsZero() {
		search = "The provider's search has not found the call, but that does not rule it out yet."
	}
	if doubt != "" && !failingSince.IsZero() && !w.NeedsOperator {
		escalation = "If nothing changes, it needs an operator in " + span(longRetryingAfter-now.Sub(failingSince)) + "."
	}
	return w.next(doubt, search, coming, w.Text, escalation, warning)
}

// longFailing returns Request.Next for work that has been retried for the given time.
func longFailing(r *Request, elapsed time.Duration, sentences ...string) Next {
	if r.LastError == "" {
		return act("Check its workers.",
			"No attempt has recorded a result for "+span(elapsed)+", as when a worker is killed.", join(sentences))
	}
	return act(fixCause, "It has been failing for "+span(elapsed)+".", join(sentences))
}

// nextAttemptAt returns the earliest time of the next attempt at r.
func nextAttemptAt(r *Request, now time.Time) time.Time {
	if r.NextAttemptAt.After(now) {
		return r.NextAttemptAt
	}
	return now
}

// choices returns what an operator can decide about an unknown outcome, to follow "until you".
func choices(r *Request) string {
	if slices.Contains(r.Actions, CallAgain) {
		return "record its outcome or call again"
	}
	return "record its outcome"
}

// describeStep returns a sentence on what the service does next with the unfinished work r.
func describeStep(r *Request, now time.Time) string {
	when := "as soon as its turn comes"
	if at := cmp.Or(r.NextStepAt, r.NextAttemptAt); at.After(now) {
		when = "in " + span(at.Sub(now))
	}

	plainAttempt := r.NextStep == "" || r.NextStep == stepRun || r.NextStep == string(engine.StepFirstCall)
	switch {
	case r.Stage == string(scheduler.Running), r.Operation != "" && r.NextStep == "":
		return "An attempt is running."
	case !plainAttempt:
		return sentence(fmt.Sprintf("%s, the service will %s, because %s", when, r.NextStep, r.NextStepReason))
	case r.Stage == string(scheduler.Retrying):
		return "The last attempt did not succeed, and the next starts " + when + "."
	case r.Stage == string(scheduler.Scheduled):
		return "It is scheduled, and starts " + when + "."
	case isLate(r.NextAttemptAt, now):
		return ""
	}
	return "It starts " + when + "."
}

// nextForEntry returns Request.Next for work that is not an operation, such as a message.
func nextForEntry(r *Request, e scheduler.Entry, causes []waitCause, now time.Time) Next {
	w := waitOf(r, causes, now)
	if w.stopped {
		return w.next(w.Text)
	}

	coming := describeStep(r, now)
	if len(e.History) > 1 {
		if failing := now.Sub(e.History[0].EarliestAt()); failing >= longRetryingAfter {
			return longFailing(r, failing, coming, w.Text)
		}
	}
	return w.next(coming, w.Text)
}

// nextForSaga returns Request.Next for a saga, from the steps that it has reached.
func nextForSaga(saga *Saga) Next {
	for _, each := range saga.Steps {
		if each.Next.NeedsOperator {
			return act(fmt.Sprintf("The step %q needs you.", each.Name), each.Next.Text)
		}
	}

	switch saga.Status {
	case step.Completed:
		return ended("Every step has succeeded.")
	case step.Undone:
		return ended("A step failed or the saga was canceled, so the earlier steps were undone.")
	case step.UndoFailed:
		if saga.SettledByHand {
			return ended(settledReason + " Nothing is owed.")
		}
		return ended("An undo has failed.")
	}

	var undoing string
	if saga.Status == step.Undoing {
		undoing = "A step failed or the saga was canceled, so the earlier steps are being undone."
	}
	for _, each := range saga.Steps {
		if each.State != "" && !each.State.Final() {
			at := fmt.Sprintf("The saga is at the step %q.", each.Name)
			return Next{Verdict: each.Next.Verdict, Text: join([]string{undoing, at, each.Next.Text})}
		}
	}
	return Next{Verdict: "No step is under way.", Text: join([]string{undoing, "If that lasts, check the workers' log."})}
}

// Stopped reports whether the service makes no further call for the work on the page. Otherwise the
// reason that an operator cannot request one would seem to contradict the next step.
func (v *view) Stopped() bool {
	r := v.Data.(Request)
	return r.State.Final() || r.Next.Verdict == checkProvider
}

// StepToOpen returns the ID of the step that [nextForSaga] has named on the page, or "".
func (v *view) StepToOpen() retrytype.ID {
	if saga := v.Data.(Request).Saga; saga != nil {
		for _, each := range saga.Steps {
			if each.Next.NeedsOperator {
				return each.ID
			}
		}
	}
	return ""
}

// Tone returns the color of the sentence on what happens next.
func (*view) Tone(r Request) Tone {
	switch {
	case r.Next.NeedsOperator, r.Next.Verdict == delayed, r.Next.Verdict == overdue:
		return Warning
	case r.State == retrytype.StateSucceeded, r.SagaStatus == step.Completed:
		return Good
	case r.State.Final(), r.SagaStatus == step.Undone:
		return Neutral
	}
	return Info
}

// span formats a duration for an operator, such as "45 s", "20 min" or "3 h".
func span(d time.Duration) string {
	const day = 24 * time.Hour

	unit, name := time.Second, "s"
	switch {
	case d >= 2*day:
		unit, name = day, "days"
	case d >= 2*time.Hour:
		unit, name = time.Hour, "h"
	case d >= time.Minute:
		unit, name = time.Minute, "min"
	}
	return fmt.Sprintf("%d %s", d.Round(unit)/unit, name)
}
