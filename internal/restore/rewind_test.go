package restore

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
)

func TestCounter_RisesOnceASecondAndAfterTheLastCall(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	first := p.db.state.beats
	wantRaises := func(when string, want int64) {
		t.Helper()
		p.poll()
		equal(t, "raises "+when, p.db.state.beats-first, want)
	}

	p.call()
	p.must(p.claim().Confirm(p.Context()))
	wantRaises("after two claims", 1)

	p.clock.Advance(raiseEvery)
	wantRaises("a second later", 2)
	p.clock.Advance(raiseEvery)
	wantRaises("without another call", 2)

	p.NoteCall()
	p.call()
	p.clock.Advance(raiseEvery)
	wantRaises("after a call and a claim", 3)
}

func TestCounter_FailedRaiseIsRepeated(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	first := p.db.state.beats

	p.writeErr = errDown
	p.wantError(p.claim().Confirm(p.Context()), errDown)
	p.wantError(p.RecordLineage(p.Context()), errDown)

	p.writeErr = nil
	p.poll()
	equal(t, "raises", p.db.state.beats-first, 1)
}

func TestCounter_IdleProcessLearnsOfOtherReplicasCalls(t *testing.T) {
	t.Parallel()
	idle := newProcess(t)
	snapshot := *idle.db
	idle.replica().call()

	idle.poll()
	equal(t, "reads of an early poll", idle.reads, 0)
	for range 2 {
		idle.clock.Advance(rereadAfter)
		idle.poll()
		idle.poll()
	}
	equal(t, "reads of later polls", idle.reads, 2)

	*idle.db = snapshot
	idle.clock.Advance(rereadAfter)
	idle.poll()
	idle.wantLoss(lossProven)
}

func TestCounter_IsLeftAloneWithoutOperations(t *testing.T) {
	t.Parallel()
	p := emptyDatabase(t)
	p.NoteCall()
	p.poll()
	equal(t, "counter", p.db.state.beats, 0)

	p.reads = 0
	p.clock.Advance(time.Hour)
	p.poll()
	equal(t, "reads", p.reads, 0)
}

func TestCounter_NewProcessOnlyReadsIt(t *testing.T) {
	t.Parallel()
	p := newProcess(t).newcomer()
	p.CountClaims()
	p.poll()
	equal(t, "writes", p.writes, 0)
}

func TestCounter_IsInASnapshotOfTheFirstWork(t *testing.T) {
	t.Parallel()
	p := emptyDatabase(t)
	p.CountClaims()
	p.must(p.Prepare(t.Context())) // the first request comes before the first poll
	snapshot := p.db.state
	p.call()

	p.db.state = snapshot
	p.wantError(p.claim().Confirm(t.Context()), errRewound)
	p.wantLoss(lossProven)
}

func TestCounter_FailedStartIsReported(t *testing.T) {
	t.Parallel()
	p := emptyDatabase(t)
	p.db.lineage = ""
	p.CountClaims()

	p.readErr = errDown
	p.wantError(p.RecordLineage(p.Context()), errDown)
	p.readErr, p.writeErr = nil, errDown
	p.wantError(p.RecordLineage(p.Context()), errDown)
}

func TestCounter_EmptiedTablesAreNoLoss(t *testing.T) {
	t.Parallel()
	a := newProcess(t)
	b := a.replica()
	a.call()
	a.call()

	a.db.state = State{}
	b.call()
	a.call()
	a.wantLoss("")
}

func TestCounter_OvertakenReadIsNoLoss(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.afterRead = p.call
	_, err := p.ReadLoss(p.Context())
	p.must(err)
	p.wantLoss("")
}

func TestCounter_ReplicasRecordOneSnapshotAsOneLoss(t *testing.T) {
	t.Parallel()
	a := newProcess(t)
	b := a.replica()
	snapshot := *a.db
	b.call()
	for range 5 {
		a.call()
	}

	*a.db = snapshot
	a.clock.Advance(time.Second)
	noticedAt := a.clock.Now()
	b.wantError(b.claim().Confirm(b.Context()), errRewound)
	a.clock.Advance(time.Second)
	a.wantError(a.claim().Confirm(a.Context()), errRewound)
	equal(t, "time of the loss", a.db.state.restoredAt, noticedAt)

	// The counter is above every process's mark again.
	a.writes = 0
	a.must(a.claim().Confirm(a.Context()))
	equal(t, "writes of the next claim", a.writes, 0)
}

func TestCounter_ProvesALossOnlyIfFailoversAreDeclaredLossless(t *testing.T) {
	t.Parallel()
	for lossless, want := range map[bool]lossStatus{false: lossPossible, true: lossProven} {
		p := newProcess(t)
		if lossless {
			p.TrustFailovers()
		}
		standby := *p.db
		p.call()

		*p.db = standby
		p.db.lineage = "b"
		p.call()
		p.wantLoss(want)
	}
}

func TestLoss_IsNotHiddenByAnEarlierRead(t *testing.T) {
	t.Parallel()
	p := emptyDatabase(t)
	p.poll()
	p.afterRead = func() {
		p.must(p.MarkRestored(p.Context()))
		_, err := p.ReadLoss(p.Context())
		p.must(err)
	}

	loss, err := p.ReadLoss(p.Context())
	p.must(err)
	equal(t, "result of the slow read", loss.status, lossReported)
	p.wantLoss(lossReported)
}

// The counter is not on the shards, so it would show nothing about them.
func TestCounter_IsLeftAloneInAShardedDatabase(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.db.shards = map[string]store.DB{"1": nil}
	p.call()
	equal(t, "queries of a claim", p.reads+p.writes, 0)

	p.db.state.beats--
	_, err := p.ReadLoss(p.Context())
	p.must(err)
	p.wantLoss("")
}
