package admin

// This file reports what the console can see of a queue whose work waits. It cannot see everything, such as
// a worker's circuit breaker, so the lack of a cause never makes overdue work harmless. The overview and
// the work's page both show the result of [Admin.waitCauses], so they cannot disagree.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// overdueAfter is how long work may be due before the console stops saying that no action is needed.
const overdueAfter = time.Minute

func isLate(due, now time.Time) bool { return !due.IsZero() && now.Sub(due) >= overdueAfter }

// A waitCause is one thing that holds back the work in a queue.
type waitCause struct {
	status string // such as "Paused"
	text   string // sentences about "its queue"
	holds  heldWork

	// verdict replaces "No action needed." on the work's page. It is empty for a normal wait.
	verdict       string
	needsOperator bool
}

// heldWork is the part of a queue's work that a [waitCause] applies to. Each part includes the later ones.
type heldWork int

const (
	allWork      heldWork = iota
	everyAttempt          // no attempt starts
	everyCall             // the work that is due, or has been attempted
	dueCalls              // the work that only waits for its turn
)

const (
	delayed = "It may be delayed."
	overdue = "It is overdue."
)

// waitCauses returns all that holds back the work in q, because an operator who removes one cause expects the
// work to start. q must have its Load. failing is as in Status.FailingQueues, which covers only this process.
// Every other cause needs only the database, because the console may run apart from the workers.
func (a *Admin) waitCauses(ctx context.Context, q *control.Queue, notRunning, failing bool) ([]waitCause, error) {
	causes := pauseOf(q.Paused)
	if notRunning {
		causes = append(causes, waitCause{
			status:        "Not running",
			text:          "No process has run its queue for five minutes. Call Client.Run in a program that defines it.",
			holds:         everyAttempt,
			verdict:       "Start a worker.",
			needsOperator: true,
		})
	}

	causes = append(causes, failuresOf(q.Load, failing, a.now())...)
	if !q.Paused && !notRunning && q.Load.Due > 0 && q.Kind == operationKind {
		limits, err := a.reachedLimits(ctx, q)
		if err != nil {
			return nil, err
		}
		causes = append(causes, limits...)
	}
	return append(causes, backlogOf(q, len(causes) > 0, a.now())...), nil
}

// pauseOf returns the cause for a paused queue, or none. It is the only cause that lists show.
func pauseOf(paused bool) []waitCause {
	if !paused {
		return nil
	}
	return []waitCause{{
		status:        pausedStatus,
		text:          "Its queue is paused, so no attempt starts until an operator resumes it.",
		holds:         everyAttempt,
		verdict:       "Resume its queue.",
		needsOperator: true,
	}}
}

const pausedStatus, overdueStatus = "Paused", "Overdue"

// failuresOf returns the cause for a queue's recent errors, or none. It quotes the latest, and leaves its
// meaning to the operator.
func failuresOf(load control.Load, failing bool, now time.Time) []waitCause {
	cause := waitCause{status: "Failing", holds: everyCall, needsOperator: true}
	errors := "In the last 10 minutes, its queue has had errors for " + plural(int64(load.Failed), "item") + "."
	switch {
	case load.InDoubt >= failingJobs && load.Failed > 0 && load.Due > 0:
		cause.verdict = "Pause its queue while the provider is down."
		cause.text = fmt.Sprintf("In the last hour, %d calls have ended as unknown, and each further call can add one. "+
			"Check the provider, and keep the queue paused while it is down.", load.InDoubt)
	case failing:
		cause.verdict, cause.text = "Fix the failures in its queue.", "Every attempt in its queue is failing."
	case load.Failed >= failingJobs:
		cause = waitCause{status: "Errors", text: errors, holds: everyCall, verdict: delayed}
	case load.Failed > 0 && isLate(load.DueSince, now):
		cause = waitCause{status: "Errors", text: errors, holds: dueCalls}
	default:
		return nil
	}

	if load.Failed > 0 {
		cause.text += fmt.Sprintf(" The latest error, %s ago: “%s”", span(now.Sub(load.FailedAt)), shorten(load.Error, maxSummary))
	}
	return []waitCause{cause}
}

