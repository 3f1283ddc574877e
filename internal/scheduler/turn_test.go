package scheduler

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
)

func TestTurn_StartsNothingAfterAFailedQuery(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"list", "read", "job.claim"} {
		p := newProcess(t)
		q := p.queue("mail", 0)
		p.wantTurn(q, 0)
		p.enqueue(q, 1, false)

		p.db.on[name] = fail
		p.wantFailedTurn(q)
		equal(t, "a failed "+name+" counts as an outage", p.failedAt.Load(), epoch.UnixMicro())

		clear(p.db.on)
		p.wantTurn(q, 1)
	}
}

func TestTurn_ReportsThatAFailoverCannotBeRecorded(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.db.lineage = "promoted"
	p.db.on["queue.configure"] = fail
	p.wantFailedTurn(p.queue("mail", 0))
}

func TestTurn_FailedCheckStopsTheQueue(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	p.enqueue(q, 1, false)

	q.Check = func(context.Context) error { return errors.New("unsafe release") }
	p.wantFailedTurn(q)
}

func TestTurn_DoesNotOverlapAnother(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	p.enqueue(q, 1, false)

	p.db.on["job.claim"] = func(claim func() error) error {
		clear(p.db.on)
		p.wantTurn(q, 0)
		return claim()
	}
	p.wantTurn(q, 1)
}

func TestTurn_TakesTheWorkerOfAHungAttempt(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	p.enqueue(q, 1, false)

	q.Run = func(context.Context, *job) Result {
		p.clock.Advance(q.Timeout + storeTimeout)
		p.db.on["list"] = fail // so that the next turn does not take the job over
		_, _ = p.turn(q)
		equal(t, "busy workers", q.load.running, 0)
		return Result{}
	}
	p.wantTurn(q, 1)
}

func TestTurn_RecordsThatALateBacklogIsWatched(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.WatchBacklog = true
	p.enqueue(q, 1, false)

	p.clock.Advance(maxWatchGap + time.Second)
	p.wantTurn(q, 1)
	equal(t, "watched", q.Watched(p.Context(), epoch), true)
}

func TestTurn_KeepsTheRestOfItsSampleUnlessAnotherReplicaHasIt(t *testing.T) {
	t.Parallel()
	for _, raced := range []bool{false, true} {
		p := newProcess(t)
		q := p.queue("mail", 0)
		p.enqueue(q, 2*pageSize, false)
		if raced {
			other := p.replica()
			p.db.on["job.claim"] = func(claim func() error) error {
				_, err := other.turn(other.queue("mail", 0))
				return errors.Join(err, claim())
			}
		}

		p.loopTurn(q)
		equal(t, "keeps the rest", len(q.rest.candidates) > 0, !raced)
		equal(t, "wake", nextWake(q.wake), 0)
	}
}

func TestTurn_GuardedQueueWaitsForTheCheck(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	guarded, other := p.queue("charge", 0), p.queue("mail", 0)
	guarded.Guarded = true
	p.enqueue(guarded, 1, false)
	p.enqueue(other, 1, false)

	checkErr := errors.New("the provider is down")
	p.Restore.RequireCheck(func(context.Context, bool) error { return checkErr })
	p.wantTurn(guarded, 0)
	equal(t, "wake", nextWake(guarded.wake), time.Second)
	p.wantTurn(other, 1)

	checkErr = nil
	p.clock.Advance(time.Second)
	p.wantTurn(guarded, 1)
}

func TestPause_CostsOneScanASecondUntilItEnds(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	p.enqueue(q, 1, false)
	p.must(p.SetPaused(p.Context(), "job", "mail", true))
	p.wantTurn(q, 0)

	p.must(p.SetPaused(p.Context(), "job", "mail", false))
	equal(t, "queries", p.queries(func() { p.wantTurn(q, 0) }), 0)
	equal(t, "wake", nextWake(q.wake), time.Second)

	p.clock.Advance(time.Second)
	p.wantTurn(q, 1)
}

func TestPause_TakesEffectWithinASecond(t *testing.T) {
	t.Parallel()
	for _, hinted := range []bool{false, true} {
		p := newProcess(t)
		q := p.queue("mail", 0)
		p.enqueue(q, 1, false)
		p.wantTurn(q, 1)
		p.must(p.SetPaused(p.Context(), "job", "mail", true))

		p.clock.Advance(time.Second)
		p.enqueue(q, 1, false)
		if hinted {
			q.wake.MarkHinted()
		}
		equal(t, "queries", p.queries(func() { p.wantTurn(q, 0) }), 2) // the scan and the settings
	}
}

func TestPause_HintedTurnReadsTheSettingsDuringItsScan(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newProcess(t)
		q := p.queue("mail", 0)
		p.wantTurn(q, 0)
		p.enqueue(q, 1, false)

		for name, delay := range map[string]time.Duration{"list": time.Second, "read": 2 * time.Second} {
			p.db.on[name] = func(query func() error) error {
				time.Sleep(delay)
				return query()
			}
		}
		began := time.Now()
		q.wake.MarkHinted()
		p.wantTurn(q, 1)
		equal(t, "duration", time.Since(began), 2*time.Second)
	})
}

