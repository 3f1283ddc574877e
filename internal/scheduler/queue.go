package scheduler

import (
	"context"
	"errors"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// Queue runs the rows of a table that have one Work.Queue. Set its fields, and then call
// [Queue.Add].
type Queue[T any] struct {
	*Scheduler
	Table *Table[T]
	Name  string

	// Timeout limits one attempt.
	Timeout time.Duration

	// Backoff is the delay between attempts; see [Queue.Next].
	Backoff backoff.Doubling

	// Concurrency limits the attempts in progress in this process.
	Concurrency int

	// PerTenant, if set, makes each tenant a [Destination] of its own, with this highest concurrency.
	// Otherwise the queue is one destination.
	PerTenant int

	// Rate, if set, limits the attempts per second of all replicas together.
	Rate float64

	// Check, if set, is called before each claim. An error stops the queue.
	Check func(context.Context) error

	// Guarded stops the queue while the database needs a check; see [Scheduler.RequireCheck].
	Guarded bool

	// Skip, if set, reports that this process must leave a row to another one. Such rows need tenants of
	// their own, or they hold back the others.
	Skip func(*T) bool

	// Local, if set, reports that the next attempt at a row makes no call. On a database that is not
	// sharded, it then does not count against Rate.
	Local func(row *T, now time.Time) bool

	// Claimed, if set, changes a row in the transaction that leases it. If lost is set, the row was due
	// before the database lost commits, so it may lack attempts. It must have no other effect.
	Claimed func(row *T, now time.Time, lost bool)

	// Unconfirmed, if set, receives each row of a claim that the database may have committed. No
	// attempt follows. Otherwise their leases expire, as after a crash.
	Unconfirmed func(row *T)

	// Run makes an attempt at a leased row, and stores its result, for example with [Queue.Update].
	Run func(ctx context.Context, row *T) Result

	// Abandon ends a row for an operator; see [Source].
	Abandon func(ctx context.Context, row *T, actor, reason string) error

	wake     *worker.Signal
	shared   *Destination
	claiming chan struct{} // held during a claim; a channel, so that a second caller need not wait

	cursor      int64 // the lane that had the last turn
	probe       bool  // whether an open breaker prefers new work in this claim
	probeCursor int64 // cursor for those claims
	settings    shared

	mu      *sync.Mutex
	more    bool                    // due work is waiting for a free worker
	running int                     // attempts in progress
	busy    map[string]int          // those of each tenant
	hung    [hungSlots]bool         // by a hash of the tenant: an attempt has timed out, and none has succeeded since
	tenants map[string]*Destination // for PerTenant
	sweptAt time.Time
}

const hungSlots = 256

// Result is the result of an attempt.
type Result struct {
	// Done reports that the work has advanced. Unless Local is set, the destination handled a call.
	Done, Local bool

	// Cause is the destination's error. It is nil if the attempt failed for a reason of its own.
	Cause error

	// Unrepeatable reports that the call cannot be made again if its outcome is unknown.
	Unrepeatable bool

	// Err is an error to log, such as that of storing the result.
	Err error
}

// Add adds the queue to the client's tasks, under the given name. Work that this process does not
// announce with [Queue.Wake] is found within interval, which the table's first queue determines.
func (q *Queue[T]) Add(task string, interval time.Duration) {
	settings := *q
	q.init(q.Scheduler)
	q.AddSource(q)
	if !q.Table.HasShardKey || !q.Sharded() {
		q.start(task, interval)
		return
	}

	q.EachShard(task, q.wake, func(shard *Scheduler) {
		own := settings
		own.init(shard)
		own.start(task, interval)
	})
}

func (q *Queue[T]) init(s *Scheduler) {
	q.Scheduler, q.wake, q.mu = s, s.Signal(q.Table.Kind, q.Name), new(sync.Mutex)
	q.shared, q.tenants = &Destination{Max: q.Concurrency}, map[string]*Destination{}
	q.claiming, q.busy = make(chan struct{}, 1), map[string]int{}
}

func (q *Queue[T]) start(task string, interval time.Duration) {
	addPoll(q.Scheduler, q.Table, interval)
	q.AddTask(worker.Loop{Name: task, Step: q.RunOnce, Idle: interval, Passive: true, MinBatch: math.MaxInt, Wake: q.wake})
}

func (q *Queue[T]) id() queueID { return queueID{q.Table.Kind, q.Name} }

// Wake returns the signal to notify after committing due work.
func (q *Queue[T]) Wake() *worker.Signal { return q.wake }

// Destination returns the failure policy for a tenant's work. Calls that are made outside the queue
// may report their results to it.
func (q *Queue[T]) Destination(tenant string) *Destination {
	if q.PerTenant == 0 {
		return q.shared
	}

	now := q.Clock.Now()
	q.mu.Lock()
	defer q.mu.Unlock()

	if now.Sub(q.sweptAt) > time.Minute {
		maps.DeleteFunc(q.tenants, func(_ string, d *Destination) bool { return d.unused(now) })
		q.sweptAt = now
	}
	if q.tenants[tenant] == nil {
		q.tenants[tenant] = &Destination{Max: q.PerTenant}
	}
	return q.tenants[tenant]
}

// RunOnce is the queue's step. It claims as much due work as there are free workers, and returns the
// number of attempts that it has started.
func (q *Queue[T]) RunOnce(ctx context.Context) (int, error) {
	rows, wait, err := q.claim(ctx, q.Concurrency)
	for _, row := range rows {
		worker.Go(ctx, func(ctx context.Context) error {
			defer q.wakeIfMore()
			return q.attempt(ctx, row).Err
		})
	}

	if wait > 0 {
		q.wake.Expect(wait)
	} else if len(rows) > 0 {
		q.wakeIfMore()
	}
	return len(rows), err
}

func (q *Queue[T]) wakeIfMore() {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.more {
		q.wake.Notify()
	}
}

// attempt runs a claimed row, and frees its worker.
func (q *Queue[T]) attempt(ctx context.Context, row *T) Result {
	_, work := q.Table.Describe(row)
	began, destination := q.Clock.Now(), q.Destination(work.Tenant)
	defer q.occupy(work.Tenant, -1)

	result := q.Attempt(ctx, row)
	wasOpen := destination.Open()
	destination.Record(began, q.Clock.Now(), result)
	if destination.Open() && !wasOpen {
		q.Logger.Warn("calls keep failing; slowing down until one succeeds", q.Table.Kind, q.Name, "error", result.Cause)
	}

	if hung := errors.Is(result.Cause, context.DeadlineExceeded); hung || result.Done {
		q.mu.Lock()
		q.hung[laneOf(work.Tenant, false)%hungSlots] = hung
		q.mu.Unlock()
	}
	return result
}

// Attempt runs a leased row within the queue's timeout, without the values of ctx. It converts a
// panic to a failed attempt, because the row would otherwise crash the process after every restart.
func (q *Queue[T]) Attempt(ctx context.Context, row *T) (result Result) {
	timed, cancel := q.Clock.WithTimeout(core.WithValuesOf(ctx), q.Timeout)
	defer cancel()
	defer q.Renew(ctx, row, q.Timeout)()

	defer func() {
		if value := recover(); value != nil {
			cause := errors.New("panic: " + clip.Panic(value))
			result.Err = errors.Join(cause, q.Fail(ctx, row, cause))
		}
	}()
	return q.Run(timed, row)
}

// Renew extends the lease on a row until stop is called or timeout has passed, if it is shorter.
// It uses only the shard key of ctx.
func (q *Queue[T]) Renew(ctx context.Context, row *T, timeout time.Duration) (stop func()) {
	item := *q.Table.item(row)
	if timeout <= maxLease || item.Until.After(q.Clock.Now().Add(maxLease)) {
		return func() {}
	}

	held := *row
	ctx, stop = q.Clock.WithTimeout(core.WithShardKey(context.Background(), core.ShardKey(ctx)), timeout)
	worker.Repeat(ctx, q.Clock, maxLease/3, func(ctx context.Context) {
		// After an error, the next renewal may still be in time.
		_, _ = q.Update(ctx, "renew", &held, func(tx *store.Tx, row *T, now time.Time) {
			q.Table.item(row).Extend(now.Add(maxLease))
			q.Table.Save(tx, row, now)
		})
	})
	return stop
}

// Expired reports whether the lease on a row has ended, so that a call must not start.
func (q *Queue[T]) Expired(row *T) bool { return clock.TooLate(q.Table.item(row).Until, q.Clock.Now()) }

// Next returns when an item that has just failed is due again: after its backoff, and no sooner than
// cause asks for.
func (q *Queue[T]) Next(item *Item, now time.Time, cause error) time.Time {
	return now.Add(max(q.Backoff.Drawn(item.Tries, q.Rand), RetryAfter(cause)))
}

// Fail ends the attempt that holds a row, and schedules the next.
func (q *Queue[T]) Fail(ctx context.Context, held *T, cause error) error {
	next := q.Next(q.Table.item(held), q.Clock.Now(), cause)
	_, err := q.Update(ctx, "fail", held, func(tx *store.Tx, row *T, now time.Time) {
		q.Table.item(row).Release(now, next, cause)
		q.Table.Save(tx, row, now)
	})
	return err
}

// Update calls change with the stored version of a row, if that has the same Item.Owner, and reports
// whether it did. It runs even if ctx is canceled. name describes the update, as in store.Op.
func (q *Queue[T]) Update(ctx context.Context, name string, held *T, change func(tx *store.Tx, row *T, now time.Time)) (bool, error) {
	ctx, cancel := q.Clock.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
	defer cancel()

	key, owner, now := q.Table.key(held), q.Table.item(held).Owner, q.Clock.Now()
	return store.UpdateResult(ctx, store.Named(q.DB, q.Table.Kind+"."+name), now, func(tx *store.Tx) (bool, error) {
		row := q.Table.Get(tx, key.Values()...)
		ours := row != nil && q.Table.item(row).Owner == owner
		if ours {
			change(tx, row, now)
		}
		return ours, nil
	}, key)
}
