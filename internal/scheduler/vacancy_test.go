package scheduler

import (
	"context"
	"testing"
	"time"
)

// waitingForAnother returns a process whose queue has found the limit full, and a function that frees one of
// the two places, which another process holds.
func waitingForAnother(t *testing.T) (p *process, q *Queue[job], free func()) {
	t.Helper()
	other := newProcess(t)
	holder := other.queue("chat", 2)
	other.wantTake(holder, 2, 2)

	p = other.replica()
	q = p.queue("chat", 2)
	p.wantTake(q, 1, 0)
	return p, q, func() {
		holder.share.giveBack(1)
		other.stepLimit(holder)
	}
}

// loopTurn takes a turn as the queue's background task does, and returns how many queries that has made.
func (p *process) loopTurn(q *Queue[job]) int64 {
	p.Helper()
	var err error
	queries := p.queries(func() { inLoop(func(ctx context.Context) { _, err = q.RunOnce(ctx) }) })
	p.must(err)
	return queries
}

func TestVacancy_HintWakesAWaitingQueueOnlyIfAPlaceIsFree(t *testing.T) {
	t.Parallel()
	p, q, free := waitingForAnother(t)

	p.PlacesFreed("another limit")
	equal(t, "wake of the limit's task by another limit", nextWake(&q.share.limit.wake), never)

	p.PlacesFreed("model")
	equal(t, "wake of the limit's task", nextWake(&q.share.limit.wake), 0)
	equal(t, "reads", p.queries(func() { p.stepLimit(q) }), 1)
	equal(t, "reads without another hint", p.queries(func() { p.stepLimit(q) }), 0)
	equal(t, "wake of the queue while the limit is full", nextWake(q.wake), never)

	free()
	p.PlacesFreed("model")
	p.stepLimit(q)
	equal(t, "wake of the queue", nextWake(q.wake), 0)
	equal(t, "still waiting", q.share.isFull(), false)
}

func TestVacancy_HintCostsNothingUnlessAQueueIsWaiting(t *testing.T) {
	t.Parallel()
	p, q, free := waitingForAnother(t)
	free()
	p.wantTake(q, 1, 1)

	p.PlacesFreed("model")
	equal(t, "reads", p.queries(func() { p.stepLimit(q) }), 0)

	// Nor does that hint count for a later take.
	p.wantTake(q, 1, 0)
	equal(t, "reads after the next take", p.queries(func() { p.stepLimit(q) }), 0)
}

func TestVacancy_PlaceFreedDuringAFailingTakeIsFound(t *testing.T) {
	t.Parallel()
	for _, freedHere := range []bool{false, true} {
		p := newProcess(t)
		owner := p
		if !freedHere {
			owner = p.replica()
		}
		holder, q := owner.queue("batch", 1), p.queue("chat", 1)
		owner.wantTake(holder, 1, 1)

		p.db.on["queue.rate"] = func(take func() error) error {
			err := take()
			holder.share.giveBack(1)
			owner.stepLimit(holder)
			if !freedHere {
				p.PlacesFreed("model")
			}
			nextWake(&q.share.limit.wake)
			return err
		}
		p.wantTake(q, 1, 0)

		equal(t, "wake of the limit's task", nextWake(&q.share.limit.wake), 0)
		p.stepLimit(q)
		equal(t, "wake of the queue", nextWake(q.wake), 0)
	}
}

func TestVacancy_TakeOfAnotherQueueDoesNotCancelALook(t *testing.T) {
	t.Parallel()
	p, q, free := waitingForAnother(t)
	free()
	p.PlacesFreed("model")
	p.wantTake(p.queue("batch", 1), 1, 0)

	p.stepLimit(q)
	equal(t, "wake of the queue", nextWake(q.wake), 0)
}

func TestVacancy_OnlyAWaitingQueueDefersItsScanToAReturnedPlace(t *testing.T) {
	t.Parallel()
	for wanted, scans := range map[int]bool{2: true, 3: false} {
		p := newProcess(t)
		q := p.queue("chat", 2)
		p.wantTake(q, wanted, 2)
		p.clock.Advance(sharedPause)

		q.share.giveBack(1)
		equal(t, "scans", q.share.mayScan(p.clock.Now(), false), scans)
	}
}

func TestVacancy_FailedLookCountsAsAnOutage(t *testing.T) {
	t.Parallel()
	p, q, _ := waitingForAnother(t)
	p.clock.Advance(maxLease + 2*p.Skew)

	p.db.on["read"] = fail
	p.PlacesFreed("model")
	_, err := q.share.limit.step(p.Context())
	equal(t, "error", err, errDown)

	clear(p.db.on)
	p.wantInUse(2)
}

