package story

import (
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/sim"
)

// jobs is a step of every stream job.
func jobs(at time.Duration, tag string, do func(*totals)) step {
	return step{at: at, do: doRun, tag: tag, run: func(st *stage) {
		if st.totals == nil {
			st.newTotals()
		}
		for _, t := range st.totals {
			do(t)
		}
	}}
}

func reads(at time.Duration, tag string) step {
	return jobs(at, tag, func(t *totals) { t.look(tag) })
}

func starts(at time.Duration, tag string) step {
	return jobs(at, tag, func(t *totals) {
		t.start()
		t.say("stream job", "boot", fmt.Sprintf("version %d starts", t.version))
		t.look(tag)
	})
}

func copyComes(at time.Duration) step {
	return jobs(at, "copy", func(t *totals) { t.copies = append(t.copies, t.st.changes[1]) })
}

// readAt is when the stream job reads pay_7's change.
func readAt(p Params) time.Duration { return predict(p, byID).settledAt + p.StreamDelay }

// declinedReadAt is when it reads that of the declined payment.
func declinedReadAt(p Params) time.Duration {
	return p.DeclineAt + p.Network + 2*p.PSPLatency + p.StreamDelay
}

// paidSteps are events 1 to 11, and a job that reads them.
func paidSteps(p Params) []step {
	return append(graySteps(p), step{at: p.ResolveAt, do: doResolve, who: "resolver", tag: "resolve"},
		starts(p.CheckpointAt, "c"), reads(readAt(p), "S1"))
}

// restoreSteps are S1 to S4: version 1 also counts a declined payment, dies, and version 2 goes on.
func restoreSteps(p Params) []step {
	return append(paidSteps(p), []step{
		{at: p.DeclineAt, do: doRun, run: func(st *stage) {
			st.spoiled = true
			st.note(st.w.Core().AddFaults(emulator.Fault{Operation: emulator.OperationCharge, Do: emulator.Decline}))
		}},
		{at: p.DeclineAt, do: doTap, who: "api-2", tag: "B1", key: keyK2, body: fmt.Sprintf(
			`{"order_id":"43","amount":%d,"currency":%q,"payment_method":%q,"merchant_id":"m2"}`, p.DeclinedAmount, currency, method)},
		reads(declinedReadAt(p), "S2"),
		jobs(p.CrashAt, "crash", func(t *totals) { t.say("stream job", "crash", "dies") }),
		starts(p.RestoreAt, "S3"),
		reads(p.RestoreAt+2*moment, "S4"),
	}...)
}

func streamNeeds(p Params) []need {
	return append(mainNeeds(p),
		need{p.StreamDelay <= p.CheckpointAt && p.CheckpointAt < readAt(p), "stream_delay ≤ checkpoint_at < the reading of pay_7: checkpoint c holds the opening balance only"},
		need{p.CheckpointEvery > 0 && p.Horizon > 0, "checkpoint_every and horizon > 0"})
}

func restoreNeeds(p Params) []need {
	last := max(readAt(p), declinedReadAt(p))
	return append(streamNeeds(p),
		need{p.ResolveAt < p.DeclineAt && 2*p.PSPLatency < p.Deadline, "resolve_at < decline_at, 2·psp_latency < deadline"},
		need{last < p.CrashAt && p.CrashAt < p.RestoreAt, "all is read before crash_at < restore_at"},
		need{p.RestoreAt+2*moment < p.CheckpointAt+p.CheckpointEvery, "restore_at + 0.10 < checkpoint_at + checkpoint_every: c is the last checkpoint"},
		need{p.Horizon > p.RestoreAt, "restore_at < horizon: nothing is late"})
}