func TestPause_SettingsAreReadOnlyWhenNeeded(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	p.enqueue(q, 1, false)
	p.wantTurn(q, 1)

	p.enqueue(q, 1, false)
	q.wake.MarkHinted()
	equal(t, "queries with fresh settings", p.queries(func() { p.wantTurn(q, 1) }), 3) // scan, claim and result

	p.clock.Advance(time.Second)
	equal(t, "queries without work", p.queries(func() { p.wantTurn(q, 0) }), 1)
}

func TestPause_HintedTurnReportsAFailedQuery(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"list", "read"} {
		p := newProcess(t)
		q := p.queue("mail", 0)
		p.wantTurn(q, 0)
		p.enqueue(q, 1, false)

		p.db.on[name] = fail
		q.wake.MarkHinted()
		p.wantFailedTurn(q)
	}
}

func TestTurn_ClaimKnowsOfARestoreThatTheProcessHasRead(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	mayHaveRun := false
	q.Claimed = func(_ *job, _ time.Time, lost bool) { mayHaveRun = lost }
	p.enqueue(q, 1, false)
	p.wantTurn(q, 1)

	p.enqueue(q, 1, false)
	p.clock.Advance(time.Millisecond)
	p.must(p.Restore.MarkRestored(p.Context()))
	_, err := p.Restore.ReadLoss(p.Context())
	p.must(err)

	p.wantTurn(q, 1)
	equal(t, "may have run", mayHaveRun, true)
}

func TestRate_IdleQueueSavesNothingUp(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.Rate = 0.5
	p.wantTake(q, 5, 1)

	p.clock.Advance(time.Second)
	p.wantTake(q, 5, 0)
	p.clock.Advance(time.Hour)
	p.wantTake(q, 5, 1)
}

func TestRate_FastQueueCatchesUpInBatches(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.Rate = 1000
	p.wantTake(q, 50, 1)

	p.clock.Advance(10 * time.Millisecond)
	p.wantTake(q, 4, 4)
	p.wantTake(q, 50, 6)
}

func TestRate_TurnSleepsForACallThatIsAllowedSoon(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.Rate = 2
	p.enqueue(q, 3, false)

	for range 3 {
		p.wantTurn(q, 1)
	}
	equal(t, "time for three calls", p.clock.Now().Sub(epoch), time.Second)
}

func TestRate_TurnDoesNotSleepUnlessACallIsWaiting(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.Rate = 2
	p.enqueue(q, 1, false)
	p.wantTurn(q, 1)

	p.wantTurn(q, 0)
	equal(t, "time slept", p.clock.Now().Sub(epoch), 0)
}

func TestRate_LongWaitDelaysOnlyCalls(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.Rate = 0.1
	p.enqueue(q, 20, false)
	p.wantTurn(q, 1)
	nextWake(q.wake)

	equal(t, "queries of a turn", p.queries(func() { p.wantTurn(q, 0) }), 1)
	equal(t, "wake", nextWake(q.wake) != never, true)
	equal(t, "queries of the next turn", p.queries(func() { p.wantTurn(q, 0) }), 0)
	equal(t, "wake", nextWake(q.wake), time.Second)

	p.clock.Advance(time.Second)
	p.enqueue(q, 2, true)
	p.wantTurn(q, 2)
	equal(t, "time slept", p.clock.Now().Sub(epoch), time.Second)
}

func TestRate_DoesNotDelayABacklogWithoutCalls(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.Rate = 2
	p.enqueue(q, 2, false)
	p.enqueue(q, 1, true)
	p.wantTurn(q, 2)

	p.enqueue(q, 1, true)
	p.wantTurn(q, 1)
	equal(t, "time slept", p.clock.Now().Sub(epoch), 0)
}

func TestPace_PlansTheNextTurn(t *testing.T) {
	t.Parallel()
	due := make([]candidate, 60)
	for name, test := range map[string]struct {
		found           sample
		chosen, started int
		wait            time.Duration
		freed           bool
		want            time.Duration
	}{
		"all work has started":       {found: sample{candidates: due[:2]}, chosen: 2, started: 2, want: never},
		"another replica was faster": {found: sample{candidates: due[:3]}, chosen: 2, started: 1, want: 0},
		"rows beyond the sample":     {found: sample{candidates: due[:2], backlog: true}, chosen: 2, started: 2, want: 0},
		"rows beyond one claim":      {found: sample{candidates: due}, chosen: maxClaim, started: maxClaim, want: 0},
		"partial sample":             {found: sample{backlog: true, partial: true}, want: turnPause},
		"contended rows":             {found: sample{candidates: due, contended: true}, want: turnPause},
		"a worker has become free":   {found: sample{candidates: due}, freed: true, want: turnPause},
		"long wait of the policy":    {found: sample{candidates: due}, wait: time.Second, want: time.Second},
		"short wait of the policy":   {found: sample{candidates: due}, wait: time.Millisecond, want: turnPause},
		"every worker is busy":       {found: sample{candidates: due}, chosen: 2, started: 2, want: never},
	} {
		q := newProcess(t).queue("mail", 0)
		q.freed = test.freed
		q.planNextTurn(test.found, test.chosen, test.started, test.wait)
		equal(t, name, nextWake(q.wake), test.want)
	}
}

