package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// countOperations adds the service's unfinished and failed operations to s, and returns their counts
// by queue ID. If urgent is not empty, only the operations that it names count as unknown, waiting or
// retrying in s.
func (a *Admin) countOperations(ctx context.Context, s *Status, urgent []string) (map[string]*control.Queue, error) {
	now, queues := a.now(), map[string]*control.Queue{}
	jobs := backlogs{}
	count := func(rec *engine.Record, _ scheduler.Cursor) scheduler.Visit {
		id := control.QueueID(operationKind, rec.Name)
		if queues[id] == nil {
			queues[id] = &control.Queue{ID: id, Kind: operationKind, Name: rec.Name, Counts: map[scheduler.State]int{}}
		}
		queues[id].Job = rec.Job
		if !onlyStartsSaga(rec, rec.Stage(now)) {
			queues[id].Counts[rec.Stage(now)]++
		}
		if rec.Stage(now) == engine.StageUnknown && !a.requestOfOperation(rec).Next.NeedsOperator {
			queues[id].Recovering++
		}
		if !rec.State.Final() {
			addDue(&queues[id].Load, rec.Due(), now)
			addFailure(&queues[id].Load, rec, now)
		}
		s.addStopped(rec, now)
		if unreadable(rec) && !slices.Contains(s.Unreadable, id) {
			s.Unreadable = append(s.Unreadable, id)
		}
		if len(urgent) == 0 || slices.Contains(urgent, rec.Name) {
			s.addDelayed(rec, jobs, now)
			s.addRetrying(rec.RetryingSince(now), queues[id], now)
		}
		return scheduler.Passed
	}

	// Read the unfinished operations, and then the failures that await an operator.
	for _, failed := range []bool{false, true} {
		survey := engine.Survey{Service: a.service.Name, Failed: failed}
		truncated, err := survey.Run(ctx, engine.WithoutInputs(a.service.DB), count)
		if err != nil {
			return nil, err
		}
		for _, name := range truncated {
			queues[control.QueueID(operationKind, name)].Truncated = true
			s.Truncated = true
		}
	}

	// Overdue jobs count as waiting unless their receiver is failing, because the scheduler delays
	// those on purpose.
	for _, b := range jobs { // order: only the earliest time is kept
		if b.Failed < failingJobs && b.Due > 0 {
			s.OldestWaitingAt = earliest(s.OldestWaitingAt, b.DueSince)
		}
	}
	return queues, nil
}

// addStopped counts rec if it is held after a loss of commits, or has failed.
func (s *Status) addStopped(rec *engine.Record, now time.Time) {
	switch rec.Stage(now) {
	case engine.StageHeld:
		s.Held++
	case engine.StageFailed:
		s.Failed++
	}
}

// addDelayed counts rec if its outcome is unknown, and updates the oldest times in s. A waiting job
// is added to jobs instead, because it counts only if its receiver is not failing.
func (s *Status) addDelayed(rec *engine.Record, jobs backlogs, now time.Time) {
	switch rec.Stage(now) {
	case engine.StageUnknown:
		s.Unknown++
		if !rec.AwaitsClient() {
			s.OldestUnknownAt = earliest(s.OldestUnknownAt, rec.FirstCallAt)
		}
	case scheduler.Waiting, scheduler.Retrying:
		if rec.Retries() {
			jobs.add(rec, now)
		} else if isOverdue(rec, now) {
			s.OldestWaitingAt = earliest(s.OldestWaitingAt, rec.Due())
		}
	}
}

// isOverdue reports whether rec counts toward Status.OldestWaitingAt. Work that is being retried has
// its own age, and must not raise two alerts.
func isOverdue(rec *engine.Record, now time.Time) bool {
	return !rec.Due().After(now) && rec.RetryingSince(now).IsZero()
}

// longRetryingAfter is how long work is retried before it needs an operator. The alert rule
// RetryproofWorkRetrying takes as long.
const longRetryingAfter = 15 * time.Minute

// addRetrying counts work of queue that has been failing since the given time, unless that is zero.
func (s *Status) addRetrying(since time.Time, queue *control.Queue, now time.Time) {
	if since.IsZero() || slices.Contains(s.NotRunning, queue.ID) {
		return
	}

	s.OldestRetryingAt = earliest(s.OldestRetryingAt, since)
	if now.Sub(since) >= longRetryingAfter {
		s.LongRetrying++
		queue.LongRetrying++
	}
}

