package scheduler

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
)

// wantTake asks the rate and the limit for some calls, and checks how many they allow.
func (p *process) wantTake(q *Queue[job], wanted, allowed int) {
	p.Helper()
	granted, err := q.take(p.Context(), wanted)
	p.must(err)
	equal(p, "calls allowed to "+q.Name, granted.calls, allowed)
}

// stepLimit runs the task of the queue's limit once.
func (p *process) stepLimit(q *Queue[job]) {
	p.Helper()
	var err error
	inLoop(func(ctx context.Context) { _, err = q.share.limit.step(ctx) })
	p.must(err)
}

func (p *process) wantInUse(places int) {
	p.Helper()
	got, err := p.PlacesInUse(p.Context(), "model")
	p.must(err)
	equal(p, "places in use", got, places)
}

func TestLimit_IsSharedByQueuesAndProcesses(t *testing.T) {
	t.Parallel()
	a := newProcess(t)
	b := a.replica()
	chat, search, remote := a.queue("chat", 4), a.queue("search", 4), b.queue("chat", 4)

	a.wantTake(chat, 1, 1)
	a.wantTake(chat, 1, 1)
	a.wantTake(search, 1, 1)
	b.wantTake(remote, 3, 1)
	a.wantTake(chat, 1, 0)
	a.wantInUse(4)

	// One task and one write serve all the queues of a process.
	equal(t, "tasks", len(a.Tasks.Loops()), 4) // with a poll, and one for each queue
	chat.share.giveBack(1)
	search.share.giveBack(1)
	equal(t, "wake of the limit's task", nextWake(&chat.share.limit.wake), 0)
	equal(t, "writes", a.queries(func() { a.stepLimit(chat) }), 1)
	b.wantTake(remote, 3, 2)
}

func TestLimit_TakeIsOneRoundTripAndLogsNothing(t *testing.T) {
	t.Parallel()
	for _, rate := range []float64{0, 1} {
		for _, places := range []int{0, 1} {
			p := newProcess(t)
			var log strings.Builder
			p.Logger = slog.New(slog.NewTextHandler(&log, nil))
			q := p.queue("chat", places)
			q.Rate = rate

			equal(t, "queries", p.queries(func() { p.wantTake(q, 1, 1) }), 1)
			equal(t, "log", log.String(), "")
		}
	}
}

func TestLimit_LowerMaxThanPlacesInUseAllowsNothing(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.wantTake(p.queue("chat", 5), 5, 5)
	p.wantTake(p.queue("batch", 2), 1, 0)
	p.wantInUse(5)
}

func TestLimit_FailedClaimReturnsItsPlaces(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 2)
	p.enqueue(q, 2, false)

	p.db.on["job.claim"] = fail
	p.wantFailedTurn(q)
	p.stepLimit(q)
	p.wantInUse(0)

	clear(p.db.on)
	p.wantTurn(q, 2)
}

func TestLimit_ClaimThatLosesItsRowsReturnsItsPlaces(t *testing.T) {
	t.Parallel()
	slow := newProcess(t)
	fast := slow.replica()
	q := slow.queue("chat", 2)
	slow.enqueue(q, 2, false)

	slow.db.on["job.claim"] = func(claim func() error) error {
		fast.wantTurn(fast.queue("chat", 0), 2)
		return claim()
	}
	slow.wantTurn(q, 0)
	slow.stepLimit(q)
	slow.wantInUse(0)
	equal(t, "rows that the next turns pass over", len(q.contended), 2)
}

func TestLimit_EachAttemptReturnsExactlyOnePlace(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 3)
	p.wantTake(q, 2, 2) // for calls that keep running
	p.enqueue(q, 1, false)

	q.Run = func(_ context.Context, j *job) Result {
		equal(t, "places during the call", q.share.heldNow(), 3)
		j.LeavePlace()
		equal(t, "places while the result is stored", q.share.heldNow(), 2)
		return Result{}
	}
	p.wantTurn(q, 1)
	p.stepLimit(q)
	p.wantInUse(2)
}

