package story

import (
	"time"
)

// pollDelay is how long a continuously polling loop takes to notice new work.
const pollDelay = 50 * time.Millisecond

// failConstraints require parameters under which the first Region (R1) fails after sending the
// payment's event, and the second (R2) takes over after R1's leases have expired.
func failConstraints(p Params) []constraint {
	settled := predict(p, byID).settledAt
	return append(mainConstraints(p),
		constraint{
			p.ResolveAt < p.WebhookAt && p.ResolveAt > p.Network+p.Deadline,
			"network + deadline < resolve_at < webhook_at: recovery in the first Region must settle the payment",
		},
		constraint{
			settled < p.RelayAt && p.RelayAt < p.FailAt && p.FailAt < p.WorkAt,
			"the time the payment succeeds < relay_at < fail_at < work_at: " +
				"the first Region must fail after the event is sent and before it is consumed",
		},
		constraint{
			p.FailAt != settled+p.Lag && p.FailAt != p.RelayAt+p.Lag && p.FailAt != p.ResolveAt+p.Lag,
			"fail_at − lag to differ from resolve_at, relay_at and the time the payment succeeds: " +
				"the Region must not fail just as a commit is replicated",
		},
		constraint{
			p.FailAt-p.Lag > p.Network+p.Deadline,
			"network + deadline + lag < fail_at: " +
				"the payment's UNKNOWN state must reach the second Region before the first fails",
		},
		constraint{
			p.TakeoverAt > p.ResolveAt+recoveryTimeout+p.Margin && p.TakeoverAt > p.FailAt,
			"max(resolve_at + 15 s + margin, fail_at) < takeover_at: " +
				"the first Region must have failed and its leases expired",
		},
		constraint{
			p.BackAt > p.TakeoverAt+2*p.PSPLatency+2*stepGap,
			"takeover_at + 2·psp_latency + 0.90 < back_at: " +
				"the second Region must finish the payment before the first Region's queue is reachable again",
		},
		constraint{
			p.RetryAt > p.BackAt,
			"back_at < retry_at: the failed Region's queue must be back before the buyer's last retry",
		})
}

// failSteps returns the main scenario's steps until the relay first sends the event, followed by a
// failover to the second Region. That Region runs recovery, its relay and a worker. Finally, the
// message left in the first Region's queue is consumed, and the buyer retries once more.
func failSteps(p Params) []step {
	over := p.TakeoverAt + 2*p.PSPLatency
	return append(lostResponseSteps(p),
		runOnce(p.RelayAt, "relay", "relay 1"),
		step{p.FailAt, (*stage).failHome},
		runOnce(p.TakeoverAt, "resolver R2", "takeover"),
		runOnce(over+stepGap, "relay R2", "relay 2"),
		drain(over+2*stepGap, "w R2", "work 2"),
		drain(p.BackAt, "w1", "leftover"),
		pay(p.RetryAt, "api R2", "A3"),
	)
}

