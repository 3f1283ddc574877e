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

	"github.com/retryproof/retryproof/clock"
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
	earlyKind   = control.Retry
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

// noticeable is the shortest wait that the console reports.
const noticeable = 10 * time.Second

// addHistory adds the attempts at rec and the operators' actions that moved them to r.Evidence, and sets r.Delay.
func (a *Admin) addHistory(ctx context.Context, r *Request, rec *engine.Record) error {
	attempts := rec.Timeline()
	entries := evidenceOf(attempts)
	leaseExpired := !rec.State.Final() && rec.Owner != "" && !rec.Leased(a.now(), 0)
	if last := len(entries) - 1; leaseExpired && last >= 0 && !entries[last].Failed {
		entries[last].Interrupted = true // although no other attempt has taken over yet
	}
	r.Evidence = append(entries, r.Evidence...)
	r.recoveries = countRecoveries(r, rec, attempts)

	first := r.FirstCallAt
	if len(attempts) > 0 {
		first = earliest(first, attempts[0].EarliestAt())
	}
	due, end := rec.CreatedAt, cmp.Or(r.FinishedAt, a.now())
	early := rec.StartAt.After(cmp.Or(first, r.NextAttemptAt, rec.StartAt))
	if rec.StartAt.After(due) && !early {
		due = rec.StartAt
	}
	if early || rec.API == engine.APIStart && end.Sub(due) >= noticeable {
		actions, err := a.actionsOn(ctx, rec, due, end)
		if err != nil {
			return err
		}
		r.Evidence = append(r.Evidence, actions...)
	}

	slices.SortStableFunc(r.Evidence, func(a, b Evidence) int { return a.At.Compare(b.At) })
	if rec.State == engine.Succeeded {
		r.Delay = describeDelay(r, attempts, cmp.Or(first, r.CreatedAt))
	}
	return nil
}

// countRecoveries returns how many of the attempts at rec came after its first call. The record does not show
// which of those were calls, and to number them as attempts would suggest that all were.
func countRecoveries(r *Request, rec *engine.Record, attempts []scheduler.Attempt) int {
	if rec.Retries() || r.ProviderKey == "" || r.FirstCallAt.IsZero() {
		return 0
	}
	call := slices.IndexFunc(attempts, func(a scheduler.Attempt) bool { return !a.At.Before(r.FirstCallAt) })
	if call < 0 {
		return 0
	}

	someDropped := !attempts[0].FirstAt.IsZero() || rec.API != engine.APIStart && rec.Tries >= scheduler.MaxHistory
	if someDropped && attempts[0].At.Sub(r.FirstCallAt) > clock.Precision {
		return len(attempts)
	}
	return len(attempts) - call - 1
}

// maxActionsRead limits the search of the audit log.
const maxActionsRead = 2000