func TestLimit_WorkWithoutACallNeedsNoPlace(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 1)
	p.wantTake(q, 2, 1)
	p.enqueue(q, 20, false)
	p.clock.Advance(time.Second)
	p.enqueue(q, 2, true)

	p.db.on["queue.rate"] = fail
	var started int
	inLoop(func(ctx context.Context) { started, _ = q.RunOnce(ctx) })
	equal(t, "started", started, 2)
	equal(t, "writes of the limit", p.queries(func() { p.stepLimit(q) }), 0)
	p.wantInUse(1)
}

func TestLimit_FailedTakeStartsNothingAndLeaksNothing(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 2)
	p.enqueue(q, 2, false)

	p.db.on["queue.rate"] = loseAck
	p.wantFailedTurn(q)
	p.wantInUse(2)

	equal(t, "wake of the limit's task", nextWake(&q.share.limit.wake), 0)
	p.stepLimit(q)
	p.wantInUse(0)
}

func TestTurn_AbandonedUpdateWritesNothing(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"queue.rate", "job.claim"} {
		p := newProcess(t)
		q := p.queue("chat", 1)
		p.enqueue(q, 1, false)

		var late func() error
		p.db.on[name] = func(update func() error) error {
			late = update
			return store.Unconfirmed(context.DeadlineExceeded)
		}
		p.wantFailedTurn(q)
		p.stepLimit(q)
		equal(t, name+" is rejected", late() != nil, true)

		clear(p.db.on)
		p.wantTurn(q, 1)
	}
}

func TestLimit_PlacesOfADeadProcessExpireAfterTheSkew(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.wantTake(p.queue("chat", 2), 2, 2)

	p.clock.Advance(maxLease + p.Skew)
	p.wantInUse(2)
	p.clock.Advance(time.Millisecond)
	p.wantInUse(0)
}

func TestLimit_RunningCallsCountAfterTheirPlacesHaveExpired(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 3)
	p.wantTake(q, 2, 2)

	p.clock.Advance(time.Minute)
	p.wantTake(q, 3, 1)
	p.wantInUse(3)
}

func TestLimit_OutageKeepsPlacesUntilTheirCallsHaveTimedOut(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 2)
	p.wantTake(q, 2, 2)
	p.clock.Advance(maxLease)

	p.db.on["limit.renew"] = fail
	_, err := q.share.limit.step(p.Context())
	equal(t, "error of the renewal", err, errDown)

	p.clock.Advance(p.Skew + q.Timeout)
	p.wantInUse(2)
	p.clock.Advance(time.Millisecond)
	p.wantInUse(0)
}

func TestPlacesInUse_ReportsAFailedRead(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.db.on["read"] = fail
	_, err := p.PlacesInUse(p.Context(), "model")
	equal(t, "error", err, errDown)
}

func TestLimit_QueueWithoutAPlaceGetsTheNext(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	busy, starved := p.queue("batch", 2), p.queue("chat", 2)
	p.wantTake(busy, 2, 2)
	p.wantTake(starved, 1, 0)

	busy.share.giveBack(1)
	p.wantTake(busy, 1, 0) // a returned place counts until it is stored
	p.stepLimit(busy)
	p.wantTake(busy, 1, 0)
	p.wantTake(starved, 1, 1)

	starved.share.giveBack(1)
	p.stepLimit(starved)
	p.wantTake(busy, 1, 1) // no queue is waiting any more
}

func TestLimit_QueueThatWaitsForItsRateReservesNoPlace(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	busy, slow := p.queue("batch", 1), p.queue("chat", 1)
	slow.Rate = 0.1
	p.wantTake(slow, 1, 1)
	slow.share.giveBack(1)
	p.stepLimit(slow)
	p.wantTake(busy, 1, 1)
	p.wantTake(slow, 1, 0) // the limit is full

	busy.share.giveBack(1)
	p.stepLimit(busy)
	p.wantTake(slow, 2, 0) // the rate is used up
	equal(t, "waits for a place", slow.share.isFull(), false)
	p.wantTake(busy, 1, 1)
}

func TestLimit_WaitingQueueKeepsItsTurnWhileTheLimitIsFull(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	busy, starved := p.queue("batch", 1), p.queue("chat", 1)
	busy.Rate = 1000
	p.wantTake(busy, 1, 1)
	p.wantTake(starved, 1, 0)
	p.wantTake(starved, 1, 0)

	busy.share.giveBack(1)
	p.stepLimit(busy)
	p.clock.Advance(time.Second)
	p.wantTake(busy, 1, 0)
}

