package scheduler

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Scheduler holds what the queues of one client share.
type Scheduler struct {
	DB      store.DB
	Service string
	Skew    time.Duration // a lease is taken over only this long after it has ended
	Clock   clock.Clock
	Rand    rand.Source
	Logger  *slog.Logger
	Tasks   *worker.Group

	StartedAt time.Time // when the client was created

	// Veto, if set, reports that the process has other evidence that its database is out of date.
	// [Scheduler.Open] then fails.
	Veto func() bool

	// Shard is set if DB is one shard; see [Scheduler.EachShard].
	Shard  string
	whole  *Scheduler
	shards sync.Map // name -> *Scheduler; never iterated

	latest atomic.Pointer[shared] // what this process has last read
	guard  guard

	mu      sync.Mutex
	sources []Source
	wake    map[queueID]*worker.Signal
}

// queueID identifies a queue in a service.
type queueID struct{ kind, name string }

// storeTimeout limits each of the scheduler's own steps.
const storeTimeout = 10 * time.Second

// AddSource shows a queue's work to operators.
func (s *Scheduler) AddSource(source Source) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sources = append(s.sources, source)
}

// Sources returns the queues of this process.
func (s *Scheduler) Sources() []Source {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.sources)
}

// Signal returns the signal that wakes a queue in this process.
func (s *Scheduler) Signal(kind, name string) *worker.Signal {
	wake, _ := s.signal(queueID{kind, name})
	return wake
}

// signal returns the signal that wakes a queue, and whether this call created it.
func (s *Scheduler) signal(id queueID) (_ *worker.Signal, created bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.wake == nil {
		s.wake = map[queueID]*worker.Signal{}
	}
	if created = s.wake[id] == nil; created {
		s.wake[id] = new(worker.Signal)
	}
	return s.wake[id], created
}

// addPoll adds the one task that looks for due work in a table, unless it exists. It finds what no
// commit in this process announces: retries, and the work of other processes.
func addPoll[T any](s *Scheduler, t *Table[T], interval time.Duration) {
	if _, created := s.signal(queueID{kind: t.Kind}); !created {
		return
	}

	s.AddTask(worker.Loop{Name: "poll:" + t.Kind, Idle: interval, Polls: true, Step: func(ctx context.Context) (int, error) {
		if !s.Tasks.Running() {
			return 0, nil // whoever calls the tasks calls the queues too
		}
		ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
		defer cancel()

		err := t.dueQueues(ctx, s.DB, s.Service, s.Clock.Now(), func(name string) { s.Signal(t.Kind, name).Notify() })
		return 0, cmp.Or(err, s.recordLineage(ctx, queueID{kind: t.Kind}))
	}})
}

// maxLease is the longest lease while leases are renewed, and so how long a crash delays work.
const maxLease = 15 * time.Second

// Lease returns the length of the lease for an attempt with the given timeout. Leases are renewed
// only during Client.Run; otherwise they cover the whole attempt.
func (s *Scheduler) Lease(timeout time.Duration) time.Duration {
	if s.Tasks.Running() {
		return min(timeout, maxLease)
	}
	return timeout
}

// settings is the state of a queue that all replicas share. The row without a
// kind and a name describes the database.
type settings struct {
	service string
	queueID

	paused   bool
	switches int64     // how often it has been paused or resumed
	rateAt   time.Time // when Queue.Rate allows the next attempt

	lineage string // the latest value that the driver has reported; see [Scheduler.lineage]
	Loss

	// These are used with [Scheduler.RequireCheck].
	closedAt time.Time // when the database began to need a check, or zero if it needs none
	beats    int64     // a counter that only lost commits can decrease
	beatAt   time.Time // when that was last increased
	stopped  bool      // the process that increased it was shutting down
}

