package admin

// This file tells what has happened to a piece of work, and where its time went.

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/step"
)

// The values of Evidence.Kind that [Admin.Request] adds to the stored ones.
const (
	attemptKind = "attempt"
	pauseKind   = control.Pause
	resumeKind  = control.Resume
)

func evidenceOf(attempts []scheduler.Attempt) (entries []Evidence) {
	for i, attempt := range attempts {
		overtaken := attempt.Error == "" && attempt.End == "" && i < len(attempts)-1
		entries = append(entries, Evidence{
			Kind:        attemptKind,
			Detail:      attempt.Error,
			At:          attempt.At,
			Failed:      attempt.Error != "" || attempt.End == scheduler.EndError,
			Interrupted: attempt.End == scheduler.EndInterrupted || overtaken,
		})
	}
	return entries
}

// isLookup reports whether the stored error of an attempt shows that it only searched the provider.
func isLookup(stored string) bool { return strings.HasPrefix(stored, "lookup: ") }

func isEmptyLookup(stored string) bool {
	return isLookup(stored) && strings.Contains(stored, engine.ErrNotAtProvider.Error())
}

// noticeable is the shortest wait that the console explains.
const noticeable = 10 * time.Second

// addHistory adds the attempts at rec and the pauses of its queue to r.Evidence, and sets r.Delay.
func (a *Admin) addHistory(ctx context.Context, r *Request, rec *engine.Record) error {
	attempts := rec.Timeline()
	entries := evidenceOf(attempts)
	leaseExpired := !rec.State.Final() && rec.Owner != "" && !rec.Leased(a.now(), 0)
	if last := len(entries) - 1; leaseExpired && last >= 0 && !entries[last].Failed {
		entries[last].Interrupted = true // although no other attempt has taken over yet
	}
	r.Evidence = append(entries, r.Evidence...)

	due, end := rec.CreatedAt, cmp.Or(r.FinishedAt, a.now())
	if rec.StartAt.After(due) {
		due = rec.StartAt
	}
	var pauses []Evidence
	if rec.API == engine.APIStart && end.Sub(due) >= noticeable {
		var err error
		pauses, err = a.pausesOf(ctx, control.QueueID(operationKind, rec.Name), due, end)
		if err != nil {
			return err
		}
	}

	r.Evidence = append(r.Evidence, pauses...)
	slices.SortStableFunc(r.Evidence, func(a, b Evidence) int { return a.At.Compare(b.At) })
	if rec.State == engine.Succeeded {
		r.Delay = explainDelay(r, attempts, pauses)
	}
	return nil
}

// maxActionsRead limits the search of the audit log for a queue's pauses.
const maxActionsRead = 2000

// pausesOf returns the operators' actions that kept a queue paused between two times, oldest first.
func (a *Admin) pausesOf(ctx context.Context, queueID string, from, to time.Time) ([]Evidence, error) {
	var entries []Evidence
	read := 0
	err := a.service.ActionsBefore(ctx, to, func(row *control.Action) bool {
		read++
		steers := row.Kind == control.Pause || row.Kind == control.Resume
		if !steers || row.Name != queueID || row.Status != control.Done || row.Detail == control.Unchanged {
			return read < maxActionsRead
		}

		// The last action before the period decides how it began.
		earlier := row.CreatedAt.Before(from)
		if !earlier || row.Kind == control.Pause {
			entries = append(entries, Evidence{Kind: row.Kind, Actor: row.Actor, Detail: row.Reason, At: row.CreatedAt})
		}
		return !earlier && read < maxActionsRead
	})
	slices.Reverse(entries)
	return entries, err
}

// pausedFor returns how long a queue was paused between two times.
func pausedFor(pauses []Evidence, from, to time.Time) (total time.Duration) {
	for i, entry := range pauses {
		start, end := entry.At, to
		if start.Before(from) {
			start = from
		}
		if i+1 < len(pauses) && pauses[i+1].At.Before(to) {
			end = pauses[i+1].At
		}
		if entry.Kind == pauseKind && end.After(start) {
			total += end.Sub(start)
		}
	}
	return total
}

