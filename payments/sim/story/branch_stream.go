package story

import (
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments/sim"
)

// jobStep returns a scenario step that calls do for the stream job that sums payments by merchant
// and, if the scenario has one, for a deliberately broken copy of that job.
func jobStep(at time.Duration, do func(*totals)) step {
	return step{at, func(st *stage) {
		if st.totals == nil {
			st.newTotals()
		}
		for _, t := range st.totals {
			do(t)
		}
	}}
}

func pollStep(at time.Duration, tag string) step {
	return jobStep(at, func(t *totals) { t.poll(tag) })
}

// startStep returns the step that starts the next version of the stream job, runs it once and
// records its totals under the name tag.
func startStep(at time.Duration, tag string) step {
	return jobStep(at, func(t *totals) {
		t.start()
		t.note("stream job", "boot", "version %d starts", t.version)
		t.poll(tag)
	})
}

// readAt returns when the stream job reads the successful payment (pay_7) from the ledger's change
// stream.
func readAt(p Params) time.Duration { return predict(p, byID).settledAt + p.StreamDelay }

// declinedReadAt returns when the stream job reads the scenario's declined payment from the
// ledger's change stream.
func declinedReadAt(p Params) time.Duration {
	return p.DeclineAt + paidAfter(p) + p.StreamDelay
}

// nextCheckpointAt returns when the stream job's second checkpoint is due.
func nextCheckpointAt(p Params) time.Duration { return p.CheckpointAt + p.CheckpointEvery }

// savedAt returns the first time at which a checkpoint can include the successful payment.
func savedAt(p Params) time.Duration { return max(readAt(p), nextCheckpointAt(p)) }

// paidSteps returns the main scenario's steps until the payment has settled and the stream job that
// sums payments by merchant has read it.
func paidSteps(p Params) []step {
	return append(lostResponseSteps(p),
		startStep(p.CheckpointAt, "c"), pollStep(readAt(p), "S1"))
}

// restoreSteps returns the steps in which a buggy version of the stream job adds a declined payment
// to a merchant's total and crashes. A fixed version then restores the last checkpoint and replays
// the ledger changes made since.
func restoreSteps(p Params) []step {
	declined := fmt.Sprintf(`{"order_id":"43","amount":%d,"currency":%q,"payment_method":%q,"merchant_id":"m2"}`,
		p.DeclinedAmount, currency, method)
	return append(paidSteps(p),
		step{p.DeclineAt, (*stage).declineCharge},
		send(p.DeclineAt, request{node: "api-2", tag: "B1", key: keyK2, body: declined}),
		pollStep(declinedReadAt(p), "S2"),
		jobStep(p.CrashAt, func(t *totals) { t.note("stream job", "crash", "crashes") }),
		startStep(p.RestoreAt, "S3"),
		pollStep(p.RestoreAt+2*pollDelay, "S4"),
		snapshot(p.RestoreAt+2*pollDelay, "P5", 0),
	)
}

// streamConstraints require parameters under which the stream job's first checkpoint comes before
// it reads the payment.
func streamConstraints(p Params) []constraint {
	return append(mainConstraints(p),
		constraint{
			p.StreamDelay <= p.CheckpointAt && p.CheckpointAt < readAt(p),
			"stream_delay ≤ checkpoint_at < the time the stream job reads the payment: " +
				"the first checkpoint must hold only the opening balance",
		},
		constraint{p.CheckpointEvery > 0 && p.Horizon > 0, "checkpoint_every > 0 and horizon > 0"})
}

// restoreConstraints require parameters under which the stream job reads both payments, crashes and
// restarts, all between its first and second checkpoints.
func restoreConstraints(p Params) []constraint {
	last := max(readAt(p), declinedReadAt(p))
	return append(streamConstraints(p),
		constraint{
			p.ResolveAt < p.DeclineAt && 2*p.PSPLatency < p.Deadline,
			"resolve_at < decline_at and 2·psp_latency < deadline: " +
				"the declined payment must follow recovery of the first one, and must not time out",
		},
		constraint{
			last < p.CrashAt && p.CrashAt < p.RestoreAt,
			"the time the stream job has read both payments < crash_at < restore_at",
		},
		constraint{
			p.RestoreAt+2*pollDelay < nextCheckpointAt(p),
			"restore_at + 0.10 < checkpoint_at + checkpoint_every: no second checkpoint may precede the restore",
		},
		constraint{p.Horizon > p.RestoreAt, "restore_at < horizon: no event may be rejected as too old"})
}