var regionBranches = []scenario{{
	id:    "F",
	title: "A Region fails during replication",
	lesson: "R1's last writes never reach R2. R2 derives the same PSP key and event " +
		"ID, so the PSP and the inbox detect the duplicates.",
	constraints: failConstraints,
	steps:       failSteps,
	world:       environment{twoRegions: true},
	measures:    []measure{charged, credited},
	expect:      expectFailure(1, 1),
}, {
	id:          "F-attempt-key",
	title:       "The PSP key includes the Region's name",
	lesson:      "R2's key is new to the PSP, which charges again.",
	constraints: failConstraints,
	steps:       failSteps,
	world:       environment{twoRegions: true, without: []string{"region-free-key"}},
	fixedBy:     "F",
	expect:      expectFailure(2, 1),
}, {
	id:          "F-random-event",
	title:       "Each Region generates a random event ID",
	lesson:      "R1's event matches nothing in R2's inbox, so the merchant is credited twice.",
	constraints: failConstraints,
	steps:       failSteps,
	world:       environment{twoRegions: true, without: []string{"derived-event-id"}},
	measures:    []measure{credited},
	fixedBy:     "F",
	expect:      expectFailure(1, 2),
}, {
	id:    "F2",
	title: "Two Regions claim one key",
	lesson: "Each Region checks its local replica, so both claims succeed. Only the " +
		"PSP detects the duplicate, and the last write to m1's balance wins.",
	constraints: claimConstraints,
	steps:       claimSteps,
	world: environment{
		twoRegions:  true,
		multiWriter: true,
		without:     []string{"home-region"},
	},
	measures: []measure{credited},
	fixedBy:  "F2-home",
	expect: func(p Params, r *Result) {
		expectClaims(p, r, p.CopyAt < p.Network+p.Lag)
	},
}, {
	id:          "F2-home",
	alias:       "retry-in-other-region",
	title:       "One home Region per key",
	lesson:      "R2 forwards the request to the key's home Region, where A1 is in progress.",
	constraints: claimConstraints,
	steps:       claimSteps,
	world:       environment{twoRegions: true, routed: true},
	measures:    []measure{credited},
	expect: func(p Params, r *Result) {
		expectClaims(p, r, false)
		r.check("R2's forwarded request reaches R1", r.timesInStep("from api R2", "claim"),
			instants{p.CopyAt + p.Network})
	},
}, {
	id:    "F2-strong",
	title: "A claim store that is consistent across Regions",
	lesson: "Both Regions claim the key in one strongly consistent store, which " +
		"rejects the second claim.",
	constraints: claimConstraints,
	steps:       claimSteps,
	world: environment{
		twoRegions:   true,
		separateKeys: true,
		multiWriter:  true,
		without:      []string{"home-region"},
	},
	measures: []measure{credited},
	expect: func(p Params, r *Result) {
		expectClaims(p, r, false)
		r.expectFinal("K1's record is in", "the shared key store")
	},
}, {
	id:          "F2-single-writer",
	title:       "One Region writes the ledger",
	lesson:      "R2 claims the key in R1's database and finds A1 in progress.",
	constraints: claimConstraints,
	steps:       claimSteps,
	world:       environment{twoRegions: true},
	measures:    []measure{credited},
	expect: func(p Params, r *Result) {
		expectClaims(p, r, false)
		r.expectFinal("K1's record is in", "the ledger's database")
		r.check("R2 attempts its claim", r.timesInStep("A1′", "claim"), instants{p.CopyAt})
	},
}, {
	id:    "windows",
	title: "Deduplication windows are local to a Region",
	lesson: "R2's queue, cache and log start empty and accept duplicates as new. The " +
		"inbox is replicated with the ledger and still rejects them.",
	defaults:    func(p *Params) { p.FailAt = 20 * time.Second },
	constraints: windowConstraints,
	steps:       windowSteps,
	world:       environment{twoRegions: true},
	measures:    []measure{credited},
	expect:      expectWindows,
}}