// reachedLimits returns a cause for each of the application's own limits that the queue q has reached.
func (a *Admin) reachedLimits(ctx context.Context, q *control.Queue) (causes []waitCause, _ error) {
	limits, err := a.service.SharedLimits(ctx)
	if err != nil {
		return nil, err
	}
	if limit, limited := limits[q.Name]; limited {
		inUse, err := a.service.Scheduler.PlacesInUse(ctx, limit.Name)
		if err != nil {
			return nil, err
		}
		if inUse >= limit.Max {
			text := fmt.Sprintf("Its queue waits for a place in the shared limit “%s”, which is full (%d in use, Max %d).",
				limit.Name, inUse, limit.Max)
			causes = append(causes, waitCause{status: "Limit full", text: text, holds: dueCalls})
		}
	}

	atRate, err := a.service.Scheduler.RateLimited(ctx, q.Kind, q.Name)
	if atRate {
		causes = append(causes, waitCause{status: "Rate limit", text: "Its queue has reached its rate limit.", holds: dueCalls})
	}
	return causes, err
}

// minBacklog is how much due work is counted even if none is overdue. Less is usually started within one turn.
const minBacklog = 10

// backlogOf counts the due work in q, which explains nothing: a stalled queue has a backlog too. If some is
// overdue and not explained otherwise, it adds where to look.
func backlogOf(q *control.Queue, explained bool, now time.Time) []waitCause {
	late := isLate(q.Load.DueSince, now)
	if !late && q.Load.Due <= minBacklog {
		return nil
	}

	cause := waitCause{status: "Backlog", holds: dueCalls}
	if due := plural(int64(q.Load.Due), "item"); q.Load.Due > 0 && q.Truncated {
		cause.text = "Its queue has at least " + due + " due."
	} else if q.Load.Due > 0 { // the page of a message or an event has no count
		cause.text = "Its queue has " + due + " due."
	}
	if late {
		cause.status = overdueStatus
	}
	if late && !explained {
		cause.text = join([]string{cause.text, noCause})
	}
	return []waitCause{cause}
}

const noCause = "The console sees no cause. Check the workers' log, and the work under “Running” and “Retrying”: " +
	"a slow item occupies a worker, and a failing event or message blocks its ordering group."

// addDue counts unfinished work in load if it is due. Running work is not, because its lease moves that time.
func addDue(load *control.Load, due, now time.Time) {
	if !due.After(now) {
		load.Due++
		load.DueSince = earliest(load.DueSince, due)
	}
}

// inDoubtWithin is longer than failingWithin, because such calls are up to five minutes apart in an outage.
const inDoubtWithin = time.Hour

// addFailure counts the unfinished operation rec in load if its last call or attempt has recently ended badly.
func addFailure(load *control.Load, rec *engine.Record, now time.Time) {
	if rec.Waiting(now) || rec.Held || rec.AwaitsClient() {
		return
	}

	at, text := rec.UpdatedAt, rec.LastError()
	if rec.Stage(now) == engine.StageUnknown && rec.Repeat.Window == 0 && rec.SavedState == "" {
		// The provider does not deduplicate, so the call is not repeated, and later attempts are lookups.
		at, text = earliest(rec.DoubtUntil, rec.UpdatedAt), cmp.Or(rec.Explain(), "no result was recorded")
		if now.Sub(at) < inDoubtWithin {
			load.InDoubt++
		}
	} else if !rec.EmptySince.IsZero() { // an empty lookup is no error
		at = earliest(rec.DoubtUntil, rec.UpdatedAt)
	}

	if text != "" && now.Sub(at) < failingWithin {
		load.Failed++
		if at.After(load.FailedAt) {
			load.FailedAt, load.Error = at, text
		}
	}
}

