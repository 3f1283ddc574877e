package control

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/periodic"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// sourceStages lists the stages that every scheduler.Source has.
var sourceStages = []scheduler.State{scheduler.Retrying, scheduler.Running, scheduler.Waiting, scheduler.Scheduled}

// Stages lists the stages in which work is counted, in the order in which operators see them.
var Stages = append([]scheduler.State{engine.StageHeld, engine.StageUnknown, engine.StageFailed}, sourceStages...)

// Queue describes the background work of one operation, subscription or the like to operators.
type Queue struct {
	ID     string `json:"id"` // the kind, a slash and the percent-encoded name
	Paused bool   `json:"paused"`

	// Counts is nil if this process cannot read the queue. If Truncated is set, they are lower bounds.
	Counts    map[scheduler.State]int `json:"counts"`
	Truncated bool                    `json:"truncated,omitempty"`

	// LongRetrying is the queue's share of admin.Status.LongRetrying.
	LongRetrying int `json:"long_retrying,omitempty"`

	// Recovering is how many of the unknown outcomes the service is still finding out by itself.
	Recovering int `json:"recovering,omitempty"`

	// Schedule is set for a job of Client.Every.
	Schedule *periodic.Status `json:"schedule,omitempty"`

	// Member is set for the operations of a saga or a notifier.
	Member manifest.Member `json:"member,omitzero"`

	// Topic is the named topic that a subscription reads.
	Topic string `json:"topic,omitempty"`

	// Stopped reports that no process runs the queue. A schedule has its own field for that.
	Stopped bool `json:"-"`

	Load   Load             `json:"-"`
	Job    bool             `json:"-"`
	Kind   string           `json:"-"`
	Name   string           `json:"-"`
	Source scheduler.Source `json:"-"` // nil if this process cannot read the queue

	consumedAt time.Time // when the queue was listed; zero if it is paused, or no process runs it
}

// Load counts the unfinished work that shows why a queue is slow.
type Load struct {
	Due      int       // it only waits for its turn
	DueSince time.Time // of the oldest

	Failed   int       // it has recently had an error
	FailedAt time.Time // of the latest
	Error    string    // the latest

	InDoubt int // its recent call has an unknown outcome, and the provider does not deduplicate
}

// QueueID returns the value for Queue.ID.
func QueueID(kind, name string) string { return kind + "/" + url.PathEscape(name) }

// RequirePause returns the CodeInvalid error for a bulk cancel in queues that are not paused, or nil
// if there are none. The IDs may repeat.
func RequirePause(unpaused []string) error {
	if len(unpaused) == 0 {
		return nil
	}
	ids := slices.Compact(slices.Sorted(slices.Values(unpaused)))
	message := "workers would run this work before it is canceled, so nothing was changed; " +
		"first pause it on the console's page of queues, or with 'retryproof admin pause " + strings.Join(ids, " ") +
		" --reason REASON', and resume it once every cancel is done"
	return retrytype.Reject(retrytype.CodeInvalid, message, nil)
}

// Count formats the amount of work in a stage, such as "7" or "1000+". It is "?" if that is unknown.
func (q *Queue) Count(stage scheduler.State) string {
	switch n := q.Counts[stage]; {
	case q.Counts == nil:
		return "?"
	case n > 0 && q.Truncated:
		return strconv.Itoa(n) + "+"
	default:
		return strconv.Itoa(n)
	}
}

