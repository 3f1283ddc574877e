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

	scheduler *scheduler.Scheduler
	queue     planQueue
	addedAt   time.Time
	seen      atomic.Pointer[plan] // what this process has last read
}

// planQueue is a scheduler.Queue. As a field, that generic type would be compiled again in every package
// that can reach a Job.
type planQueue interface {
	Add(task string, interval time.Duration)
	Wake() *worker.Signal
	Fail(ctx context.Context, held *plan, cause error) error
	Update(ctx context.Context, name string, held *plan, change func(*store.Tx, *plan, time.Time)) (bool, error)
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
	j.scheduler = s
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
		Abandon:     j.skip,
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

// ranAhead reports whether a replica whose clock is ahead has run the job at a time that is still in
// the future. The job then waits until that time. Resetting the job to the present instead would commit
// some scheduled times twice.
func (j *Job) ranAhead(p *plan) bool {
	latest := j.scheduler.Clock.Now().Add(j.scheduler.Skew + time.Minute)
	return p.last.due.After(latest) || p.triedAt.After(latest)
}

func (j *Job) key() []store.Value {
	return []store.Value{store.S(j.scheduler.Service), store.S(j.Name)}
}

// prepare makes sure that the job's plan, the row with its next time, exists and is not later than
// this process's schedule requires. It runs whenever the queue looks for work, because a restore or
// another release can change that row at any time.
func (j *Job) prepare(ctx context.Context) error {
	if err := j.Check(ctx); err != nil {
		return err
	}
	s := j.scheduler
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	p, err := plans.Find(ctx, s.DB, j.key()...)
	if err != nil {
		return err
	}
	j.seen.Store(p)
	if p == nil {
		return j.create(ctx)
	}
	if j.ranAhead(p) {
		s.Logger.Error("a replica whose clock is ahead has run a scheduled job, which now waits for that time; "+
			"correct the clocks, and see "+
			"https://github.com/retryproof/retryproof/blob/main/docs/library/schedules.md",
			Kind, j.Name, "next_run", p.NextAt)
	}
	if p.failing() {
		j.queue.Wake().Expect(recheck) // keeps FailingSince current if another process succeeds
	}

	if p.Tries > 0 {
		return nil // the next attempt chooses its time anyway
	}

	// Move the plan only to an earlier time. Another release may still be running, and its schedule may
	// need the time that is stored.
	next, err := j.Times.next(p.last, p.next, j.addedAt)
	if err != nil || !next.Before(p.next) {
		return err
	}
	_, err = j.queue.Update(ctx, "replan", p, func(tx *store.Tx, stored *plan, now time.Time) {
		// Another replica may have attempted or moved the plan since it was read.
		if stored.Tries == 0 && stored.next.Equal(p.next) && stored.last.due.Equal(p.last.due) {
			stored.moveTo(tx, next, now)
		}
	})
	return err
}

// create stores the job's plan, the row with its next time, unless that row exists. The first time is
// counted from when this process added the job rather than from now, so that no time is missed if the
// database has been down since.
func (j *Job) create(ctx context.Context) error {
	first, err := j.Times.After(j.addedAt)
	if err != nil {
		return err
	}
	j.warnIfEnded(first)

	now := j.scheduler.Clock.Now()
	return j.scheduler.DB.Update(ctx, store.Op{Name: Kind + ".create", Now: now, Decide: func(tx *store.Tx) error {
		if plans.Get(tx, j.key()...) == nil {
			p := &plan{service: j.scheduler.Service, name: j.Name}
			p.moveTo(tx, first, now)
		}
		return nil
	}})
}

func (j *Job) warnIfEnded(next time.Time) {
	if next.Equal(scheduler.Never) {
		j.scheduler.Logger.Warn("the schedule has no further times, so its job will not run again", Kind, j.Name)
	}
}

func (j *Job) attempt(ctx context.Context, held *plan) scheduler.Result {
	s := j.scheduler

	// A function that ignores its deadline would otherwise keep the job's only worker.
	err := worker.Supervise(ctx, s.Clock, func() (err error) {
		defer clip.Recover(&err, clip.PanicError)
		return j.runNext(ctx, held)
	})
	if err != nil {
		return scheduler.Result{Err: errors.Join(err, j.queue.Fail(ctx, held, err))}
	}

	j.queue.Wake().Notify() // the next time may be due already
	return scheduler.Result{}
}

// runNext runs the next time of this process's schedule, or plans it if it is not due.
func (j *Job) runNext(ctx context.Context, held *plan) error {
	next, err := j.Times.next(held.last, held.next, j.addedAt)
	if err != nil {
		return err
	}

	// The row was due because of another release's schedule, or an operator's retry.
	now := j.scheduler.Clock.Now()
	if next.After(now) {
		return j.planAfter(ctx, held, held.last)
	}

	current, err := j.catchUp(next, now)
	if err != nil {
		return err
	}
	last, err := j.commit(ctx, held.last, current)
	if err != nil {
		return err
	}
	return j.planAfter(ctx, held, last)
}

// catchUp returns the scheduled time to run, given that those from next to now are overdue. That is
// next, unless more than Job.CatchUp are overdue. It then logs that the oldest are skipped.
func (j *Job) catchUp(next, now time.Time) (run, error) {
	oldest, skipped, err := j.Times.catchUp(next, now, j.CatchUp)

	// This comes before the commit, so that a crash cannot make the loss a silent one.
	if skipped > 0 {
		j.scheduler.Logger.Warn("a scheduled job is further behind than ScheduleConfig.CatchUp allows; skipping its oldest times",
			Kind, j.Name, "skipped", skipped, "from", next, "resuming_at", oldest.due.UTC())
	}
	return oldest, err
}

// committed ends a transaction whose planned time another attempt has dealt with.
type committed struct{ last run }

func (*committed) Error() string { return "the scheduled time has already committed" }

// errRunLost ends an attempt that has outlived a failover. If it went on, the times that the new primary
// lacks would be skipped.
var errRunLost = errors.New("the database has lost a run of the job during this attempt")

// lastRun returns the job's mark, its latest committed time. It is zero if there is none.
func (j *Job) lastRun(tx *store.Tx) run {
	m := marks.Get(tx, j.key()...)
	if m == nil {
		return run{}
	}
	return m.run
}

// moveMark changes the job's mark, its latest committed time, from previous to current. It returns
// a *committed if another attempt has moved the mark on, and errRunLost if the database has lost
// previous. Releases can disagree about the time that follows previous, and only one of those times
// may commit.
func (j *Job) moveMark(tx *store.Tx, previous, current run) error {
	last := j.lastRun(tx)
	if last.due.After(previous.due) {
		return &committed{last}
	}
	if last.due.Before(previous.due) {
		return errRunLost
	}
	marks.Put(tx, &mark{service: j.scheduler.Service, name: j.Name, run: current})
	return nil
}

// commit runs the job's function for the time current, in the transaction that records it as the
// latest committed time. If another attempt has already committed a time after previous, it runs
// nothing. It returns the latest committed time.
func (j *Job) commit(ctx context.Context, previous, current run) (run, error) {
	op := store.Op{
		Name:   Kind + ".mark",
		Reads:  []store.Key{marks.At(j.key()...)},
		Decide: func(tx *store.Tx) error { return j.moveMark(tx, previous, current) },
	}
	err := j.Transact(ctx, current.due, func(ctx context.Context, tx store.DB) error { return tx.Update(ctx, op) })
	if earlier, ok := errors.AsType[*committed](err); ok {
		return earlier.last, nil
	}
	return current, err
}

// planAfter ends the attempt that has leased the row held, and makes that row due at the scheduled
// time after last, which has committed. If this fails, the next attempt finds that last is done,
// and does not run it again. If the database has lost last, the row is due immediately instead.
func (j *Job) planAfter(ctx context.Context, held *plan, last run) error {
	next, err := j.Times.next(last, held.next, j.addedAt)
	if err != nil {
		return err
	}
	j.warnIfEnded(next)

	_, err = j.queue.Update(ctx, "finish", held, func(tx *store.Tx, p *plan, now time.Time) {
		if j.lastRun(tx).due.Before(last.due) {
			p.Release(now, now, errRunLost)
			plans.Save(tx, p, now)
			return
		}
		p.last = last
		p.moveTo(tx, next, now)
	})
	return err
}