// explainDelay returns Request.Delay for work that has succeeded. It divides the time from creation to
// success at the scheduled time, the first attempt and the last attempt.
func explainDelay(r *Request, attempts []scheduler.Attempt, pauses []Evidence) string {
	total := r.FinishedAt.Sub(r.CreatedAt)
	if total < noticeable {
		return ""
	}

	// A restart resets the record's times, so they cannot show where the time before it went.
	for _, e := range slices.Backward(r.Evidence) {
		if e.Kind == engine.EvidenceAction && control.Restarts(e.Detail) {
			return fmt.Sprintf("It succeeded after %s. An operator had to set it going again, %s after it was created.",
				span(total), span(e.At.Sub(r.CreatedAt)))
		}
	}

	first := cmp.Or(r.FirstCallAt, r.CreatedAt)
	if len(attempts) > 0 && attempts[0].EarliestAt().Before(first) {
		first = attempts[0].EarliestAt()
	}
	due := r.CreatedAt
	if r.ScheduledAt.After(due) {
		due = earliest(r.ScheduledAt, first) // an operator may have run it early
	}

	// The rest of the time belongs to the last attempt, which is the first if there is no timeline. But if
	// the outcome was ever in doubt, it belongs to the first call that may have taken effect.
	last, rest := first, "its last attempt ran for %s"
	if slices.ContainsFunc(r.Evidence, func(e Evidence) bool { return e.Kind == engine.EvidenceResolution }) {
		last, rest = cmp.Or(r.FirstCallAt, first), "its outcome was not known for %s"
	} else if len(attempts) > 0 {
		last = attempts[len(attempts)-1].At
	}
	failures := 0
	for _, attempt := range attempts {
		if attempt.End == scheduler.EndError && attempt.At.Before(last) {
			failures++
		}
	}

	var causes []string
	add := func(d time.Duration, format string) {
		if d >= max(noticeable/2, total/20) {
			causes = append(causes, fmt.Sprintf(format, span(d)))
		}
	}
	pausedBefore, pausedBetween := pausedFor(pauses, due, first), pausedFor(pauses, first, last)
	add(due.Sub(r.CreatedAt), "the application had scheduled it for %s later")
	add(pausedBefore+pausedBetween, "its queue was paused for %s")
	add(first.Sub(due)-pausedBefore, "it waited %s for a worker (a backlog, a limit on its queue, or no process running)")
	add(last.Sub(first)-pausedBetween, retriesOf(r, attempts, failures))
	add(r.FinishedAt.Sub(last), rest)
	if len(causes) == 0 {
		return ""
	}

	// A cause that took all of the time already states the total.
	if len(causes) == 1 && strings.Contains(causes[0], " "+span(total)) {
		return fmt.Sprintf("It was delayed because %s.", causes[0])
	}
	return fmt.Sprintf("It succeeded after %s, because %s.", span(total), strings.Join(causes, ", and "))
}

// retriesOf returns the format for the time that went into unsuccessful attempts.
func retriesOf(r *Request, attempts []scheduler.Attempt, failures int) string {
	switch {
	case failures == 0:
		return "it needed further attempts over %s"
	case !attempts[0].FirstAt.IsZero():
		return fmt.Sprintf("at least %d attempts %s over %%s", failures, failedVerb(r))
	case failures == 1:
		return fmt.Sprintf("an attempt %s, which cost %%s", failedVerb(r))
	}
	return fmt.Sprintf("%d attempts %s over %%s", failures, failedVerb(r))
}

// failedVerb describes an attempt that has ended with an error. An operation's call has not failed just
// because of that, since it may have taken effect.
func failedVerb(r *Request) string {
	if r.Operation != "" && !r.Job {
		return "got no result"
	}
	return "failed"
}

