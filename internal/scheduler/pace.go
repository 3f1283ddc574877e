package scheduler

// This file decides when a queue takes its next turn, so that work which cannot start costs few queries.

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
)

// turnPause is the time between two turns that start nothing while work is waiting.
const turnPause = 20 * time.Millisecond

// claimPause is how long after a claim the next may wait for more free workers.
const claimPause = 5 * time.Millisecond

// maxRateSleep is the longest that a turn sleeps for Queue.Rate.
const maxRateSleep = time.Second

// awaitTurn reports whether the queue may look for due work and start it now. It may not while the
// database awaits its check for lost commits, or right after it has found itself paused, its rate used up,
// its limit full or every worker busy. It then arranges for the queue to be woken later.
func (q *Queue[T]) awaitTurn(ctx context.Context) bool {
	// After lost commits, the queue waits until the application has checked the database.
	if q.Guarded && q.Restore.Checked(ctx) != nil {
		q.wake.Expect(time.Second)
		return false
	}

	// Every poll finds the backlog of a paused queue. That must not cost a scan each.
	if q.settings.paused && q.Clock.Now().Sub(q.settings.at) < time.Second {
		q.wake.Expect(time.Second)
		return false
	}

	if !q.awaitRate(ctx) {
		return false
	}

	now := q.Clock.Now()
	if q.share != nil && worker.Loops(ctx) && !q.share.mayScan(now, q.announced.Load()) {
		return false
	}
	q.announced.Store(false)

	q.mu.Lock()
	defer q.mu.Unlock()

	// Every new row wakes the queue. While it is full, that must not cost a query each.
	stillFull := q.load.running > 0 && !q.freed
	if stillFull && now.Sub(q.fullAt) < turnPause {
		q.wake.Expect(turnPause)
		return false
	}

	// A claim costs much the same for one row as for many. If attempts are short, wait a moment for
	// more of the workers.
	fewFree := q.load.running > q.Concurrency-min(q.Concurrency*3/4, maxClaim)
	if fewFree && q.pageSize > pageSize && now.Sub(q.claimedAt) < claimPause {
		q.wake.Expect(claimPause)
		return false
	}

	q.waiting = true // so that an attempt that ends during this turn wakes the queue again

	// A turn that resumes in the middle of the queue cannot offer a freed worker to the lanes
	// before it. So q.freed stays set until a turn reads from the start.
	if q.bookmarks.queue == 0 {
		q.freed = false
	}
	return true
}

// awaitRate is the part of [Queue.awaitTurn] for Queue.Rate.
func (q *Queue[T]) awaitRate(ctx context.Context) bool {
	now := q.Clock.Now()
	wait := q.rateAt.Sub(now)
	if wait <= 0 {
		return true
	}

	// If the next call is allowed soon, sleep here instead of returning. Some callers stop as
	// soon as RunOnce starts nothing, and they would leave a backlog behind.
	if wait <= maxRateSleep {
		return q.Clock.Sleep(ctx, wait) == nil
	}

	// Work that makes no call must not wait that long. Look for it, but not for every new row.
	if now.Sub(q.lookedAt).Abs() < time.Second {
		q.wake.Expect(time.Second)
		return false
	}
	q.lookedAt = now
	q.wake.Expect(wait)
	return true
}

// planNextTurn decides when the queue looks for work again, after it has chosen some of the
// candidates in found and started some of those. wait is the time until the policy allows another,
// or zero. New rows, the table's poll and the end of an attempt also wake the queue.
func (q *Queue[T]) planNextTurn(found sample, chosen, started int, wait time.Duration) {
	now := q.Clock.Now()
	q.mu.Lock()
	defer q.mu.Unlock()

	q.waiting = found.backlog || started < len(found.candidates)
	heldBack := chosen < len(found.candidates) && chosen < maxClaim

	switch {
	case !q.waiting:
		return

	case q.share.isFull(): // a freed place wakes the queue, and the poll finds one that has expired
		return

	case started < chosen: // because of Queue.Rate, or because another replica was faster
		q.wake.Notify()

	case chosen > 0 && !heldBack: // there may be workers for the rows beyond the sample
		q.wake.Notify()

	case found.partial, q.freed, found.contended: // another sample may find work that can start
		q.wake.Expect(turnPause)

	case wait > 0: // paced attempts catch up, so they can start in small batches
		q.wake.Expect(max(wait, turnPause))

	default: // every worker is busy, and the end of an attempt wakes the queue
		q.fullAt = now
		q.offer(found.candidates, now)
	}
}

// offer tells the other replicas of new work for which this process has no worker. A process announces only
// the work of queues that it does not run, so they would otherwise wait for their polls.
func (q *Queue[T]) offer(due []candidate, now time.Time) {
	if q.OfferWork == nil || now.Sub(q.offeredAt).Abs() < sharedPause {
		return
	}
	if slices.ContainsFunc(due, func(c candidate) bool { return now.Sub(c.due) < sharedPause }) {
		q.offeredAt = now
		q.OfferWork(q.wake)
	}
}