func TestVacancy_PollOfAWaitingQueueCostsOneRead(t *testing.T) {
	t.Parallel()
	p, q, free := waitingForAnother(t)
	p.enqueue(q, 1, false)
	p.clock.Advance(time.Second)
	p.stepLimit(q) // a step without a look does not delay the next

	equal(t, "queries of the turn", p.loopTurn(q), 0)
	equal(t, "wake of the limit's task", nextWake(&q.share.limit.wake), 0)
	equal(t, "reads", p.queries(func() { p.stepLimit(q) }), 1)

	p.loopTurn(q)
	equal(t, "reads for a second turn", p.queries(func() { p.stepLimit(q) }), 0)

	free() // and the hint is lost
	p.clock.Advance(sharedPause)
	p.loopTurn(q)
	p.stepLimit(q)
	equal(t, "wake of the queue", nextWake(q.wake), 0)
}

func TestVacancy_WaitingQueueScansButDoesNotTake(t *testing.T) {
	t.Parallel()
	p, q, _ := waitingForAnother(t)
	p.enqueue(q, 1, false)
	p.must(q.recordLineage(p.Context()))
	p.db.on["queue.rate"] = fail

	p.clock.Advance(waitingLasts)
	equal(t, "scans after a few seconds", p.loopTurn(q), 1)
	equal(t, "wake of the limit's task", nextWake(&q.share.limit.wake), 0)

	p.clock.Advance(time.Second)
	equal(t, "scans soon afterwards", p.loopTurn(q), 0)
	q.announced.Store(true)
	equal(t, "scans for a row of this process", p.loopTurn(q), 1)
	p.clock.Advance(time.Second)
	equal(t, "scans after that", p.loopTurn(q), 0)
}

func TestVacancy_ListedQueueScansForWorkWithoutCalls(t *testing.T) {
	t.Parallel()
	for name, becomeListed := range map[string]func(*process, *Queue[job]){
		"holds places": func(p *process, q *Queue[job]) { p.wantTake(q, 2, 1) },
		"keeps the waiting entry": func(p *process, q *Queue[job]) {
			p.wantTake(p.queue("batch", 1), 1, 1)
			p.wantTake(q, 1, 0)
		},
	} {
		p := newProcess(t)
		q := p.queue("chat", 1)
		becomeListed(p, q)

		equal(t, name+": scans immediately", q.share.mayScan(p.clock.Now(), false), false)
		equal(t, name+": wake", nextWake(q.wake), sharedPause)
		p.clock.Advance(sharedPause)
		equal(t, name+": scans after a pause", q.share.mayScan(p.clock.Now(), false), true)
	}
}

func TestVacancy_SingleStepsNeedNoTaskToFindAPlace(t *testing.T) {
	t.Parallel()
	p, q, free := waitingForAnother(t)
	p.enqueue(q, 1, false)
	free()
	p.wantTurn(q, 1)
}

func TestVacancy_WaitingEntryIsRenewed(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	busy, starved := p.queue("batch", 1), p.queue("chat", 1)
	p.wantTake(busy, 1, 1)
	p.wantTake(starved, 1, 0)

	p.clock.Advance(waitingLasts / 2)
	p.PlacesFreed("model")
	p.stepLimit(starved)
	equal(t, "wake of the waiting queue", nextWake(starved.wake), 0)
	equal(t, "wake of the other queue", nextWake(busy.wake), never)
}

func TestOffer_PlaceThatNoQueueWantsIsOfferedImmediately(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 2)
	p.wantTake(q, 2, 2)

	for offers := 1; offers <= 2; offers++ {
		q.share.giveBack(1)
		p.stepLimit(q)
		p.stepLimit(q)
		equal(t, "offers", p.offers, offers)
	}
}

func TestOffer_OwnQueuesHaveAMomentToTakeAPlace(t *testing.T) {
	t.Parallel()
	for taken, wantOffers := range map[int]int{1: 1, 2: 0} {
		p := newProcess(t)
		q := p.queue("chat", 3)
		p.wantTake(q, 4, 3)

		q.share.giveBack(1)
		nextWake(&q.share.limit.wake)
		p.stepLimit(q)
		equal(t, "wake of the queue", nextWake(q.wake), 0)
		equal(t, "wake of the limit's task", nextWake(&q.share.limit.wake), sharedPause)

		q.share.giveBack(1)
		p.stepLimit(q)
		equal(t, "offers before the queue's turn", p.offers, 0)

		p.wantTake(q, taken, taken)
		p.clock.Advance(sharedPause)
		p.stepLimit(q)
		equal(t, "offers", p.offers, wantOffers)
	}
}

func TestOffer_SingleStepKeepsNoPlaceForItsOwnQueues(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("chat", 1)
	p.wantTake(q, 2, 1)

	q.share.giveBack(1)
	freed, err := q.share.limit.step(p.Context())
	p.must(err)
	equal(t, "result of the step", freed, 1)
	equal(t, "offers", p.offers, 1)
}