// A milestone is one line of the timeline on a work's page.
type milestone struct {
	Title, Detail, Error string
	At                   time.Time
	Tone                 Tone
	Future               bool

	series  string      // "attempt" for a failed one with its error, or "lookup"
	Earlier []milestone // the lines of that series that came directly before this one
}

// Folded describes m.Earlier, such as "2 earlier lookups".
func (m milestone) Folded() string { return plural(int64(len(m.Earlier)), "earlier "+m.series) }

// Timeline returns what has happened to r, oldest first, followed by its next attempt if one is planned.
func (v *view) Timeline(r Request) []milestone {
	var all []milestone
	if !r.CreatedAt.IsZero() {
		all = append(all, milestone{Title: "Created", At: r.CreatedAt})
	}
	if r.ScheduledAt.After(r.CreatedAt) && r.ScheduledAt.Before(cmp.Or(r.FinishedAt, v.shownAt)) {
		detail := "The application had scheduled it for this time."
		all = append(all, milestone{Title: "Became due", Detail: detail, At: r.ScheduledAt})
	}

	// This order decides among entries with the same time.
	add := func(kinds ...string) {
		for _, e := range r.Evidence {
			if slices.Contains(kinds, e.Kind) {
				all = append(all, milestoneOf(r, e))
			}
		}
	}
	add(pauseKind, resumeKind, engine.EvidenceAction)
	all = append(all, attemptsOf(r)...)
	add(engine.EvidenceAlert, engine.EvidenceResolution)
	if !r.FinishedAt.IsZero() {
		all = append(all, endOf(r))
	}
	add(engine.EvidenceConflict)
	slices.SortStableFunc(all, func(a, b milestone) int { return a.At.Compare(b.At) })
	all = foldFailures(all)

	planned := r.SagaStatus == "" && !r.Paused && r.Stage != string(scheduler.Running)
	if planned && r.NextAttemptAt.After(v.shownAt) {
		title := "Next attempt"
		if r.looksUpNext {
			title = "Next lookup"
		}
		all = append(all, milestone{Title: title, At: r.NextAttemptAt, Future: true})
	}
	return all
}

// foldFailures folds each series of failed attempts or lookups into its last. Their errors are usually alike, and
// would push the advice off the screen.
func foldFailures(all []milestone) (folded []milestone) {
	for _, m := range all {
		last := len(folded) - 1
		if last >= 0 && m.series != "" && m.series == folded[last].series {
			m.Earlier = slices.Concat(folded[last].Earlier, folded[last:])
			folded = folded[:last]
		}
		folded = append(folded, m)
	}
	return folded
}

// LacksErrors reports whether the timeline of r has a failed attempt whose error was deleted.
func (*view) LacksErrors(r Request) bool {
	return slices.ContainsFunc(r.Evidence, func(e Evidence) bool { return e.Failed && e.Detail == "" })
}

func attemptsOf(r Request) (all []milestone) {
	attempts := slices.DeleteFunc(slices.Clone(r.Evidence), func(e Evidence) bool { return e.Kind != attemptKind })

	// A single attempt has no entry. FirstCallAt is also set, to CreatedAt, for work that has expired
	// without a call.
	called := r.State == engine.Succeeded || r.State == engine.Pending || r.FirstCallAt.After(r.CreatedAt)
	if len(attempts) == 0 && called && !r.FirstCallAt.IsZero() {
		attempts = []Evidence{{At: r.FirstCallAt}}
	}

	// Only the latest attempts are kept, and an operator's call resets the count.
	number := max(0, r.Attempts-len(attempts))
	if len(attempts) < scheduler.MaxHistory {
		number = 0
	}
	for _, e := range attempts {
		if isLookup(e.Detail) {
			all = append(all, lookupOf(e))
			continue
		}

		number++
		m := milestone{Title: fmt.Sprint("Attempt ", number), At: e.At, Error: e.Detail, Tone: Info}
		switch {
		case e.Failed:
			m.Title, m.Tone = m.Title+" "+failedVerb(&r), Bad
			if e.Detail != "" {
				m.series = "attempt"
			}
		case e.Interrupted:
			m.Title, m.Tone = m.Title+" was interrupted", Warning
			m.Detail = "It recorded no result, as when its process is killed. It may have taken effect."
		default:
			m.Title += " started"
		}
		all = append(all, m)
	}
	return all
}