func TestPace_FullLimitDoesNotWakeTheQueue(t *testing.T) {
	t.Parallel()
	p, q, _ := waitingForAnother(t)
	p.enqueue(q, 2, false)
	p.wantTurn(q, 0)
	equal(t, "wake", nextWake(q.wake), never)
}

func TestPace_BusyQueueScansAgainWhenAWorkerIsFree(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	running := candidate{due: epoch}
	fill := func() { q.planNextTurn(sample{candidates: []candidate{running}}, 0, 0, 0) }

	fill()
	equal(t, "scans without running attempts", q.awaitTurn(p.Context()), true)

	q.load.start(running, epoch)
	q.load.start(running, epoch)
	equal(t, "scans immediately", q.awaitTurn(p.Context()), false)
	equal(t, "wake", nextWake(q.wake), turnPause)
	p.clock.Advance(turnPause)
	equal(t, "scans after a pause", q.awaitTurn(p.Context()), true)

	fill()
	q.release(running)
	equal(t, "wake by the end of an attempt", nextWake(q.wake), 0)
	equal(t, "scans for the free worker", q.awaitTurn(p.Context()), true)
	equal(t, "scans twice for it", q.awaitTurn(p.Context()), false)
}

func TestPace_AttemptThatEndsDuringATurnWakesTheQueue(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.load.start(candidate{}, epoch)

	q.awaitTurn(p.Context())
	q.release(candidate{})
	equal(t, "wake", nextWake(q.wake), 0)
}

func TestPace_FreeWorkerIsOfferedToTheLanesBeforeABookmark(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	q.freed, q.bookmarks.queue = true, retryLanes

	q.awaitTurn(p.Context())
	q.planNextTurn(sample{backlog: true, resumed: true}, 0, 0, 0)
	equal(t, "wake", nextWake(q.wake), turnPause)
}

func TestPace_ShortAttemptsAreClaimedInBatches(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	p.enqueue(q, 1, false)
	p.wantTurn(q, 1)
	nextWake(q.wake)

	q.pageSize = 2 * pageSize // as after quick attempts
	q.load.start(candidate{}, epoch)
	equal(t, "claims with most workers free", q.awaitTurn(p.Context()), true)

	for range 4 {
		q.load.start(candidate{}, epoch)
	}
	equal(t, "claims with few workers free", q.awaitTurn(p.Context()), false)
	equal(t, "wake", nextWake(q.wake), claimPause)
	p.clock.Advance(claimPause)
	equal(t, "claims after a pause", q.awaitTurn(p.Context()), true)
}

func TestPace_BusyQueueOffersNewWorkToOtherProcesses(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("mail", 0)
	offers := 0
	p.OfferWork = func(*worker.Signal) { offers++ }
	leave := func(due time.Time) { q.planNextTurn(sample{candidates: []candidate{{due: due}}}, 0, 0, 0) }

	leave(epoch)
	leave(epoch)
	equal(t, "offers of a burst", offers, 1)

	p.clock.Advance(sharedPause)
	leave(epoch)
	equal(t, "offers after old work", offers, 1)
	leave(p.clock.Now())
	equal(t, "offers after new work", offers, 2)
}

func TestInFlight_QueuesShareTheBudgetForLargeInputs(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	video, audio := p.queue("video", 0), p.queue("audio", 0)
	large := []candidate{{due: epoch, bytes: byteBudget}}

	_, _, unreserve := video.choose(large)
	chosen, wait, _ := audio.choose(large)
	equal(t, "chosen during another claim", len(chosen), 0)
	equal(t, "wait", wait, sharedPause)

	unreserve()
	chosen, _, _ = audio.choose(large)
	equal(t, "chosen afterwards", len(chosen), 1)
}

func TestInFlight_SuspectHoldsBackUnrepeatableCallsForALimitedTime(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("charge", 0)
	wantChosen := func(when string, want int, wantWait time.Duration) {
		t.Helper()
		chosen, wait, unreserve := q.choose([]candidate{{due: epoch, staked: true}, {due: epoch}})
		equal(t, "chosen "+when, len(chosen), want)
		equal(t, "wait "+when, wait, wantWait)
		equal(t, "stakes "+when, p.inFlight.staked, want-1)
		unreserve()
	}

	end := q.isolate(p.Context(), candidate{})
	wantChosen("beside a suspect", 1, sharedPause)
	end()
	wantChosen("after its end", 2, 0)

	q.isolate(p.Context(), candidate{})
	p.clock.Advance(maxIsolation)
	wantChosen("beside a suspect that hangs", 2, 0)
}

func TestInFlight_TurnLeavesNothingReserved(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	q := p.queue("charge", 0)
	q.HasStake = func(*job) bool { return true }
	p.enqueue(q, 1, false)

	p.db.on["job.claim"] = fail
	p.wantFailedTurn(q)
	clear(p.db.on)
	p.wantTurn(q, 1)
	equal(t, "stakes", p.inFlight.staked, 0)
}