var queues = store.NewTable("work_queues", func(s *settings, c *store.Columns) {
	store.Text(c, "service", &s.service)
	store.Text(c, "kind", &s.kind)
	store.Text(c, "name", &s.name)
	c.Key()
	c.Changes()
	c.Bool("paused", &s.paused)
	store.Int(c, "switches", &s.switches)
	c.Time("rate_at", &s.rateAt)
	store.Text(c, "lineage", &s.lineage)
	s.columns(c)
	c.Time("closed_at", &s.closedAt)
	store.Int(c, "beats", &s.beats)
	c.Time("beat_at", &s.beatAt)
	c.Bool("stopped", &s.stopped)
})

// Tables returns the scheduler's own table.
func Tables() []*store.Schema { return []*store.Schema{queues.Schema} }

func (s *Scheduler) settingsKey(id queueID) store.Key {
	return queues.At(store.S(s.Service), store.S(id.kind), store.S(id.name))
}

func (s *Scheduler) decode(id queueID, row store.Row) *settings {
	if row == nil {
		return &settings{service: s.Service, queueID: id}
	}
	return queues.Decode("", row)
}

// configure changes the row that describes the database, without a heartbeat.
func (s *Scheduler) configure(ctx context.Context, change func(*settings)) error {
	id := queueID{}
	key := s.settingsKey(id)
	return s.DB.Update(ctx, store.Op{Name: "queue.configure", Now: s.Clock.Now(), Reads: []store.Key{key}, Decide: func(tx *store.Tx) error {
		row := s.decode(id, tx.Row(key))
		change(row)
		queues.Put(tx, row)
		return nil
	}})
}

// SetPaused pauses or resumes a queue in every replica, within about a second. Running attempts
// finish.
func (s *Scheduler) SetPaused(ctx context.Context, kind, name string, paused bool) error {
	id := queueID{kind, name}
	key := s.settingsKey(id)
	rows, err := s.DB.Read(ctx, key)
	if err != nil {
		return err
	}
	seen := s.decode(id, rows[0]).switches

	return s.DB.Update(ctx, store.Op{Name: "queue.pause", Now: s.Clock.Now(), Reads: []store.Key{key}, Decide: func(tx *store.Tx) error {
		// An update can reach the database after its caller has given up and sent the opposite command.
		row := s.decode(id, tx.Row(key))
		if row.switches != seen && row.paused != paused {
			return retrytype.Reject(retrytype.CodeStateChanged, "another command has just paused or resumed the queue", nil)
		}

		row.paused = paused
		row.switches++
		queues.Put(tx, row)
		return nil
	}})
}

// Paused reports whether an operator has paused a queue.
func (s *Scheduler) Paused(ctx context.Context, kind, name string) (bool, error) {
	row, err := queues.Find(ctx, s.DB, s.settingsKey(queueID{kind, name}).Values()...)
	return row != nil && row.paused, err
}

// EachPaused calls f for each of the service's queues that an operator has paused.
func (s *Scheduler) EachPaused(ctx context.Context, f func(kind, name string)) error {
	rows, err := queues.Rows(ctx, s.DB, store.List{Prefix: []store.Value{store.S(s.Service)}, Limit: MaxListed})
	for _, row := range rows {
		if row.paused {
			f(row.kind, row.name)
		}
	}
	return err
}

// shared is what a process has last read of a queue's settings.
type shared struct {
	at       time.Time
	paused   bool
	database settings
}

// refresh reads the settings of a queue, and records a change of lineage.
func (s *Scheduler) refresh(ctx context.Context, id queueID) (shared, error) {
	rows, err := s.DB.Read(ctx, s.settingsKey(id), s.settingsKey(queueID{}))
	if err != nil {
		return shared{}, err
	}
	now, lineage := s.Clock.Now(), s.lineage()
	if known := (shared{now, s.decode(id, rows[0]).paused, *s.decode(queueID{}, rows[1])}); s.current(known) {
		s.latest.Store(&known)
		return known, nil
	}

	err = s.configure(ctx, func(row *settings) { s.followLineage(row, lineage, now) })
	if err != nil {
		return shared{}, err
	}
	return s.refresh(ctx, id)
}