// actionsOn returns the operators' actions between two times that ran rec early or kept its queue paused,
// oldest first.
func (a *Admin) actionsOn(ctx context.Context, rec *engine.Record, from, to time.Time) ([]Evidence, error) {
	var entries []Evidence
	queueID, read := control.QueueID(operationKind, rec.Name), 0
	err := a.service.ActionsBefore(ctx, to, func(row *control.Action) bool {
		read++
		steers := (row.Kind == control.Pause || row.Kind == control.Resume) && row.Name == queueID
		runsEarly := row.Kind == control.Retry && row.Force && row.Target == string(rec.ID) && row.CreatedAt.Before(rec.StartAt)
		if !steers && !runsEarly || row.Status != control.Done || row.Detail == control.Unchanged {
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

// describeDelay returns Request.Delay for work that has succeeded. It divides the time from creation to success
// at the scheduled time, the first attempt and the last attempt. The record does not show why work waited.
func describeDelay(r *Request, attempts []scheduler.Attempt, first time.Time) string {
	total := r.FinishedAt.Sub(r.CreatedAt)
	if total < noticeable {
		return ""
	}
	sentences := []string{"It succeeded after " + span(total) + "."}
	add := func(d time.Duration, format string) {
		if d >= max(noticeable/2, total/20) {
			sentences = append(sentences, sentence(fmt.Sprintf(format, span(d))))
		}
	}

	// A restart resets the record's times, so they cannot show where the time before it went.
	for _, e := range slices.Backward(r.Evidence) {
		if e.Kind == engine.EvidenceAction && control.Restarts(e.Detail) {
			return sentences[0] + " An operator had to set it going again, " + span(e.At.Sub(r.CreatedAt)) + " after it was created."
		}
	}

	due := r.CreatedAt
	if r.ScheduledAt.After(due) {
		due = r.ScheduledAt
		add(due.Sub(r.CreatedAt), "it was scheduled for %s after its creation")
	}
	if slices.ContainsFunc(r.Evidence, func(e Evidence) bool { return e.Kind == earlyKind }) {
		sentences = append(sentences, "An operator ran it early.")
	}
	add(first.Sub(due), "it was due for %s before its first attempt")

	// The rest of the time belongs to the last attempt, which is the first if there is no timeline. But if
	// the outcome was ever in doubt, it belongs to the first call that may have taken effect.
	last, rest := first, "its last attempt ran for %s"
	if slices.ContainsFunc(r.Evidence, func(e Evidence) bool { return e.Kind == engine.EvidenceResolution }) {
		last, rest = cmp.Or(r.FirstCallAt, first), "its outcome was not known for %s"
	} else if len(attempts) > 0 {
		last = attempts[len(attempts)-1].At
	}
	add(last.Sub(first), "it was retried for %s")
	add(r.FinishedAt.Sub(last), rest)
	return join(sentences)
}

// A milestone is one line of the timeline on a work's page.
type milestone struct {
	Title, Detail, Error string
	At                   time.Time
	Tone                 Tone
	Future               bool

	series  string      // "attempt" for a failed one with its error, or "recovery attempt"
	Earlier []milestone // the lines of that series that came directly before this one
}

// Folded describes m.Earlier, such as "2 earlier attempts".
func (m milestone) Folded() string { return plural(int64(len(m.Earlier)), "earlier "+m.series) }

// Timeline returns what has happened to r, oldest first, followed by its next attempt if one is planned.
func (v *view) Timeline(r Request) []milestone {
	var all []milestone
	if !r.CreatedAt.IsZero() {
		all = append(all, milestone{Title: "Created", At: r.CreatedAt})
	}
	if r.ScheduledAt.After(r.CreatedAt) && r.ScheduledAt.Before(cmp.Or(r.FinishedAt, v.shownAt)) {
		all = append(all, milestone{Title: "Scheduled for this time", At: r.ScheduledAt})
	}

	// This order decides among entries with the same time.
	add := func(kinds ...string) {
		for _, e := range r.Evidence {
			if slices.Contains(kinds, e.Kind) {
				all = append(all, milestoneOf(r, e))
			}
		}
	}
	add(pauseKind, resumeKind, earlyKind, engine.EvidenceAction)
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

// foldFailures folds each series of failed attempts into its last. Their errors are usually alike, and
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
	failed := " failed"
	if r.Operation != "" && !r.Job { // its call may have taken effect despite the error
		failed = " got no result"
	}

	if r.recoveries > 0 && r.recoveries == len(attempts) {
		all = append(all, milestone{Title: "First call", At: r.FirstCallAt, Tone: Info})
	}
	for i, e := range attempts {
		m := milestone{Title: fmt.Sprint("Attempt ", number+i+1), At: e.At, Error: e.Detail, Tone: Info}
		recovers := i >= len(attempts)-r.recoveries
		if recovers {
			m.Title = "Recovery"
		}

		switch {
		case recovers && e.Detail == engine.EmptyLookup:
			m.Title, m.Error, m.series = "Lookup found nothing", "", "recovery attempt"
		case recovers && e.Failed:
			m.Title, m.Tone, m.series = "Recovery found no outcome", Warning, "recovery attempt"
			m.Detail = "Recovery looks the outcome up. It calls again only if the operation or an operator allows that."
		case e.Failed:
			m.Title, m.Tone = m.Title+failed, Bad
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

// leaseToken matches the actor of an entry that an attempt has written.
var leaseToken = regexp.MustCompile(`^([a-z]+-)?[0-9a-f]{32}$`)

func milestoneOf(r Request, e Evidence) milestone {
	byService := leaseToken.MatchString(e.Actor)
	if byService {
		e.Actor = "the service"
	}
	m := milestone{Detail: e.Detail, At: e.At}
	switch e.Kind {
	case pauseKind:
		m.Title, m.Tone = "Queue paused by "+e.Actor, Warning
	case resumeKind:
		m.Title = "Queue resumed by " + e.Actor
	case earlyKind:
		m.Title = "Run early by " + e.Actor
	case engine.EvidenceAlert:
		m.Title, m.Tone = "Operators alerted", Warning
	case engine.EvidenceConflict:
		m.Title, m.Tone = "Conflict reported by "+e.Actor, Bad
	case engine.EvidenceResolution:
		m.Title = "Outcome recorded by " + e.Actor
		if !byService && !e.manual {
			m.Title = endedAs(r, e) + " by " + e.Actor
		}
	default:
		m.Title = "Action by " + e.Actor
	}
	return m
}

// endedAs names the resolution e, which is a cancel or a provider's report. They are stored alike, so only
// the record's state tells them apart, and only until an operator calls again.
func endedAs(r Request, e Evidence) string {
	restartsLater := func(other Evidence) bool { return control.Restarts(other.Detail) && other.At.After(e.At) }
	switch {
	case slices.ContainsFunc(r.Evidence, restartsLater):
		return "Ended"
	case r.canceled:
		return "Cancel requested"
	}
	return "Outcome recorded"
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
