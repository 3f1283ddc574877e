package restore

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// checkInvariants checks an update against the list at [State].
func (p *process) checkInvariants(before, after State) {
	p.Helper()
	ruledOut := after.status == lossRuledOut
	wasCertain := before.status == lossReported || before.status == lossProven

	for i, holds := range []bool{
		1: after.status != lossNone || before.status == lossNone && after.Loss == Loss{alerted: after.alerted},
		2: after.provenBy == "" || after.status == lossProven,
		3: !ruledOut || after.restoredAt.Equal(after.certainAt) && after.checkedAt.IsZero(),
		4: !after.certainAt.Before(before.certainAt) && !after.certainAt.After(after.End()),
		5: !after.restoredAt.Before(before.restoredAt) || ruledOut && before.status != lossRuledOut,
		6: !wasCertain || !ruledOut,
		7: after.beats >= before.beats,
		8: !after.reloadedAt.Before(before.reloadedAt) || after.reloadedAt.IsZero() && (ruledOut || after.status == lossReported),
		9: !after.restoredAt.Before(after.reloadedAt),
	} {
		if i > 0 && !holds {
			p.Fatalf("invariant %d is broken by the update from\n%+v to\n%+v", i, before, after)
		}
	}
}

// The errors of the steps are expected, because the database is sometimes down, and operators are sometimes wrong.
func TestState_KeepsItsInvariantsInAnyOrderOfEvents(t *testing.T) {
	t.Parallel()
	statuses, phases, contacts := map[lossStatus]bool{}, map[phase]bool{}, map[contact]bool{}

	for seed := range uint64(200) {
		random, ctx := rand.New(rand.NewPCG(seed, 0)), t.Context()
		p := emptyDatabase(t)
		server, loads := "a", int64(1)
		snapshots := []State{{}}
		earlier := func() time.Time { return p.clock.Now().Add(-time.Duration(random.Int64N(int64(time.Hour)))) }

		restart := func() {
			p = p.newcomer()
			p.CountClaims()
			if seed%2 == 0 {
				p.RequireCheck(func(context.Context, bool) error { return nil })
			}
		}
		steps := []func(){
			restart,
			func() { p.clock.Advance(2 * maxSilence) },
			func() { p.readErr, p.writeErr = errDown, errDown },
			func() { p.readErr, p.writeErr = nil, nil },
			func() { p.readErr, p.writeErr = nil, nil },
			func() { server += "'" },
			func() { loads++ },
			func() { snapshots = append(snapshots, p.db.state) },
			func() { p.db.state = snapshots[random.IntN(len(snapshots))] },

			func() { _ = p.RecordLineage(ctx) },
			func() { _ = p.raiseOrRead(ctx) },
			func() { _ = p.Checked(ctx) },
			func() { p.recordStop(ctx) },
			func() { _ = p.MarkRestored(ctx) },
			func() { _ = p.MarkLost(ctx) },
			func() { _ = p.FoundLost(ctx, earlier()) },
			func() { _ = p.Prove(ctx, "op_1", earlier()) },
			func() { _, _ = p.RuleOutLoss(ctx, p.clock.Now(), false) },
			func() { _, _ = p.RuleOutLoss(ctx, p.clock.Now(), true) },
		}

		restart()
		for range 50 {
			p.db.lineage = core.NewLineage(server, loads)
			p.clock.Advance(time.Second)
			steps[random.IntN(len(steps))]()

			v := p.lastView()
			if !v.contact.hasRead() && (v.trusted || v.state != State{}) {
				t.Fatalf("seed %d: a process that has read nothing has the view %+v", seed, v)
			}
			statuses[p.db.state.status], phases[p.db.state.phase()], contacts[v.contact] = true, true, true
		}
	}

	if reached := []int{len(statuses), len(phases), len(contacts)}; !slices.Equal(reached, []int{6, 3, 4}) {
		t.Errorf("reached only %v, %v and %v", statuses, phases, contacts)
	}
}
