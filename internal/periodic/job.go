package periodic

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// Job is one process's part in running a schedule. Set its fields, and then call [Job.Add].
type Job struct {
	Name    string
	Times   Times
	Timeout time.Duration
	CatchUp int // how many due times are kept

	// Check is called before any work. An error stops the job.
	Check func(context.Context) error

	// Transact calls advance and then the application's function, in one transaction.
	Transact func(ctx context.Context, due time.Time, advance Advance) error

	queue   *scheduler.Queue[plan]
	addedAt time.Time
	seen    atomic.Pointer[plan] // what this process has last read
}

// Advance moves a job's mark in the transaction tx, which must roll back after an error.
type Advance func(ctx context.Context, tx store.DB) error

const (
	storeTimeout = 10 * time.Second

	// recheck is how soon a process notices that a failing job has succeeded in another one.
	recheck = 30 * time.Second
)

// Add adds the job to the tasks of s.
func (j *Job) Add(s *scheduler.Scheduler) {
	j.addedAt = s.Clock.Now()
	j.queue = &scheduler.Queue[plan]{
		Scheduler:   s,
		Table:       plans,
		Name:        j.Name,
		Timeout:     j.Timeout,
		Backoff:     backoff.Doubling{Min: time.Second, Max: 10 * time.Minute},
		Concurrency: 1,
		Guarded:     true,
		Check:       j.prepare,
		Run:         j.attempt,
		Claimed: func(p *plan, now time.Time, _ bool) {
			if p.triedAt.IsZero() {
				p.triedAt = now
			}
		},
	}
	j.queue.Add(j.Task(), time.Second)
}

// Task returns the name of the job's task.
func (j *Job) Task() string { return Kind + ":" + j.Name }

// FailingSince reports whether the job's attempts in all processes have been failing since t, or a wrong
// clock keeps it from running.
func (j *Job) FailingSince(t time.Time) bool {
	p := j.seen.Load()
	if p == nil {
		return false
	}
	if j.ranAhead(p) {
		return true
	}
	return p.failing() && !p.triedAt.After(t)
}

// ranAhead reports whether a replica has run the job at a time that is still in the future. The job then
// waits for that time. Moving it back would commit some times twice.
func (j *Job) ranAhead(p *plan) bool {
	latest := j.queue.Clock.Now().Add(j.queue.Skew + time.Minute)
	return p.last.After(latest) || p.triedAt.After(latest)
}

func (j *Job) key() []store.Value { return []store.Value{store.S(j.queue.Service), store.S(j.Name)} }

// prepare stores the plan if it is missing or too late for this schedule. It runs before each turn,
// because a restore or another release can change the plan at any time.
func (j *Job) prepare(ctx context.Context) error {
	if err := j.Check(ctx); err != nil {
		return err
	}
	q := j.queue
	ctx, cancel := q.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	p, err := plans.Find(ctx, q.DB, j.key()...)
	if err != nil {
		return err
	}
	j.seen.Store(p)
	if p == nil {
		return j.create(ctx)
	}
	if j.ranAhead(p) {
		q.Logger.Error("a replica whose clock is ahead has run a scheduled job, which now waits for that time; "+
			"correct the clocks, and see docs/library/schedules.md", Kind, j.Name, "next_run", p.NextAt)
	}
	if p.failing() {
		q.Wake().Expect(recheck) // keeps FailingSince current if another process succeeds
	}

	next, err := j.Times.sooner(p, q.Clock.Now())
	if err != nil || next.Equal(p.next) {
		return err
	}
	_, err = q.Update(ctx, "replan", p, func(tx *store.Tx, stored *plan, now time.Time) {
		// Another replica may have attempted or moved the plan since it was read.
		if stored.Tries == 0 && stored.next.Equal(p.next) && stored.last.Equal(p.last) {
			stored.moveTo(tx, next, now)
		}
	})
	return err
}

// create plans the first time after the job was added, even if the database has been down since.
func (j *Job) create(ctx context.Context) error {
	first, err := j.Times.After(j.addedAt)
	if err != nil {
		return err
	}
	j.warnIfEnded(first)

	now := j.queue.Clock.Now()
	return j.queue.DB.Update(ctx, store.Op{Name: Kind + ".create", Now: now, Decide: func(tx *store.Tx) error {
		if plans.Get(tx, j.key()...) == nil {
			p := &plan{service: j.queue.Service, name: j.Name}
			p.moveTo(tx, first, now)
		}
		return nil
	}})
}