// lookupOf returns the line for an attempt that made no call, so that it does not look like another charge.
func lookupOf(e Evidence) milestone {
	if isEmptyLookup(e.Detail) {
		return milestone{Title: "Lookup found nothing", At: e.At, Tone: Info, series: "lookup"}
	}
	return milestone{Title: "Lookup got no result", At: e.At, Error: e.Detail, Tone: Warning, series: "lookup"}
}

// leaseToken matches the actor of an entry that an attempt has written.
var leaseToken = regexp.MustCompile(`^([a-z]+-)?[0-9a-f]{32}$`)

func milestoneOf(r Request, e Evidence) milestone {
	e.Actor = leaseToken.ReplaceAllString(e.Actor, "the service")
	m := milestone{Detail: e.Detail, At: e.At}
	switch e.Kind {
	case pauseKind:
		m.Title, m.Tone = "Queue paused by "+e.Actor, Warning
	case resumeKind:
		m.Title = "Queue resumed by " + e.Actor
	case engine.EvidenceAlert:
		m.Title, m.Tone = "Operators alerted", Warning
	case engine.EvidenceConflict:
		m.Title, m.Tone = "Conflict reported by "+e.Actor, Bad
	case engine.EvidenceResolution:
		m.Title = "Outcome recorded by " + e.Actor
		if isCancel(r, e) {
			m.Title = "Cancel requested by " + e.Actor
		}
	default:
		m.Title = "Action by " + e.Actor
	}
	return m
}

// isCancel reports whether the resolution e records the cancel of r, which is stored as its last resolution.
func isCancel(r Request, e Evidence) bool {
	isLater := func(other Evidence) bool { return other.Kind == engine.EvidenceResolution && other.At.After(e.At) }
	return r.canceled && !slices.ContainsFunc(r.Evidence, isLater)
}

func endOf(r Request) milestone {
	if r.SettledByHand && r.SagaStatus != "" {
		return milestone{Title: "Ended", Detail: r.Reason, At: r.FinishedAt}
	}
	r.SettledByHand = false // that came later, and has its own entry
	m := milestone{Title: label(statusOf(r)), At: r.FinishedAt, Error: r.LastError}
	switch {
	case r.stopped:
		m.Error = "" // it only repeats that the work was given up
	case r.State == engine.Succeeded, r.SagaStatus == step.Completed:
		m.Tone = Good
	case r.State == engine.Failed, r.SagaStatus == step.UndoFailed, r.DeadLetter != nil:
		m.Tone = Bad
	}
	return m
}

const settledStatus = "settled-by-hand"

// statusOf returns the one word for where r stands.
func statusOf(r Request) string {
	switch {
	case r.SettledByHand:
		return settledStatus
	case r.SagaStatus != "":
		return r.SagaStatus
	case r.Owed:
		return "owed"
	case r.stopped && r.Stage != string(scheduler.Running) && !needsOperator(scheduler.State(r.Stage)):
		return "stopped"
	case r.Stage == "" || r.Stage == string(engine.StageFinished):
		return string(r.State)
	}
	return r.Stage
}

// label turns a stored value, such as "UNDO_FAILED" or "call-again", into words.
func label(value any) string {
	words := strings.NewReplacer("_", " ", "-", " ").Replace(strings.ToLower(fmt.Sprint(value)))
	return strings.TrimSuffix(sentence(words), ".")
}