// copySteps let a copy come behind the horizon, just after the job was restored.
func copySteps(p Params) []step {
	return append(paidSteps(p), reads(p.LateCopyAt-time.Second, "before"), starts(p.LateCopyAt-moment, "restored"), copyComes(p.LateCopyAt),
		reads(p.LateCopyAt+moment, "after the copy"),
		jobs(p.LateCopyAt+2*moment, "recount", func(t *totals) {
			waiting, err := t.job.Recounts(background, 10)
			t.st.note(err)
			if t.rule == "" {
				t.st.end("in the saved state, waiting for a recount", fmt.Sprint(len(waiting)))
			}
		}))
}

func copyNeeds(p Params) []need {
	return append(streamNeeds(p),
		need{p.LateCopyAt-time.Second >= p.CheckpointAt+p.CheckpointEvery && p.LateCopyAt > readAt(p)+2*time.Second, "checkpoint_at + checkpoint_every + 1 ≤ late_copy_at: a checkpoint has pay_7"})
}

// isLate reports whether the copy comes behind the horizon.
func isLate(p Params) bool {
	return predict(p, byID).settledAt+p.Horizon <= p.LateCopyAt-time.Second-p.StreamDelay
}

func streamScenario(id, title, moral string, world setting, needs func(Params) []need, steps func(Params) []step, expect func(Params, *Result, *checks)) scenario {
	return scenario{id: id, title: title, moral: moral, needs: needs, steps: steps, expect: expect,
		world: func(Params) setting { return world }}
}

func streamBranches() []scenario {
	return []scenario{
		streamScenario("S-main", "The stream job restores", "The sink is put right first: m1 goes back, m2 is deleted; then the replay makes m1 right.", setting{}, restoreNeeds, restoreSteps,
			func(p Params, r *Result, c *checks) { expectRestore(p, r, c, "", "") }),
		streamScenario("S", "Restore without the full flush", "The replay never touches m2, and nothing will ever rewrite it.", setting{sink: "full-flush"}, restoreNeeds, restoreSteps,
			func(p Params, r *Result, c *checks) {
				expectRestore(p, r, c, "full-flush", fmt.Sprintf("m1 %s, m2 %s", amount(p.Opening+p.Amount), amount(p.DeclinedAmount)))
			}),
		streamScenario("tag-by-completion", "A sink that tags with the last completed checkpoint", "The sink did not know yet that c was complete, so m2's tag is older than c, and m2 escapes the flush.",
			setting{sink: "barrier-tag"}, restoreNeeds, restoreSteps, func(p Params, r *Result, c *checks) {
				expectRestore(p, r, c, "barrier-tag", fmt.Sprintf("m1 %s, m2 %s", amount(p.Opening+p.Amount), amount(p.DeclinedAmount)))
			}),
		streamScenario("seen-outside", "Seen ids in a cache that a restore does not rewind", "The state goes back and the cache does not: the replay is dropped, and m1 is billed too little.",
			setting{sink: "checkpointed-dedup"}, restoreNeeds, restoreSteps, func(p Params, r *Result, c *checks) {
				expectRestore(p, r, c, "checkpointed-dedup", "m1 "+amount(p.Opening))
			}),
		streamScenario("horizon", "A copy behind the acceptance horizon", "Its original's id may be gone, so it is not counted, and its merchant is counted anew.", setting{}, copyNeeds, copySteps, expectHorizon),
		streamScenario("no-floor", "No floor under the watermark", "After the restore the job knows no time, takes the copy for timely, and has no id of the original.", setting{sink: "watermark-floor"}, copyNeeds, copySteps,
			func(p Params, r *Result, c *checks) {
				want := p.Opening + p.Amount
				if isLate(p) {
					want += p.Amount
				}
				c.given("after the copy, without the floor", r.end("after the copy, without watermark-floor"), "m1 "+amount(want))
				c.given("after the copy, with it", r.end("after the copy"), "m1 "+amount(p.Opening+p.Amount))
			}),
		outage(), committed(),
	}
}