func (j *Job) warnIfEnded(next time.Time) {
	if next.Equal(scheduler.Never) {
		j.queue.Logger.Warn("the schedule has no further times, so its job will not run again", Kind, j.Name)
	}
}

func (j *Job) attempt(ctx context.Context, held *plan) scheduler.Result {
	q := j.queue

	// An operator's retry makes the row due, but must not run a time that has yet to come.
	if held.next.After(q.Clock.Now()) {
		_, err := q.Update(ctx, "return", held, func(tx *store.Tx, p *plan, now time.Time) {
			p.Return()
			p.Release(now, p.next, nil)
			p.triedAt = time.Time{}
			plans.Save(tx, p, now)
		})
		return scheduler.Result{Err: err}
	}

	// A function that ignores its deadline would otherwise keep the job's only worker.
	err := worker.Supervise(ctx, q.Clock, func() (err error) {
		defer func() {
			if value := recover(); value != nil {
				err = errors.New("panic: " + clip.Panic(value))
			}
		}()

		last, err := j.commit(ctx, held)
		if err != nil {
			return err
		}
		return j.planAfter(ctx, held, last)
	})
	if err != nil {
		return scheduler.Result{Err: errors.Join(err, q.Fail(ctx, held, err))}
	}

	q.Wake().Notify() // the next time may be due already
	return scheduler.Result{}
}

// committed ends a transaction whose planned time another attempt has dealt with.
type committed struct{ due time.Time }

func (*committed) Error() string { return "the scheduled time has already committed" }

// errRunLost ends an attempt that has outlived a failover. If it went on, the times that the new primary
// lacks would be skipped.
var errRunLost = errors.New("the database has lost a run of the job during this attempt")

// hasReached reports whether the job's mark, its latest committed time, is t or later.
func (j *Job) hasReached(tx *store.Tx, t time.Time) bool {
	m := marks.Get(tx, j.key()...)
	if m == nil {
		return t.IsZero()
	}
	return !m.due.Before(t)
}

// commit runs the job, unless its mark has already reached the planned time. It returns the time of the
// mark afterwards.
func (j *Job) commit(ctx context.Context, held *plan) (time.Time, error) {
	q := j.queue
	planned, previous := held.planned(), held.last
	due, skipped, err := j.Times.catchUp(planned, q.Clock.Now(), j.CatchUp)
	if err != nil {
		return time.Time{}, err
	}

	decide := func(tx *store.Tx) error {
		if j.hasReached(tx, planned) {
			return &committed{marks.Get(tx, j.key()...).due}
		}
		if !j.hasReached(tx, previous) {
			return errRunLost
		}
		marks.Put(tx, &mark{service: q.Service, name: j.Name, due: due})
		return nil
	}

	// This comes before the commit, so that a crash cannot make the loss a silent one.
	if skipped > 0 {
		q.Logger.Warn("a scheduled job is further behind than WithCatchUp allows; skipping its oldest times",
			Kind, j.Name, "skipped", skipped, "from", planned, "resuming_at", due.UTC())
	}

	err = j.Transact(ctx, due, func(ctx context.Context, tx store.DB) error {
		return tx.Update(ctx, store.Op{Name: Kind + ".mark", Reads: []store.Key{marks.At(j.key()...)}, Decide: decide})
	})
	if earlier, ok := errors.AsType[*committed](err); ok {
		return earlier.due.In(planned.Location()), nil
	}
	return due, err
}

// planAfter ends the attempt, and plans the time after last, which has committed. If that fails,
// the next attempt sees from the mark that last is done, and does not run it again.
func (j *Job) planAfter(ctx context.Context, held *plan, last time.Time) error {
	next, replaced, err := j.Times.following(last)
	if err != nil {
		return err
	}
	if !replaced.IsZero() {
		j.queue.Logger.Info("the schedule has changed; skipping its time in a period that already had a run",
			Kind, j.Name, "ran", last, "skipped", replaced)
	}
	j.warnIfEnded(next)

	_, err = j.queue.Update(ctx, "finish", held, func(tx *store.Tx, p *plan, now time.Time) {
		if !j.hasReached(tx, last) {
			p.Release(now, now, errRunLost)
			plans.Save(tx, p, now)
			return
		}
		p.last = last
		p.moveTo(tx, next, now)
	})
	return err
}
