package stream

// This file decides when the recount function of [Register] runs, and for which result.

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

const (
	// maxRecounts limits the concurrent recounts, and maxRetries those of results that have failed before.
	// So results that keep failing cannot take every place, and one that hangs stops no other retry.
	maxRecounts = 4
	maxRetries  = 2

	// scanEvery is the pause between two scans for due results. One step reads up to scanLimit rows.
	scanEvery = 10 * time.Second
	scanLimit = 500
)

var recountBackoff = backoff.Doubling{Min: 10 * time.Second, Max: 10 * time.Minute}

type recountFunc[R any] = func(ctx context.Context, key R, upTo Position) (R, error)

// recounter calls the application's recount function beside a job. Each call has a goroutine that never
// touches the job, so the job goes on counting, and renews its lease as usual.
type recounter[R comparable, E any] struct {
	job     *Job[R, E]
	recount recountFunc[R]
	log     *warnings
	wake    *worker.Signal // notified when a call returns

	// due holds the keys that the scan has found. The job may have corrected their results since.
	due []R
	// scanned is the last row that an unfinished scan has read, or nil. scanAt is when the scan goes on.
	scanned *saved[R]
	scanAt  time.Time

	// The model test checks these invariants after each step, with those of [Job].
	//  1. There are at most maxRecounts attempts, of which at most maxRetries are retries.
	//  2. A cell of the job is being recounted exactly if it has an attempt, and it has at most one.
	//  3. A key is in failures exactly if it is in retries or its retry is running, and never both.
	attempts []*attempt[R, E]
	failures map[R]int  // the number of consecutive failures, by key
	retries  []retry[R] // the earliest first
}

// attempt is one call of the recount function.
type attempt[R, E any] struct {
	cell    *cell[R, E]
	beganAt time.Time
	cancel  context.CancelFunc

	returned atomic.Bool // row and err are set
	row      R
	err      error
}

// retry is a result that waits for its next recount after a failed one.
type retry[R any] struct {
	key R
	at  time.Time
}

// beginDue fills the free places with recounts of due results, and returns how many it has begun.
func (r *recounter[R, E]) beginDue(ctx context.Context) (begun int, _ error) {
	if !r.job.running {
		// Another process recounts meanwhile. The marks are stored, so a later scan finds what is left.
		r.due, r.scanned = nil, nil
		return 0, nil
	}

	now := r.job.config.Clock.Now()
	if err := r.scan(ctx, now); err != nil {
		return 0, err
	}

	for places := r.places(); len(r.attempts) < places; {
		key, ok := r.next(now, min(maxRetries, places-1))
		if !ok {
			break
		}

		c, err := r.job.beginRecount(ctx, key, now)
		if c == nil {
			delete(r.failures, key) // if the result is still marked, a later scan finds it
			if err != nil {
				return begun, err
			}
			continue
		}
		r.start(ctx, &attempt[R, E]{cell: c, beganAt: now})
		begun++
	}
	return begun, nil
}

// places returns how many recounts may run concurrently. Each may hold a connection of the application's
// pool. If they held all, the job could not read or renew its lease, and a takeover would void them.
func (r *recounter[R, E]) places() int {
	if db, ok := core.As[store.Pooled](r.job.db); ok {
		if _, size := db.ConnectionPool(); size > 2 { // SQLite reports 2, but does not limit its readers
			return min(maxRecounts, size-1)
		}
	}
	return maxRecounts
}

// scan refills r.due. It goes on where it stopped, so marks that stay, such as those of failing results,
// neither hide the later ones nor delay the counting.
func (r *recounter[R, E]) scan(ctx context.Context, now time.Time) error {
	if len(r.due) > 0 || now.Before(r.scanAt) {
		return nil
	}

	read := 0
	err := r.job.eachDue(ctx, r.scanned, func(s *saved[R]) bool {
		if s.job == r.job.config.Job {
			r.due = append(r.due, r.job.program.Tables.empty(s.row))
		}
		r.scanned = s
		read++
		return read < scanLimit
	})
	if read < scanLimit {
		r.scanned, r.scanAt = nil, now.Add(scanEvery)
	}
	return err
}

// next removes the next result to recount from r.retries or r.due. ok is false if there is none.
func (r *recounter[R, E]) next(now time.Time, retryPlaces int) (key R, ok bool) {
	retrying := len(r.failures) - len(r.retries) // see the invariants
	if len(r.retries) > 0 && !now.Before(r.retries[0].at) && retrying < retryPlaces {
		key, r.retries = r.retries[0].key, r.retries[1:]
		return key, true
	}

	for len(r.due) > 0 {
		key, r.due = r.due[0], r.due[1:]
		if r.failures[key] == 0 {
			return key, true
		}
	}
	return key, false
}

// start calls the recount function concurrently, up to the job's current position.
func (r *recounter[R, E]) start(ctx context.Context, a *attempt[R, E]) {
	config, key, upTo := r.job.config, a.cell.key, r.job.position
	limited, cancel := config.Clock.WithTimeout(worker.UntilShutdown(ctx), config.RecountTimeout)
	a.cancel = cancel
	r.attempts = append(r.attempts, a)

	worker.Go(ctx, func(context.Context) error {
		a.row, a.err = r.call(limited, key, upTo)
		a.returned.Store(true)
		r.wake.Notify()
		return nil
	})
}

func (r *recounter[R, E]) call(ctx context.Context, key R, upTo Position) (_ R, err error) {
	defer clip.Recover(&err, clip.PanicError)
	row, err := r.recount(ctx, key, upTo)
	if err != nil {
		return row, err
	}

	// A function that misses the error of a canceled query, such as that of Rows.Err, returns a partial sum.
	return row, context.Cause(ctx)
}

// collect applies the recounts that have returned, and gives up those that have timed out or are void.
// It returns the number of all these.
func (r *recounter[R, E]) collect(ctx context.Context) int {
	before, now := len(r.attempts), r.job.config.Clock.Now()
	r.attempts = slices.DeleteFunc(r.attempts, func(a *attempt[R, E]) bool {
		key, returned := a.cell.key, a.returned.Load()
		switch {
		case !r.job.isCurrent(a.cell):
			delete(r.failures, key) // if the result is still marked, a later scan finds it
		case returned && a.err == nil:
			r.record(key, r.job.applyRecount(a.cell, a.row), now)
		case worker.Stopping(ctx): // the shutdown has canceled the call, which is no failure
			return false
		case returned:
			r.record(key, a.err, now)
		case now.Sub(a.beganAt) >= r.job.config.RecountTimeout: // the function may ignore its context
			r.record(key, context.DeadlineExceeded, now)
		default:
			return false
		}

		a.cancel()
		a.cell.recounting = nil
		return true
	})
	return before - len(r.attempts)
}

// record notes how the recount of a result has ended. After an error, it schedules a retry.
func (r *recounter[R, E]) record(key R, err error, now time.Time) {
	if err == nil {
		delete(r.failures, key)
		return
	}

	r.failures[key]++
	at := now.Add(recountBackoff.After(r.failures[key]))
	i, _ := slices.BinarySearchFunc(r.retries, at, func(other retry[R], at time.Time) int { return other.at.Compare(at) })
	r.retries = slices.Insert(r.retries, i, retry[R]{key, at})

	r.log.warn("recount of a stream result failed; the result may be wrong until a retry succeeds",
		"key", fmt.Sprintf("%+v", key), "attempts", r.failures[key], "failing_results", len(r.failures), "error", err)
}