// Each calls f for the queue's work, until f returns false. It examines a bounded number of rows.
func (q *Queue) Each(ctx context.Context, f func(scheduler.Entry) bool) error {
	if q.Source == nil {
		return nil
	}

	for _, stage := range sourceStages {
		more := true
		err := q.Source.Each(ctx, stage, func(e scheduler.Entry) bool {
			more = q.isGone(e) || f(restage(e))
			return more
		})
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// Find returns the work with an ID, or scheduler.ErrNotFound. q may be nil.
func (q *Queue) Find(ctx context.Context, id string) (scheduler.Entry, error) {
	if q == nil || q.Source == nil {
		return scheduler.Entry{}, scheduler.ErrNotFound
	}
	e, err := q.Source.Find(ctx, id)
	if q.isGone(e) {
		return scheduler.Entry{}, scheduler.ErrNotFound
	}
	return restage(e), err
}

// goneAfter is several times the longest pause between two deliveries of a failing message.
const goneAfter = 5 * time.Minute

// isGone reports whether e is a message that the subscription no longer receives. Its row outlives it if
// the process stops just after the acknowledgement. The row is hidden and not deleted, because a
// message that was only delayed must keep its count of attempts.
func (q *Queue) isGone(e scheduler.Entry) bool {
	return e.State == scheduler.Retrying && !e.DeliveredAt.IsZero() && q.consumedAt.Sub(e.DeliveredAt) > goneAfter
}

// restage returns e with the state Retrying if the work has been attempted before and is not running.
// Such work would otherwise show as waiting whenever it is due, as it is throughout an outage.
func restage(e scheduler.Entry) scheduler.Entry {
	if e.State != scheduler.Running && e.Attempts+len(e.History) > 0 {
		e.State = scheduler.Retrying
	}
	return e
}

// Queues returns the queues of all of the service's processes in order of ID, without counts.
//
// It combines the queues in the stored manifest, those of this process, the topics that have
// events, and the queues that are paused.
func (s *Service) Queues(ctx context.Context) ([]*Queue, error) {
	stored, err := manifest.Load(ctx, s.DB, s.Name)
	if err != nil {
		return nil, err
	}

	all := map[string]*Queue{}
	queue := func(kind, name string) *Queue {
		id := QueueID(kind, name)
		if all[id] == nil {
			all[id] = &Queue{ID: id, Kind: kind, Name: name, Source: s.Inspect(kind, name)}
		}
		return all[id]
	}
	for _, entry := range stored.Entries {
		q := queue(entry.Kind, entry.Name)
		q.Member, q.Topic, q.Job = entry.Member, entry.Topic, entry.Job
	}
	for _, source := range s.Sources() {
		q := queue(source.Names())
		q.Source = source
		if op := s.Operation(q.Name); op != nil && q.Kind == manifest.Operation {
			q.Member, q.Job = s.Member(q.Name), op.Job
		}
	}

	// A process can publish in the application's own transaction without ever storing its manifest.
	topics, err := outbox.TopicsWithEvents(ctx, s.DB, s.Name)
	if err != nil {
		return nil, err
	}
	for _, name := range topics {
		queue(manifest.Topic, name)
	}

	err = s.Scheduler.EachPaused(ctx, func(kind, name string) { queue(kind, name).Paused = true })
	if err != nil {
		return nil, err
	}

	// A release that renamed a queue without RenamedFrom has left an entry under the new name. Hide
	// that entry if the rename has been declared since, and the entry has no work.
	queues := slices.SortedFunc(maps.Values(all), func(a, b *Queue) int { return strings.Compare(a.ID, b.ID) })
	leftOver := func(q *Queue) bool { return stored.StoredName(q.Kind, q.Name) != q.Name && q.knownEmpty(ctx) }
	queues = slices.DeleteFunc(queues, leftOver)

	for _, q := range queues {
		now := s.Clock.Now()
		runs := stored.Runs(q.Kind, q.Name, now)
		if runs && !q.Paused {
			q.consumedAt = now
		}
		q.Stopped = !runs && q.Kind != periodic.Kind
		if err := s.addSchedule(ctx, q, stored); err != nil {
			return nil, err
		}
	}
	return queues, nil
}

// addSchedule sets q.Schedule if q is the queue of a periodic job.
func (s *Service) addSchedule(ctx context.Context, q *Queue, stored *manifest.Manifest) error {
	if q.Kind != periodic.Kind {
		return nil
	}
	status, err := periodic.ReadStatus(ctx, s.DB, s.Name, q.Name)
	if err != nil {
		return err
	}
	q.Schedule = &status

	// The row of a removed job stays due, and would count as waiting work forever.
	status.Stopped = s.running(q.ID) == nil && !stored.Runs(q.Kind, q.Name, s.Clock.Now())
	if status.Stopped {
		q.Source, q.Counts = nil, map[scheduler.State]int{}
	}
	return nil
}

// knownEmpty reports whether the queue has no work to list. It reports false if listing fails.
func (q *Queue) knownEmpty(ctx context.Context) bool {
	empty := true
	err := q.Each(ctx, func(scheduler.Entry) bool {
		empty = false
		return false
	})
	return empty && err == nil
}

// StoredName replaces the new name of a renamed queue with the one that its work is stored under.
// name is a Queue.ID, or the name of a queue of the given kind. The result has the same form.
func (s *Service) StoredName(ctx context.Context, kind, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	stored, err := manifest.Load(ctx, s.DB, s.Name)
	if err != nil {
		return "", err
	}
	if prefix, rest, isID := strings.Cut(name, "/"); isID { // names that can change need no escaping
		return prefix + "/" + stored.StoredName(prefix, rest), nil
	}
	return stored.StoredName(kind, name), nil
}

// Locate finds the queue that target names. target is a Queue.ID, optionally followed by a slash and
// the ID of an item in that queue. Locate returns the queue, or nil if none matches, and the item's
// ID, or "" if target names the whole queue.
func (s *Service) Locate(ctx context.Context, target string) (_ *Queue, id string, err error) {
	queues, err := s.Queues(ctx)
	if err != nil {
		return nil, "", err
	}
	for _, q := range queues {
		if id, ok := strings.CutPrefix(target+"/", q.ID+"/"); ok {
			return q, strings.TrimSuffix(id, "/"), nil
		}
	}
	return nil, "", nil
}

// running returns the source of a queue that this process runs, or nil.
func (s *Service) running(queueID string) scheduler.Source {
	for _, source := range s.Scheduler.Sources() {
		if QueueID(source.Names()) == queueID {
			return source
		}
	}
	return nil
}

// steerable returns the source of a queue whose work this process can retry or cancel, or nil. A
// topic's events need none of the application's code, and it may be that no process defines the topic.
func (s *Service) steerable(queueID string) scheduler.Source {
	if name, ok := strings.CutPrefix(queueID, manifest.Topic+"/"); ok {
		return s.Inspect(manifest.Topic, name)
	}
	if queueID == QueueID(OutboxKind, s.Name) {
		return s.Inspect(OutboxKind, s.Name)
	}
	return s.running(queueID)
}

// Sources returns the queues of this process, except that of the actions, which the audit log shows.
func (s *Service) Sources() []scheduler.Source {
	actions := QueueID(s.actions.Names())
	return slices.DeleteFunc(s.Scheduler.Sources(), func(source scheduler.Source) bool {
		return QueueID(source.Names()) == actions
	})
}