func TestRenewal_KeepsThePlacesOfLongCallsWithFewWrites(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 2)
	p.wantTake(q, 2, 2)

	writesInAMinute := func() (writes int64) {
		for range 60 {
			p.clock.Advance(time.Second)
			writes += p.queries(func() { p.stepLimit(q) })
		}
		return writes
	}
	equal(t, "writes during the calls", writesInAMinute(), 12)
	p.wantInUse(2)
	equal(t, "offers", p.offers, 0)

	q.share.giveBack(2)
	equal(t, "writes after the calls", writesInAMinute(), 1)

	rows, err := p.DB.Read(p.Context(), p.settingsKey(q.limitID()))
	p.must(err)
	equal(t, "stored holders", p.decode(q.limitID(), rows[0]).holders, "[]")
}

func TestRenewal_IsNotPostponedByTakesThatGetNothing(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 1)
	p.wantTake(q, 1, 1)
	for range 60 {
		p.clock.Advance(time.Second)
		p.wantTake(q, 1, 0)
		p.stepLimit(q)
		p.wantInUse(1)
	}
}

func TestRenewal_FailedReturnIsRepeated(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 2)
	p.wantTake(q, 2, 2)
	q.share.giveBack(1)

	p.db.on["limit.renew"] = fail
	_, err := q.share.limit.step(p.Context())
	equal(t, "error", err, errDown)

	clear(p.db.on)
	p.stepLimit(q)
	p.wantInUse(1)
}

func TestRenewal_PlaceReturnedDuringAWriteGetsAnother(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 2)
	p.wantTake(q, 2, 2)
	q.share.giveBack(1)

	p.db.on["limit.renew"] = func(write func() error) error {
		defer q.share.giveBack(1)
		return write()
	}
	p.stepLimit(q)
	p.wantInUse(1)

	clear(p.db.on)
	p.stepLimit(q)
	p.wantInUse(0)
}

func TestRenewal_DelayedWriteDoesNotUndoALaterTake(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 5)
	p.wantTake(q, 2, 2)
	q.share.giveBack(1)

	p.db.on["limit.renew"] = func(write func() error) error {
		p.wantTake(q, 2, 2)
		return write()
	}
	p.stepLimit(q)
	p.wantInUse(3)
}

func TestRenewal_DuringATakeLowersNothing(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 5)
	p.wantTake(q, 2, 2)
	q.share.giveBack(1)

	p.db.on["queue.rate"] = func(take func() error) error {
		err := take()
		equal(t, "writes for a returned place", p.queries(func() { p.stepLimit(q) }), 0)
		p.clock.Advance(renewPlacesEvery)
		equal(t, "writes for a renewal", p.queries(func() { p.stepLimit(q) }), 1)
		nextWake(&q.share.limit.wake)
		return err
	}
	p.wantTake(q, 2, 2)
	p.wantInUse(4)

	// The next step frees the returned place, although no renewal is due.
	q.share.renewedAt = p.clock.Now()
	equal(t, "wake of the limit's task", nextWake(&q.share.limit.wake), 0)
	p.stepLimit(q)
	p.wantInUse(3)
}

func TestRenewal_StopsForACallThatIgnoresItsTimeout(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 1)
	p.enqueue(q, 1, false)

	q.Run = func(context.Context, *job) Result {
		p.clock.Advance(q.Timeout + storeTimeout)
		p.stepLimit(q)
		p.wantInUse(0)
		return Result{}
	}
	p.wantTurn(q, 1)
	equal(t, "places after the call has returned", q.share.heldNow(), 0)
}

func TestLimit_ShutdownRenewsAndThenOffersItsPlaces(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 2)
	p.wantTake(q, 2, 2)
	task := p.Tasks.Loops()[0]

	for range 10 {
		p.clock.Advance(renewPlacesEvery)
		task.KeepAlive(p.Context())
	}
	p.wantInUse(2)
	equal(t, "offers during the calls", p.offers, 0)

	q.share.giveBack(2)
	task.Drain(p.Context())
	p.wantInUse(0)
	equal(t, "offers", p.offers, 1)
}
