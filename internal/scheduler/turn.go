package scheduler

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// turnPause is the time between two turns that start nothing while work is waiting.
const turnPause = 20 * time.Millisecond

// claimPause is how long after a claim the next may wait for more free workers.
const claimPause = 5 * time.Millisecond

// maxRateSleep is the longest that a turn sleeps for Queue.Rate.
const maxRateSleep = time.Second

// RunOnce takes one turn: it starts as many attempts as the policy allows, and returns their number.
func (q *Queue[T]) RunOnce(ctx context.Context) (_ int, err error) {
	if !q.inTurn.CompareAndSwap(false, true) {
		return 0, nil
	}
	defer q.inTurn.Store(false)

	if q.Check != nil {
		if err := q.Check(ctx); err != nil {
			return 0, err
		}
	}
	q.abandonHung()
	if !q.awaitTurn(ctx) {
		return 0, nil
	}

	// Polls succeed while a database rejects only writes, and a turn may write before its claim.
	defer func() { q.noteFailure(err) }()

	timed, cancel := q.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()
	if err := q.recordLineage(timed); err != nil {
		return 0, err
	}

	found, err := q.findAndRefresh(timed)
	if err != nil {
		return 0, err
	}
	if len(found.candidates) > 0 {
		q.watchBacklog(timed, found.candidates)
		paused, err := q.isPaused(timed)
		if err != nil || paused {
			return 0, err
		}
	}

	chosen, wait, unreserve := q.choose(found.candidates)
	defer unreserve()

	started, err := q.startAll(timed, chosen, found.keys)
	if err != nil {
		return 0, err
	}

	q.planNextTurn(found, len(chosen), started, wait)
	if started == len(chosen) { // otherwise another replica may have taken the rest too
		q.keepRest(ctx, found, chosen)
	}
	return started, nil
}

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
	if worker.Loops(ctx) && q.share.stillFull(now) { // a freed place wakes the queue sooner
		q.wake.Expect(sharedPause)
		return false
	}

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

// findAndRefresh is [Queue.find]. After a hint it will probably find work, whose claim needs the settings.
// So it reads those at the same time, which saves a round trip.
func (q *Queue[T]) findAndRefresh(ctx context.Context) (sample, error) {
	if !q.wake.TakeHint() || q.settingsAreFresh() {
		return q.find(ctx, q.Clock.Now())
	}

	var settings shared
	var refreshErr error
	refreshed := worker.Meanwhile(q.Clock, func() { settings, refreshErr = q.root().refresh(ctx, q.id()) })
	found, err := q.find(ctx, q.Clock.Now())

	q.Clock.Wait(refreshed)
	if refreshErr == nil { // otherwise isPaused tries again
		q.settings = settings
	}
	return found, err
}

// settingsAreFresh reports whether the cached settings can be used. They last a second, but not beyond a
// failover or a restore, because the next claim must know about lost commits.
func (q *Queue[T]) settingsAreFresh() bool {
	return q.Clock.Now().Sub(q.settings.at) < time.Second && !q.Restore.Superseded(q.settings.database)
}

// isPaused reports whether an operator has paused the queue.
func (q *Queue[T]) isPaused(ctx context.Context) (bool, error) {
	if q.settingsAreFresh() {
		return q.settings.paused, nil
	}

	var err error
	q.settings, err = q.root().refresh(ctx, q.id())
	return q.settings.paused, err
}

// choose returns the due candidates that may start now, and how long until another may, if that is
// only a matter of time. The chosen ones count against the limits that all queues of the process
// share until unreserve is called, and must not be modified before that.
func (q *Queue[T]) choose(due []candidate) (chosen []candidate, wait time.Duration, unreserve func()) {
	now := q.Clock.Now()
	process := &q.root().inFlight

	q.mu.Lock()
	defer q.mu.Unlock()
	process.mu.Lock()
	defer process.mu.Unlock()

	allowed := due
	if process.suspects > 0 && now.Sub(process.suspectAt) < maxIsolation {
		allowed = slices.DeleteFunc(slices.Clone(due), func(c candidate) bool { return c.staked })
	}

	// While the limit is full or the rate used up, calls would be chosen again and again, and keep out the rest.
	onlyLocal := q.rateAt.Sub(now) > maxRateSleep
	if q.share != nil || onlyLocal {
		local := slices.DeleteFunc(slices.Clone(allowed), func(c candidate) bool { return !c.local })
		chosen, wait = choose(q.load, local, process.bytes, now)
	}
	if len(chosen) == 0 && !onlyLocal {
		chosen, wait = choose(q.load, allowed, process.bytes, now)
	}
	if len(allowed) < len(due) {
		wait = sooner(wait, sharedPause)
	}

	process.addLocked(+1, chosen)
	return chosen, wait, func() { process.add(-1, chosen...) }
}

func (q *Queue[T]) needsPlace(c candidate) bool { return q.share != nil && !c.local }

// inFlight describes the attempts of all of a client's queues.
type inFlight struct {
	mu     sync.Mutex
	bytes  int // how much of [byteBudget] they use
	staked int // how many have a stake

	suspects  int       // see [Queue.isolate]
	suspectAt time.Time // when the latest of those began
}

// add counts each of the attempts n times, where n is 1 or -1.
func (f *inFlight) add(n int, attempts ...candidate) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.addLocked(n, attempts)
}

func (f *inFlight) addLocked(n int, attempts []candidate) {
	for _, c := range attempts {
		f.bytes += n * c.bytes
		if c.staked {
			f.staked += n
		}
	}
}

// startAll claims the chosen rows and starts their attempts. It returns how many it has started.
func (q *Queue[T]) startAll(ctx context.Context, chosen []candidate, found []store.Key) (int, error) {
	chosen, err := q.admit(ctx, chosen)
	if err != nil || len(chosen) == 0 {
		return 0, err
	}

	keys := make([]store.Key, len(chosen))
	unused := 0 // places
	for i, c := range chosen {
		keys[i] = found[c.row]
		if q.needsPlace(c) {
			unused++
		}
	}
	defer func() { q.share.giveBack(unused) }()

	rows, err := q.claim(ctx, chosen, keys)
	if err != nil {
		return 0, err
	}

	q.claimedAt = q.Clock.Now()
	started := 0
	for i, row := range rows {
		if row == nil {
			q.passOver(keys[i], q.Clock.Now())
			continue
		}

		if q.needsPlace(chosen[i]) {
			unused--
		}
		q.run(ctx, chosen[i], &keys[i], row)
		started++
	}
	return started, nil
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