// expectFailure checks the outcome of a Region failover. lostCharges and lostCredits are the
// numbers of card charges and merchant credits to expect if the payment's SUCCEEDED state was not
// replicated before the failure.
func expectFailure(lostCharges, lostCredits int) expectation {
	return func(p Params, r *Result) {
		// settled reports whether the payment's SUCCEEDED state reached the second Region (R2) before
		// the first (R1) failed, and deleted whether the deletion of its outbox row did. attempts
		// holds, for each charge, the number of requests that the provider received with its key.
		settled, deleted := predict(p, byID).settledAt+p.Lag < p.FailAt, p.RelayAt+p.Lag < p.FailAt
		charges, credits, attempts := 1, 1, []int{2}
		if !settled {
			// R1 sent two requests: the original and recovery's retry. R2 sends one more. If R2 uses
			// the same key, the only charge has three requests. If it uses a new key, the first charge
			// has two requests and the second has one.
			charges, credits, attempts = lostCharges, lostCredits, []int{4 - lostCharges, 1}
		}

		want := []Charge{firstCharge(p), charge(p, "pay_7:R2:1", p.TakeoverAt+p.PSPLatency)}
		r.expectCharges(want[:charges]...)
		r.expectTotal(p, charges)
		requests := mapSlice(r.Charges, func(c Charge) int { return c.Requests })
		r.check("requests with each key", requests, attempts[:charges])
		r.check("credits", len(r.Credits), credits)
		r.expectBalance(p, credits)

		// The message in R1's queue is delivered when that queue is reachable again. If the outbox row
		// was not deleted in R2, R2 has sent and delivered the event before that.
		leftover := instants{p.BackAt}
		if !deleted {
			leftover = append(instants{p.TakeoverAt + 2*p.PSPLatency + 2*stepGap}, leftover...)
		}

		r.check("deliveries from R2's queue and R1's backlog", r.times("receive"), leftover)
		r.check("notifications", r.Notifications, Notifications{Shown: 1, Alerts: 1})
		r.expectResponse("A3, hours later, in R2", "A3", "201 SUCCEEDED", p.RetryAt)
		violation := "none"
		switch {
		case charges > 1:
			violation = "double-charge"
		case credits > 1:
			violation = "double-credit"
		}

		r.expectViolation(violation)
	}
}

// claimConstraints require parameters under which a duplicate request reaches the second Region
// while the original is still running in the first.
func claimConstraints(p Params) []constraint {
	return []constraint{
		{2*p.PSPLatency < p.Deadline, "2·psp_latency < deadline: the PSP must respond in time"},
		{
			p.CopyAt > p.Network+pollDelay && p.CopyAt < 2*p.PSPLatency,
			"network + 0.05 < copy_at < 2·psp_latency: the first request must still be running",
		},
		{
			p.CopyAt != p.Network+p.Lag && p.CopyAt+p.Lag != paidAfter(p),
			"copy_at ≠ network + lag and copy_at + lag ≠ network + 2·psp_latency: " +
				"simultaneous events have no defined order",
		},
	}
}

// claimSteps returns the steps that send a payment request to the first Region and its duplicate to
// the second. Each Region's relay and worker then run promptly. In between, an operator adds to the
// merchant's balance in the first Region, a write that the second Region may overwrite.
func claimSteps(p Params) []step {
	first, second := paidAfter(p), p.CopyAt+2*p.PSPLatency
	return []step{
		pay(0, "api-1", "A1"),
		duplicate(p.CopyAt, "api R2"),
		runOnce(first+pollDelay, "relay", "relay 1"),
		drain(first+2*pollDelay, "w1", "work 1"),
		{first + 3*pollDelay, (*stage).postCorrection},
		runOnce(second+pollDelay, "relay R2", "relay 2"),
		drain(second+2*pollDelay, "w R2", "work 2"),
	}
}

// expectClaims checks the outcome when two Regions, R1 and R2, receive the same payment request. both
// is true if each Region is expected to succeed in claiming the request's idempotency key.
func expectClaims(p Params, r *Result, both bool) {
	// The scenario also has an operator add p.OtherAmount to the balance of merchant m1 in R1.
	calls, response, balance := 1, "409 in-progress", p.Opening+p.Amount+p.OtherAmount
	credits, violation := 1, "none"
	if both {
		// Each Region calls the provider and credits the merchant. R2 starts from a stale balance, so
		// its write replaces both the operator's amount and R1's credit.
		calls, response, balance = 2, "201 SUCCEEDED", p.Opening+p.Amount
		credits, violation = 2, "double-credit"
	}

	r.expectResponse("A1′, the network duplicate, in R2", "A1′", response, p.CopyAt)
	r.expectCharges(firstCharge(p))
	r.expectCredits(p, credits)
	r.check("m1 in both Regions after replication", r.final("m1 in R1")+" "+r.final("m1 in R2"),
		dollars(balance)+" "+dollars(balance))
	r.expectRequests(calls)
	r.check("notifications", r.Notifications, Notifications{Shown: 1, Alerts: int64(credits)})
	r.expectViolation(violation)
}

