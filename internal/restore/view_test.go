package restore

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// checkedProcess returns a process with operations, which has passed its check.
func checkedProcess(t *testing.T) *process {
	t.Helper()
	p := emptyDatabase(t)
	p.CountClaims()
	p.RequireCheck(func(context.Context, bool) error { return nil })
	p.must(p.Checked(p.Context()))
	return p
}

// beat waits until a heartbeat is due, and writes it.
func (p *process) beat() {
	p.clock.Advance(beatEvery)
	p.keepAlive(p.Context())
}

// The snapshot lacks only one heartbeat, so the next one would bring its counter back to the value that was read.
func TestHeartbeat_DoesNotHideASnapshotThatItIsWrittenTo(t *testing.T) {
	t.Parallel()
	p := checkedProcess(t)
	snapshot := p.db.state
	p.beat()

	p.afterRead = func() {
		p.db.state = snapshot
		p.afterRead = func() { p.readErr = errDown } // so only the write can notice
	}
	p.beat()
	equal(t, "stored loss", p.db.state.status, lossProven)
}

func TestHeartbeat_LowerCounterStopsWorkEvenIfTheLossIsUnrecorded(t *testing.T) {
	t.Parallel()
	p := checkedProcess(t)
	snapshot := p.db.state
	p.beat()

	p.clock.Advance(beatEvery)
	p.afterWrite = func() { p.db.state, p.writeErr = snapshot, errDown }
	equal(t, "result of Open", retrytype.CodeOf(p.Open(p.Context())), retrytype.CodeUnavailable)

	p.writeErr = nil
	p.beat()
	p.wantLoss(lossProven)
}

func TestHeartbeat_IsNotForgottenAfterASlowRead(t *testing.T) {
	t.Parallel()
	p := checkedProcess(t)
	snapshot := p.db.state

	p.clock.Advance(time.Second)
	p.afterRead = func() {
		p.clock.Advance(beatEvery - time.Second) // within the timeout of the slow read
		p.keepAlive(p.Context())
	}
	p.must(p.Open(p.Context()))
	p.wantLoss(lossNone)

	p.db.state = snapshot
	p.beat()
	p.wantLoss(lossProven)
}

func TestAdmit_ComparesWithAHeartbeatThatOnlyAClaimHasRead(t *testing.T) {
	t.Parallel()
	p := checkedProcess(t)
	p.beat()
	snapshot := p.db.state

	p.db.state.beats++ // another replica's heartbeat
	p.must(p.claim().Confirm(p.Context()))

	p.db.state = snapshot
	p.clock.Advance(beatEvery)
	p.wantError(p.Admit(p.Context(), p.db), ErrUnchecked)
}

func TestHeartbeat_ThatOnlyAClaimHasReadCounts(t *testing.T) {
	t.Parallel()
	p := checkedProcess(t)
	p.beat()
	snapshot := p.db.state

	p.db.state.beats++ // another replica's heartbeat
	p.must(p.claim().Confirm(p.Context()))

	p.db.state = snapshot
	p.wantError(p.claim().Confirm(p.Context()), errRewound)
}