// copySteps returns the steps that deliver a late duplicate of the payment's ledger change to the
// stream job, just after the job has restarted from a checkpoint.
func copySteps(p Params) []step {
	return append(paidSteps(p), pollStep(p.LateCopyAt-time.Second, "before"),
		startStep(p.LateCopyAt-pollDelay, "restored"),
		// Change 0 is the opening balance, and change 1 is the payment.
		jobStep(p.LateCopyAt, func(t *totals) { t.copies = []change{t.changes[1]} }),
		pollStep(p.LateCopyAt+pollDelay, "after the duplicate"),
		jobStep(p.LateCopyAt+2*pollDelay, func(t *totals) {
			waiting, err := t.job.Recounts(background, 10)
			t.recordErr(err)
			if t.rule == "" {
				t.setFinal("merchants awaiting a recount in the checkpoint", len(waiting))
			}
		}))
}

// copyConstraints require parameters under which a checkpoint of the stream job includes the
// payment before its duplicate arrives.
func copyConstraints(p Params) []constraint {
	return append(streamConstraints(p),
		constraint{
			p.LateCopyAt-time.Second >= nextCheckpointAt(p) &&
				p.LateCopyAt > readAt(p)+2*time.Second,
			"checkpoint_at + checkpoint_every + 1 s ≤ late_copy_at, over 2 s after the job reads the " +
				"payment: a checkpoint must include the payment before its duplicate arrives",
		})
}

// isLate reports whether the duplicate ledger change that reaches the stream job at Params.LateCopyAt
// is older than Params.Horizon, the maximum event age that the job accepts. Its age counts up to the
// job's event time at the poll one second earlier. Event time runs Params.StreamDelay behind the
// clock.
func isLate(p Params) bool {
	return predict(p, byID).settledAt+p.Horizon <= p.LateCopyAt-time.Second-p.StreamDelay
}

var streamBranches = []scenario{{
	id:    "S-main",
	alias: "counted-twice",
	title: "The stream job restores a checkpoint",
	lesson: "A full flush resets the sink to the checkpoint: m1 is rolled back and " +
		"m2 is deleted. The replay then brings m1 up to date.",
	constraints: restoreConstraints,
	steps:       restoreSteps,
	measures:    []measure{sinkTotals},
	expect:      expectRestore,
}, {
	id:          "S",
	title:       "Restore without the full flush",
	lesson:      "The replay never writes m2, so its wrong total remains forever.",
	world:       environment{streamMutant: "full-flush"},
	constraints: restoreConstraints,
	steps:       restoreSteps,
	measures:    []measure{sinkTotals},
	expect: func(p Params, r *Result) {
		expectBrokenRestore(p, r, "full-flush", sinkWith(p, 1)+", m2 "+dollars(p.DeclinedAmount))
	},
}, {
	id:    "tag-by-completion",
	title: "The sink tags rows with the last completed checkpoint",
	lesson: "m2 is written before checkpoint c is reported complete, so its tag is older " +
		"than c and the flush misses it.",
	world:       environment{streamMutant: "barrier-tag"},
	constraints: restoreConstraints,
	steps:       restoreSteps,
	measures:    []measure{sinkTotals},
	expect: func(p Params, r *Result) {
		expectBrokenRestore(p, r, "barrier-tag", sinkWith(p, 1)+", m2 "+dollars(p.DeclinedAmount))
	},
}, {
	id:    "seen-outside",
	title: "Deduplication IDs are kept outside the checkpoint",
	lesson: "A restore rewinds the state but not the cache. The replay is dropped as a " +
		"duplicate, and m1's total is too low.",
	world:       environment{streamMutant: "checkpointed-dedup"},
	constraints: restoreConstraints,
	steps:       restoreSteps,
	measures:    []measure{sinkTotals},
	expect: func(p Params, r *Result) {
		expectBrokenRestore(p, r, "checkpointed-dedup", sinkWith(p, 0))
	},
}, {
	id:    "horizon",
	title: "A duplicate older than the acceptance horizon",
	lesson: "The original's ID may have expired, so the event is rejected and its " +
		"merchant is recounted.",
	constraints: copyConstraints,
	steps:       copySteps,
	measures:    []measure{sinkTotals},
	expect:      expectHorizon,
}, {
	id:    "no-floor",
	title: "The watermark is not saved in the checkpoint",
	lesson: "After a restore, a late duplicate appears to be on time. The original's ID " +
		"has expired, so it is counted twice.",
	world:       environment{streamMutant: "watermark-floor"},
	constraints: copyConstraints,
	steps:       copySteps,
	measures:    []measure{sinkTotals},
	expect: func(p Params, r *Result) {
		r.check("without a saved watermark",
			r.final("after the duplicate, without watermark-floor"), sinkWith(p, choose[int64](isLate(p), 2, 1)))
		r.check("with a saved watermark", r.final("after the duplicate"), sinkWith(p, 1))
	},
}, {
	id:       "processing-ttl",
	title:    "Deduplication IDs expire by processing time",
	lesson:   "The longer the outage, the more IDs expire and the more duplicates are counted.",
	defaults: func(p *Params) { p.RestoreAt = 3 * time.Hour },
	world:    environment{streamMutant: "event-time-expiry", rewindSource: true},
	constraints: func(p Params) []constraint {
		return append(streamConstraints(p),
			constraint{
				savedAt(p)+pollDelay < p.RestoreAt,
				"checkpoint_at + checkpoint_every < restore_at: " +
					"a checkpoint must include the payment before the stream job restarts",
			},
			constraint{
				p.Horizon > savedAt(p),
				"checkpoint_at + checkpoint_every < horizon: " +
					"no event may be too old for the stream job at its second checkpoint",
			})
	},
	steps: func(p Params) []step {
		return append(paidSteps(p), pollStep(savedAt(p), "saved"),
			startStep(p.RestoreAt, "restored"),
			pollStep(p.RestoreAt+2*pollDelay, "old changes again"))
	},
	measures: []measure{sinkTotals},
	expect: func(p Params, r *Result) {
		want := p.Opening + p.Amount
		if p.RestoreAt-p.CheckpointAt > sim.IDRetention {
			want += p.Opening
		}
		if p.RestoreAt-savedAt(p) > sim.IDRetention {
			want += p.Amount
		}
		r.check("by processing time", r.final("old changes again, without event-time-expiry"),
			"m1 "+dollars(want))
		r.check("by event time", r.final("old changes again"), sinkWith(p, 1))
	},
}, {
	id:    "2pc-sink",
	title: "The sink commits with each checkpoint",
	lesson: "The totals are correct and never include m2, but they are only as fresh as " +
		"the last checkpoint.",
	world:       environment{transactionalSink: true},
	constraints: restoreConstraints,
	steps: func(p Params) []step {
		return append(restoreSteps(p), pollStep(nextCheckpointAt(p), "the next checkpoint"))
	},
	measures: []measure{sinkTotals},
	expect: func(p Params, r *Result) {
		r.expectFinal("S2", sinkWith(p, 0))
		r.expectFinal("S4", sinkWith(p, 0))
		r.expectFinal("the next checkpoint", sinkWith(p, 1))
		r.check("sink updates", r.times("sink"), instants{p.CheckpointAt, nextCheckpointAt(p)})
	},
}}