// expectRestore checks S1 to S4. naive is what a job without the rule ends with, if there is one.
func expectRestore(p Params, r *Result, c *checks, rule, naive string) {
	before, right := "m1 "+amount(p.Opening), "m1 "+amount(p.Opening+p.Amount)
	if rule != "" {
		c.given("S4, without the rule", r.end("S4, without "+rule), naive)
		c.given("S4, with it", r.end("S4"), right)
		return
	}
	c.given("checkpoint c", r.end("c"), before)
	c.given("S1: pay_7's change is read", r.end("S1"), right)
	c.given("S1 is at", slices.Contains(r.moments("sink"), readAt(p)), true)
	c.given("S2: version 1 counts a declined payment", r.end("S2"), right+", m2 "+amount(p.DeclinedAmount))
	c.given("S3: version 2 puts the sink right", r.end("S3"), before)
	c.given("S4: the replay", r.end("S4"), right)
	c.given("the sink at the end", fmt.Sprint(r.Sink), fmt.Sprint(map[string]int64{merchant: p.Opening + p.Amount}))
}

func expectHorizon(p Params, r *Result, c *checks) {
	late, repeats := []time.Duration(nil), []time.Duration{p.LateCopyAt + moment}
	if isLate(p) {
		late, repeats = repeats, late
	}
	c.given("rejected as late", moments(r.moments("late")), moments(late))
	c.given("known by its id", moments(r.moments("duplicate")), moments(repeats))
	c.given("m1 after the copy", r.end("after the copy"), "m1 "+amount(p.Opening+p.Amount))
}

// outage is a job that stands still for hours, and then is given old changes again.
func outage() scenario {
	saved := func(p Params) time.Duration { return max(readAt(p), p.CheckpointAt+p.CheckpointEvery) }
	s := streamScenario("processing-ttl", "Dedup ids that expire by processing time", "The longer the job was away, the more ids are gone, and the more copies count.", setting{sink: "event-time-expiry", older: true},
		func(p Params) []need {
			return append(streamNeeds(p), need{saved(p)+moment < p.RestoreAt, "checkpoint_at + checkpoint_every < restore_at: a checkpoint has pay_7"},
				need{p.Horizon > saved(p), "checkpoint_at + checkpoint_every < horizon"})
		},
		func(p Params) []step {
			return append(paidSteps(p), reads(saved(p), "saved"), starts(p.RestoreAt, "restored"), reads(p.RestoreAt+2*moment, "old changes again"))
		},
		func(p Params, r *Result, c *checks) {
			want := p.Opening + p.Amount
			if p.RestoreAt-p.CheckpointAt > sim.IDLife {
				want += p.Opening
			}
			if p.RestoreAt-saved(p) > sim.IDLife {
				want += p.Amount
			}
			c.given("by processing time", r.end("old changes again, without event-time-expiry"), "m1 "+amount(want))
			c.given("by event time", r.end("old changes again"), "m1 "+amount(p.Opening+p.Amount))
		})
	s.defaults = func(p *Params) { p.RestoreAt = 3 * time.Hour }
	return s
}

// committed is a sink that shows what a checkpoint has committed.
func committed() scenario {
	next := func(p Params) time.Duration { return p.CheckpointAt + p.CheckpointEvery }
	return streamScenario("2pc-sink", "A sink that commits with the checkpoint", "It is right, too, and never showed m2; its results are as old as the last checkpoint.", setting{commits: true}, restoreNeeds,
		func(p Params) []step { return append(restoreSteps(p), reads(next(p), "the next checkpoint")) },
		func(p Params, r *Result, c *checks) {
			before := "m1 " + amount(p.Opening)
			for _, tag := range []string{"S2", "S4"} {
				c.given(tag, r.end(tag), before)
			}
			c.given("the next checkpoint", r.end("the next checkpoint"), "m1 "+amount(p.Opening+p.Amount))
			c.given("pay_7 shows", moments(r.moments("sink")), moments([]time.Duration{p.CheckpointAt, next(p)}))
		})
}
