package scheduler

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
)

// A poll finds the due work that no commit in this process announces: retries, and the work of other
// processes. The queues of a table share one, so that an idle process makes one query however many it has.

// addToPoll makes sure that a background task wakes the queue within interval of its having due
// work. The first queue of a table adds that task, so all of them must pass the same interval.
func (q *Queue[T]) addToPoll(interval time.Duration) {
	s := q.Scheduler
	s.registry.Lock()
	earlier := s.polled
	s.polled = append(s.polled, q.id())
	s.registry.Unlock()

	for _, other := range earlier {
		if other.kind == q.Table.Kind {
			return // the poll of that queue also serves this one
		}
	}

	step := func(ctx context.Context) (int, error) {
		if q.SkipPoll != nil && q.SkipPoll() {
			return 0, nil
		}
		return 0, poll(ctx, s, q.Table)
	}
	s.AddTask(worker.Loop{Name: "poll:" + q.Table.Kind, Idle: interval, Polls: true, Step: step})
}

// poll wakes the table's queues that have due work. It also records a failover,
// which an idle process would otherwise not notice.
func poll[T any](ctx context.Context, s *Scheduler, t *Table[T]) error {
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	s.registry.Lock()
	polled := s.polled
	s.registry.Unlock()

	err := t.dueQueues(ctx, s.DB, s.Service, s.Clock.Now(), func(name string) {
		if slices.Contains(polled, queueID{t.Kind, name}) {
			s.Signal(t.Kind, name).Remind(s.Clock.Now())
		}
	})
	s.noteFailure(err)
	return errors.Join(err, s.recordLineage(ctx))
}