// countFailingMessages adds the messages that are being retried to s, and their subscriptions to queues.
// A message whose error looks like an outage blocks its group for a day before it is dead-lettered.
func (a *Admin) countFailingMessages(ctx context.Context, s *Status, queues map[string]*control.Queue) error {
	stored, err := manifest.Load(ctx, a.service.DB, a.service.Name)
	if err != nil {
		return err
	}

	now := a.now()
	for _, entry := range stored.Entries {
		if entry.Kind != manifest.Subscription {
			continue
		}
		queue := &control.Queue{ID: control.QueueID(entry.Kind, entry.Name), Kind: entry.Kind, Name: entry.Name}
		count := func(e scheduler.Entry) bool {
			// A message may have left its row behind, so it counts only while it is still attempted.
			if n := len(e.History); n > 1 && now.Sub(e.History[n-1].At) < failingWithin {
				s.addRetrying(e.History[0].EarliestAt(), queue, now)
			}
			return true
		}

		source := a.service.Inspect(entry.Kind, entry.Name)
		for _, state := range []scheduler.State{scheduler.Retrying, scheduler.Running} {
			if err := source.Each(ctx, state, count); err != nil {
				return err
			}
		}
		if queue.LongRetrying > 0 {
			queues[queue.ID] = queue
		}
	}
	return nil
}

// A receiver is failing if this many of its jobs have failed recently. Those attempts also show that
// workers are running.
const (
	failingJobs   = 5
	failingWithin = 10 * time.Minute
)

// A receiver is a job's destination or, if it names none, its tenant.
type receiver struct{ job, name string }

type backlogs map[receiver]control.Load

// add counts the unfinished job rec in the backlog of its receiver.
func (all backlogs) add(rec *engine.Record, now time.Time) {
	to := receiver{job: rec.Name, name: cmp.Or(rec.Destination, rec.Scope.Caller, rec.Tenant)}
	load := all[to]
	if isOverdue(rec, now) {
		addDue(&load, rec.Due(), now)
	}
	addFailure(&load, rec, now)
	all[to] = load
}

// earliest returns the earlier of two times. soFar is zero at first.
func earliest(soFar, t time.Time) time.Time {
	if soFar.IsZero() || t.Before(soFar) {
		return t
	}
	return soFar
}

// summary holds all counts of a service.
type summary struct {
	Status Status           `json:"status"`
	Queues []*control.Queue `json:"queues"`

	total  control.Queue
	unused []string // the lists that the menu omits while they are empty
	at     time.Time
}

// summarize counts the service's work, and keeps the result for the console's navigation.
func (a *Admin) summarize(ctx context.Context) (summary, error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	s, err := a.countAll(ctx)
	s.at = a.now()
	a.latest.Store(&s)
	return s, err
}

// countAll returns the service's status, the amount of work in each queue by stage, and the totals of
// those.
func (a *Admin) countAll(ctx context.Context) (summary, error) {
	status, counted, err := a.status(ctx, nil)
	if err != nil {
		return summary{}, err
	}
	registered, err := a.service.Queues(ctx)
	if err != nil {
		return summary{}, err
	}

	for _, q := range registered {
		known := counted[q.ID]
		if known != nil && q.Kind == operationKind {
			known.Paused, known.Member = q.Paused, q.Member
			continue
		}
		if known != nil {
			q.LongRetrying = known.LongRetrying
		}
		if err := countOtherWork(ctx, q, a.now()); err != nil {
			return summary{}, err
		}
		counted[q.ID] = q
	}

	s := summary{Status: status, total: control.Queue{Counts: map[scheduler.State]int{}}}
	for _, q := range counted { // order: sorted below
		s.Queues = append(s.Queues, q)
		s.total.Truncated = s.total.Truncated || q.Truncated
		for _, stage := range control.Stages {
			s.total.Counts[stage] += q.Counts[stage]
		}
	}
	slices.SortFunc(s.Queues, func(a, b *control.Queue) int { return strings.Compare(a.ID, b.ID) })
	s.unused, err = a.unusedLists(ctx, s.Queues)
	return s, err
}

// countOtherWork counts by stage the work in a queue that has no unfinished or failed operations,
// such as a subscription. q.Counts is left as it is if this process cannot read the queue.
func countOtherWork(ctx context.Context, q *control.Queue, now time.Time) error {
	if q.Source == nil {
		return nil
	}
	q.Counts = map[scheduler.State]int{}
	if q.Kind == operationKind {
		return nil // countOperations has read this queue, and found it empty
	}

	seen := 0
	return q.Each(ctx, func(e scheduler.Entry) bool {
		seen++
		q.Counts[e.State]++
		if q.Kind != control.OutboxKind && q.Kind != manifest.Topic { // those show as topics that are behind
			addDue(&q.Load, e.NextAt, now)
		}
		q.Truncated = seen >= scheduler.MaxListed
		return true
	})
}

// recentSummary returns a summary that is up to 10 seconds old, or an empty one if it cannot be read
// quickly.
func (a *Admin) recentSummary() *summary {
	if s := a.latest.Load(); s != nil && a.now().Sub(s.at) <= 10*time.Second {
		return s
	}
	ctx, cancel := a.service.Clock.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()

	fresh, _ := a.summarize(ctx) // the overview reports the error
	return &fresh
}
