package scheduler

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/worker"
)

// wakePause is the time between waking a task on one shard and on the next. A commit does not say
// which shard it was on, so this keeps a process's polls from growing with the number of shards.
const wakePause = 50 * time.Millisecond

// Sharded reports whether s is the scheduler of a whole sharded database.
func (s *Scheduler) Sharded() bool { return core.Shards(s.DB) != nil }

// root returns the scheduler of the whole database.
func (s *Scheduler) root() *Scheduler { return cmp.Or(s.whole, s) }

// recordLineage stores that the database has failed over, if it has, even while there is no work; see
// [restore.Gate.RecordLineage]. It does nothing on a shard, because shards report no failovers.
func (s *Scheduler) recordLineage(ctx context.Context) error {
	if s.Shard != "" {
		return nil
	}
	return s.Restore.RecordLineage(ctx)
}

// EachShard calls add with the scheduler of each shard, now and whenever resharding creates one. If the
// database is not sharded, that is s itself. add passes a task with the given name to [Scheduler.AddTask].
// wake, which may be nil, wakes it on every shard.
//
// Shards thus share no worker, cursor or breaker, and one that is slow delays no other.
func (s *Scheduler) EachShard(task string, wake *worker.Signal, add func(shard *Scheduler)) {
	if !s.Sharded() {
		add(s)
		return
	}

	var added sync.Map
	discover := func() {
		shards := core.Shards(s.DB)
		for _, name := range slices.Sorted(maps.Keys(shards)) {
			shard := s.keepShard(&Scheduler{
				DB:      shards[name],
				Service: s.Service,
				Skew:    s.Skew,
				Clock:   s.Clock,
				Rand:    s.Rand,
				Logger:  s.Logger,
				Tasks:   s.Tasks,
				Restore: s.Restore,
				Shard:   name,
				whole:   s,
			})
			if _, known := added.LoadOrStore(name, nil); !known {
				add(shard)
			}
		}
	}

	discover()

	// This loop does no work itself. It finds new shards, and passes each wake-up on to all shards.
	s.Tasks.Add(worker.Loop{Name: task, Idle: 10 * time.Second, Wake: wake, Step: func(ctx context.Context) (int, error) {
		discover()
		for _, name := range slices.Sorted(maps.Keys(core.Shards(s.DB))) {
			s.Tasks.Wake(task + "@" + name)
			_ = s.Clock.Sleep(ctx, wakePause)
		}
		return 0, nil
	}})
}

// AddTask adds a background task to the client. If s belongs to a shard, the task gets the shard's name
// appended, and does nothing once resharding has replaced that shard.
func (s *Scheduler) AddTask(l worker.Loop) {
	if s.Shard != "" {
		step := l.Step
		l.Name += "@" + s.Shard
		l.Step = func(ctx context.Context) (int, error) {
			if core.Shards(s.whole.DB)[s.Shard] == nil {
				return 0, nil
			}
			return step(ctx)
		}
	}
	s.Tasks.Add(l)
}

// Batching wraps a shard's step so that it pauses after a small batch, which lets more work
// accumulate. Otherwise more shards would mean smaller batches, and so more statements. The pause
// is as long as the other shards' steps would take, and at most a second. Without shards, it
// returns step.
func (s *Scheduler) Batching(step func(context.Context) (int, error)) func(context.Context) (int, error) {
	if s.Shard == "" {
		return step
	}

	return func(ctx context.Context) (int, error) {
		began := s.Clock.Now()
		n, err := step(ctx)
		others := time.Duration(len(core.Shards(s.whole.DB)) - 1)
		smallBatch := n > 0 && n < pageSize
		if smallBatch {
			_ = s.Clock.Sleep(ctx, min(others*s.Clock.Now().Sub(began), time.Second))
		}
		return n, err
	}
}

// keepShard stores the scheduler of a shard unless it has one, and returns the stored one.
func (s *Scheduler) keepShard(shard *Scheduler) *Scheduler {
	s.registry.Lock()
	defer s.registry.Unlock()

	if known := s.shards[shard.Shard]; known != nil {
		return known
	}
	if s.shards == nil {
		s.shards = map[string]*Scheduler{}
	}
	s.shards[shard.Shard] = shard
	return shard
}