// sinkWith returns the stream job's expected output when it has counted the payment n times.
func sinkWith(p Params, n int64) string { return "m1 " + dollars(p.Opening+n*p.Amount) }

// expectBrokenRestore checks the final totals of the correct stream job and of the one without the
// safeguard named rule, whose expected output is broken.
func expectBrokenRestore(p Params, r *Result, rule, broken string) {
	r.check("S4, without the safeguard", r.final("S4, without "+rule), broken)
	r.check("S4, with the safeguard", r.final("S4"), sinkWith(p, 1))
}

// expectRestore checks the stream job's output totals at each step of a crash and restore. The
// totals are named after the steps of [restoreSteps]: "c" is the first checkpoint, S1 and S2 follow
// the two payments, S3 the restart and S4 the replay.
func expectRestore(p Params, r *Result) {
	before, right := sinkWith(p, 0), sinkWith(p, 1)
	r.check("checkpoint c", r.final("c"), before)
	r.check("S1: pay_7's change is read", r.final("S1"), right)
	r.check("S1: the sink is updated after stream_delay", slices.Contains(r.times("sink"), readAt(p)),
		true)
	r.check("S2: version 1 counts a declined payment", r.final("S2"),
		right+", m2 "+dollars(p.DeclinedAmount))
	r.check("S3: version 2 resets the sink", r.final("S3"), before)
	r.check("S4: the replay", r.final("S4"), right)
	r.check("P5: the sink", sinkList(r.snapshot("P5").Sink), right)
	r.check("the sink at the end", sinkList(r.Sink), sinkWith(p, 1))
}

// expectHorizon checks that the stream job does not count a duplicate of the payment. It rejects
// the duplicate as late if it is older than Params.Horizon, and otherwise recognizes its ID.
func expectHorizon(p Params, r *Result) {
	// The job reads the duplicate once, and reports it either as late or as a duplicate ID. The list
	// of times for the other kind of report stays empty.
	late, duplicates := instants{}, instants{p.LateCopyAt + pollDelay}
	if isLate(p) {
		late, duplicates = duplicates, late
	}
	r.check("rejected as late", r.times("late"), late)
	r.check("deduplicated by ID", r.times("duplicate"), duplicates)
	r.check("m1 after the duplicate", r.final("after the duplicate"), sinkWith(p, 1))
}
