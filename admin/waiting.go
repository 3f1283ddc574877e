package admin

// This file explains why the work in a queue does not get on. The overview and the work's page both
// show the result of [Admin.waitCauses], so they cannot disagree.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// A waitCause is one thing that holds back the work in a queue.
type waitCause struct {
	status string // such as "Paused"
	text   string // sentences about "its queue"
	holds  heldWork

	// verdict replaces "No action needed." on the work's page. It is empty for a normal wait.
	verdict       string
	needsOperator bool
}

// heldWork is the part of a queue's work that a [waitCause] applies to.
type heldWork int

const (
	everyAttempt heldWork = iota // no attempt starts
	everyCall                    // the work that has yet to call or search the provider
	dueCalls                     // the part of that work which only waits for its turn
)

const delayed = "It may be delayed."

// waitCauses returns all that holds back the work in q, because an operator who removes one cause expects the
// work to start. q must have its [addLoad] counts, and notRunning is as in [Status].
//
// Status.FailingQueues covers only this process. Every other cause needs only the database, because the
// console may run apart from the workers.
func (a *Admin) waitCauses(ctx context.Context, q *control.Queue, notRunning []string) ([]waitCause, error) {
	causes := pauseOf(q.Paused)
	if slices.Contains(notRunning, q.ID) {
		causes = append(causes, waitCause{
			status:        "Not running",
			text:          "No process has run its queue for five minutes. Call Client.Run in a program that defines it.",
			holds:         everyAttempt,
			verdict:       "Start a worker.",
			needsOperator: true,
		})
	}
	stopped := len(causes) > 0

	if q.Load.Throttled > 0 {
		causes = append(causes, waitCause{
			status:  "Throttled",
			text:    "The provider has throttled calls from its queue, so the service slows down to the provider's rate limit.",
			holds:   everyCall,
			verdict: delayed,
		})
	}
	if slices.Contains(a.service.FailingQueues(nil), q.ID) {
		causes = append(causes, waitCause{
			status:        "Failing",
			text:          "Every attempt in its queue is failing. The work that is being retried shows the error.",
			holds:         everyCall,
			verdict:       "Fix the failures in its queue.",
			needsOperator: true,
		})
	} else if q.Load.Failed >= failingJobs {
		causes = append(causes, waitCause{
			status:  "Errors",
			text:    "Several items in its queue have failed in the last 10 minutes. While attempts fail, the service makes fewer.",
			holds:   everyCall,
			verdict: delayed,
		})
	}
	if stopped || q.Load.Due == 0 {
		return causes, nil
	}

	limits, err := a.reachedLimits(ctx, q)
	if err != nil {
		return nil, err
	}

	// Failing or throttled calls leave a backlog too, which would make them look like normal load.
	hasBacklog := q.Load.Due > minBacklog && len(causes) == 0
	causes = append(causes, limits...)
	if hasBacklog {
		causes = append(causes, backlogOf(q))
	}
	return causes, nil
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

const pausedStatus = "Paused"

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

// minBacklog is how much other due work counts as a backlog. Less is usually started within one turn.
const minBacklog = 10

func backlogOf(q *control.Queue) waitCause {
	others := fmt.Sprint(q.Load.Due - 1)
	if q.Truncated {
		others = "at least " + others
	}
	text := "Its queue has a backlog: each due item takes turns with " + others + " others."
	return waitCause{status: "Backlog", text: text, holds: dueCalls}
}

// throttledFor is how long one throttled call slows down other calls: a pause of up to a minute, and
// then a minute at a lower rate.
const throttledFor = 2 * time.Minute

// throttledText is part of the stored error of a throttled call.
var throttledText = retryproof.Throttled(0).Error()

// addLoad counts the operation rec in q.Load.
func addLoad(q *control.Queue, rec *engine.Record, now time.Time) {
	if rec.State.Final() || rec.Idle() {
		return
	}
	if awaitsTurn(rec, now) {
		q.Load.Due++
	}

	lastError, age := rec.LastError(), now.Sub(rec.UpdatedAt)
	switch {
	case lastError == "", rec.Waiting(now), rec.GivenUp(), isEmptyLookup(lastError):
	case strings.Contains(lastError, throttledText):
		if age < throttledFor {
			q.Load.Throttled++
		}
	case age < failingWithin:
		q.Load.Failed++
	}
}

// awaitsTurn reports whether the next attempt at rec is due, and has not begun.
func awaitsTurn(rec *engine.Record, now time.Time) bool {
	return !rec.Idle() && !rec.Leased(now, 0) && !rec.Due().After(now)
}

// readWaitCauses is [Admin.waitCauses] for a queue with unfinished work that has not been counted yet.
func (a *Admin) readWaitCauses(ctx context.Context, q *control.Queue) ([]waitCause, error) {
	var topics []control.TopicStats
	switch q.Kind {
	case control.OutboxKind:
		topics = append(topics, control.TopicStats{OutboxEvents: 1})

	case manifest.Topic:
		topics = append(topics, control.TopicStats{Name: q.Name, OutboxEvents: 1})

	case operationKind:
		now := a.now()
		survey := engine.Survey{Service: a.service.Name, Names: []string{q.Name}}
		truncated, err := survey.Run(ctx, engine.WithoutInputs(a.service.DB), func(rec *engine.Record, _ scheduler.Cursor) scheduler.Visit {
			addLoad(q, rec, now)
			return scheduler.Passed
		})
		if err != nil {
			return nil, err
		}
		q.Truncated = len(truncated) > 0
	}

	notRunning, err := a.service.NotRunning(ctx, topics)
	if err != nil {
		return nil, err
	}
	return a.waitCauses(ctx, q, notRunning)
}

// A wait sums up the causes that apply to one piece of work. The zero value holds nothing back.
type wait struct {
	Next
	stopped bool // no attempt starts
}

// waitOf returns the wait of the unfinished work r. reach is the narrowest part of its queue that r belongs to.
func waitOf(r *Request, causes []waitCause, reach heldWork, now time.Time) wait {
	var w wait
	for _, cause := range causes {
		alreadyStarted := cause.holds == everyAttempt && r.Stage == string(scheduler.Running)
		if cause.holds > reach || alreadyStarted {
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
	if w.Verdict == "" {
		return calm(sentences...)
	}
	return Next{Verdict: w.Verdict, Text: join(sentences), NeedsOperator: w.NeedsOperator}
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
		holds:   everyCall,
		verdict: "It may be held.",
	}}
}

// waitOfOperation is [waitOf] for the unfinished record rec.
func (a *Admin) waitOfOperation(r *Request, rec *engine.Record, causes []waitCause, now time.Time) wait {
	reload := a.reloadOf(rec)
	if rec.Idle() {
		return waitOf(r, reload, everyCall, now)
	}
	if causes = slices.Concat(causes, reload); len(causes) == 0 {
		return wait{}
	}

	// Limits and failing calls do not delay an attempt that needs no provider.
	step := a.service.Plan(rec, nextAttemptAt(r, now)).Step
	switch {
	case !step.Calls() && step != engine.StepSearch && !rec.Leased(now, 0):
		return waitOf(r, causes, everyAttempt, now)
	case awaitsTurn(rec, now):
		return waitOf(r, causes, dueCalls, now)
	}
	return waitOf(r, causes, everyCall, now)
}