// readWaitCauses is [Admin.waitCauses] for a queue that has not been counted yet, on behalf of one piece of
// work with the given due time and destination. The errors of other destinations say nothing about that work.
func (a *Admin) readWaitCauses(ctx context.Context, q *control.Queue, due time.Time, destination string) ([]waitCause, error) {
	if q.Kind == operationKind {
		now := a.now()
		survey := engine.Survey{Service: a.service.Name, Names: []string{q.Name}}
		truncated, err := survey.Run(ctx, engine.WithoutInputs(a.service.DB), func(rec *engine.Record, _ scheduler.Cursor) scheduler.Visit {
			addDue(&q.Load, rec.Due(), now)
			if rec.Destination == destination {
				addFailure(&q.Load, rec, now)
			}
			return scheduler.Passed
		})
		if err != nil {
			return nil, err
		}
		q.Truncated = len(truncated) > 0
	}
	q.Load.DueSince = due // another tenant's or destination's wait is no reason to expect one here

	failing := slices.Contains(a.service.FailingQueues(nil), q.ID) && (destination == "" || q.Load.Failed > 0)
	return a.waitCauses(ctx, q, q.Stopped, failing)
}

// reloadOf returns the cause for work that has come with a dump and is held for that, or may be once it is due.
func (a *Admin) reloadOf(rec *engine.Record) []waitCause {
	inherited := a.service.Scheduler.Restore.Loss().Inherited(rec.CreatedAt.Add(-rec.Age))
	if !inherited || rec.Retries() || rec.State != engine.Scheduled && !rec.Held {
		return nil
	}
	return []waitCause{{
		text: "It has come with a dump, whose original may make the same call. A call that could be a duplicate is held " +
			"until an operator runs retryproof admin restored, moved or copied.",
		holds:   allWork,
		verdict: "It may be held.",
	}}
}

// A wait sums up how long one piece of work has been due, and the causes that apply to it.
type wait struct {
	Next
	stopped bool // no attempt starts
}

// reachOf returns the narrowest part of its queue's work that r belongs to.
func reachOf(r *Request, now time.Time) heldWork {
	switch {
	case isLate(r.NextAttemptAt, now):
		return dueCalls
	case r.NextAttemptAt.IsZero(): // no attempt follows
		return allWork
	case r.Stage == string(scheduler.Scheduled), r.GivenUp && !r.looksUpNext:
		return everyAttempt
	case r.NextAttemptAt.After(now):
		return everyCall
	}
	return dueCalls
}

// waitOf returns the wait of the unfinished work r. If r is overdue it has a verdict, even without a cause.
func waitOf(r *Request, causes []waitCause, now time.Time) wait {
	var w wait
	if isLate(r.NextAttemptAt, now) {
		w.Verdict, w.Text = overdue, "It has been due for "+span(now.Sub(r.NextAttemptAt))+"."
	}
	for _, cause := range causes {
		alreadyStarted := cause.holds == everyAttempt && r.Stage == string(scheduler.Running) && !isLate(r.NextAttemptAt, now)
		if cause.holds > reachOf(r, now) || alreadyStarted {
			continue
		}

		w.stopped = w.stopped || cause.holds == everyAttempt
		w.Text = join([]string{w.Text, cause.text})
		if w.Verdict == "" || cause.needsOperator && !w.NeedsOperator {
			w.Verdict, w.NeedsOperator = cause.verdict, cause.needsOperator
		}
	}
	if !w.stopped {
		return w
	}

	// Starting the queue may not be enough.
	if left := r.NextAttemptAt.Sub(now); left > 0 && r.Stage == string(scheduler.Scheduled) {
		w.Text += " It is also scheduled for later, and is due in " + span(left) + "."
	} else if left > 0 {
		w.Text += " Its next attempt is also not due for another " + span(left) + "."
	}
	if !r.deadline.IsZero() && !now.Before(r.deadline) {
		w.Text += " Its deadline has passed, so no call starts even then."
	}
	return w
}

// next returns the wait's verdict with the given sentences, for work that itself needs no operator.
func (w wait) next(sentences ...string) Next {
	return Next{Verdict: cmp.Or(w.Verdict, noAction), Text: join(sentences), NeedsOperator: w.NeedsOperator}
}