// windowConstraints require parameters under which the merchant's credit is replicated before the
// first Region fails.
func windowConstraints(p Params) []constraint {
	return append(mainConstraints(p),
		constraint{
			predict(p, byID).settledAt < p.RelayAt && p.RelayAt+p.RelayLease < p.RelayAgainAt &&
				p.RelayAgainAt < p.WorkAt,
			"the time the payment succeeds < relay_at and relay_at + relay_lease < relay_again_at < work_at: " +
				"the event must be sent twice before it is consumed",
		},
		constraint{
			p.WorkAt+2*stepGap+p.Lag < p.FailAt,
			"work_at + 0.90 + lag < fail_at: " +
				"the merchant's credit must reach the second Region before the first fails",
		},
		constraint{
			p.TakeoverAt > max(p.FailAt, p.RelayAgainAt+p.RelayLease+p.Lag),
			"max(fail_at, relay_again_at + relay_lease + lag) < takeover_at: " +
				"the first Region must have failed and its relay's lease expired",
		})
}

// windowSteps returns the steps that repeat an event and a reminder in the first Region (R1), and
// again in the second (R2) after a failover. They show which deduplication state survives.
func windowSteps(p Params) []step {
	return append(lostResponseSteps(p),
		runOnce(p.RelayAt, "relay", "relay 1", relayCrash),
		runOnce(p.RelayAgainAt, "relay", "relay 2", relayCrash),
		drain(p.WorkAt, "w1", "work 1"),
		step{p.WorkAt + stepGap, offerReminder("w1", "a reminder in R1")},
		step{p.WorkAt + 2*stepGap, offerReminder("w1", "again in R1")},
		step{p.FailAt, (*stage).failHome},
		runOnce(p.TakeoverAt, "relay R2", "relay 3"),
		drain(p.TakeoverAt+stepGap, "w R2", "work 2"),
		step{p.TakeoverAt + 2*stepGap, offerReminder("w R2", "again in R2")},
	)
}

// expectWindows checks which deduplication state survives a failover from the first Region (R1) to the
// second (R2). R2's queue, cache and Kafka-like log start empty, so they treat a duplicate event and a
// duplicate reminder as new. The inbox is replicated, so the merchant must still be credited only
// once.
func expectWindows(p Params, r *Result) {
	// The relay sends the event twice to R1's queue, and then to R2's. R1's queue stores the second send
	// only if its deduplication window has passed since the first.
	again := p.RelayAgainAt-p.RelayAt >= p.QueueWindow
	sends := []Send{
		{At: Seconds(p.RelayAt), Event: "ev_7", Group: merchant, New: true},
		{At: Seconds(p.RelayAgainAt), Event: "ev_7", Group: merchant, New: again},
		{At: Seconds(p.TakeoverAt), Event: "ev_7", Group: merchant, New: true},
	}
	r.check("sends, the last to R2's queue", r.Sends, sends)

	// Each stored send is delivered once: R1's two messages at WorkAt, and R2's after the takeover. If
	// R1's queue dropped the second send, there is only one delivery at WorkAt.
	deliveries := instants{p.WorkAt, p.WorkAt, p.TakeoverAt + stepGap}
	if !again {
		deliveries = deliveries[1:]
	}

	r.check("deliveries", r.times("receive"), deliveries)

	// In R1, the duplicate reminder comes stepGap after the original. If RemindWindow is shorter than
	// that, the original has already expired from the cache. R1's log detects the duplicate in either
	// case.
	known := choose(p.RemindWindow < stepGap, "new", "known") + " to the cache, known to the log"
	r.check("duplicate reminder in R1", r.final("again in R1"), known)
	r.check("duplicate reminder in R2", r.final("again in R2"),
		"new to the cache, new to the log")
	expectEnd(p, r)
	r.expectTotal(p, 1)
	r.check("alerts", r.Notifications.Alerts, 1)
	r.expectViolation("none")
}
