package restore

import (
	"context"
	"testing"
	"time"
)

// becomeDistant gives the process a claim whose read is slow, so that the next one reads in the background.
func (p *process) becomeDistant() {
	p.Helper()
	p.call()
	p.afterRead = func() { p.clock.Advance(noticeable) }
	p.must(p.claim().Confirm(p.Context()))
}

func TestClaimWatch_RejectsAClaimFromASnapshot(t *testing.T) {
	t.Parallel()
	for _, distant := range []bool{false, true} {
		for _, pause := range []time.Duration{time.Millisecond, raiseEvery} { // the claim only reads, or raises
			p := newProcess(t)
			snapshot := *p.db
			if p.call(); distant {
				p.becomeDistant()
			}

			p.clock.Advance(pause)
			*p.db = snapshot
			w := p.claim()
			equal(t, "reads during the commit", p.background != nil, distant)
			p.wantError(w.Confirm(p.Context()), errRewound)
			p.wantLoss(lossProven)

			p.call() // the next claim allows for the loss
		}
	}
}

func TestClaimWatch_FailedReadConfirmsNothing(t *testing.T) {
	t.Parallel()
	for _, distant := range []bool{false, true} {
		p := newProcess(t)
		if p.call(); distant {
			p.becomeDistant()
		}

		p.readErr = errDown
		p.wantError(p.claim().Confirm(p.Context()), errDown)
	}
}

func TestClaimWatch_FailedBackgroundReadIsRepeated(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	snapshot := *p.db
	p.becomeDistant()

	*p.db = snapshot
	w := p.claim()
	p.readErr = errDown
	p.finishBackground()

	p.readErr = nil
	p.wantError(w.Confirm(p.Context()), errRewound)
}

func TestClaimWatch_ClaimThatStartsOverIsReadAgain(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	snapshot := *p.db
	p.becomeDistant()
	w := p.claim()
	p.finishBackground() // quickly, so the next read is not in the background

	*p.db = snapshot
	w.RowsRead(p.Context())
	p.wantError(w.Confirm(p.Context()), errRewound)
}

func TestClaimWatch_RaiseDuringTheCommitIsFollowedByAnother(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.becomeDistant()
	p.clock.Advance(raiseEvery)

	p.reads = 0
	w := p.claim()
	p.finishBackground()
	withoutTheClaim := *p.db
	p.must(w.Confirm(p.Context()))
	equal(t, "reads besides the raise", p.reads, 0)

	p.clock.Advance(raiseEvery)
	p.poll()
	*p.db = withoutTheClaim
	p.wantError(p.claim().Confirm(p.Context()), errRewound)
}

func TestClaimWatch_ConfirmsDuringAShutdown(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	p.must(p.claim().Confirm(ctx)) // raises
	p.must(p.claim().Confirm(ctx)) // reads
}

func TestClaimWatch_ClaimThatSurvivesAFailoverStaysValid(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	w := p.claim()
	p.db.lineage = "b"
	p.must(w.Confirm(p.Context()))
	p.wantLoss(lossPossible)
}

func TestClaimWatch_CostsNothingWithoutRowsOrOperations(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.must(p.WatchClaim(State{}).Confirm(p.Context()))
	equal(t, "queries of an empty claim", p.reads+p.writes, 0)

	other := p.newcomer()
	w := other.WatchClaim(State{})
	w.RowsRead(p.Context())
	p.must(w.Confirm(p.Context()))
	equal(t, "queries of a process without operations", other.reads+other.writes, 0)
}

func TestClaimWatch_WithACheckComparesHeartbeats(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.RequireCheck(func(context.Context, bool) error { return nil })
	snapshot := *p.db
	p.must(p.Checked(p.Context()))
	p.must(p.Checked(p.Context()))

	p.writes = 0
	p.NoteCall()
	p.call()
	p.poll()
	equal(t, "writes for a call", p.writes, 0)

	*p.db = snapshot
	p.wantError(p.claim().Confirm(p.Context()), errRewound)
}
