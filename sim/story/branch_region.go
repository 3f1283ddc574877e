package story

import (
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/sim"
)

// pollDelay is how long a continuously polling loop takes to notice new work.
const pollDelay = 50 * time.Millisecond

func twoRegions(mutants ...sim.Mutant) func(Params) environment {
	return func(p Params) environment {
		return environment{regions: &sim.Regions{Lag: p.Lag}, mutants: mutants}
	}
}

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
// failover to the second Region.
func failSteps(p Params) []step {
	over := p.TakeoverAt + 2*p.PSPLatency
	return append(lostResponseSteps(p), []step{
		{at: p.ResolveAt, do: doResolve, node: "resolver", tag: "resolve"},
		{at: p.RelayAt, do: doRelay, node: "relay", tag: "relay 1"},
		{at: p.FailAt, do: doRun, run: (*stage).failHome},
		{at: p.TakeoverAt, do: doResolve, node: "resolver R2", tag: "takeover"},
		{at: over + stepGap, do: doRelay, node: "relay R2", tag: "relay 2"},
		{at: over + 2*stepGap, do: doDrain, node: "w R2", tag: "work 2"},
		{at: p.BackAt, do: doDrain, node: "w1", tag: "leftover"},
		{at: p.RetryAt, do: doPay, node: "api R2", tag: "A3", amount: p.Amount},
	}...)
}

func failoverBranches() []scenario {
	return []scenario{{
		id:    "F",
		title: "A Region fails during replication",
		lesson: "R1's last writes never reach R2. R2 derives the same PSP key and event " +
			"ID, so the PSP and the inbox detect the duplicates.",
		constraints: failConstraints,
		steps:       failSteps,
		world:       twoRegions(),
		expect:      func(p Params, r *Result, c *checks) { expectFailure(p, r, c, 1, 1) },
	}, {
		id:          "F-attempt-key",
		title:       "The PSP key includes the Region's name",
		lesson:      "R2's key is new to the PSP, which charges again.",
		constraints: failConstraints,
		steps:       failSteps,
		world:       twoRegions(without("region-free-key")),
		expect:      func(p Params, r *Result, c *checks) { expectFailure(p, r, c, 2, 1) },
	}, {
		id:          "F-random-event",
		title:       "Each Region generates a random event ID",
		lesson:      "R1's event matches nothing in R2's inbox, so the merchant is credited twice.",
		constraints: failConstraints,
		steps:       failSteps,
		world:       twoRegions(without("derived-event-id")),
		expect:      func(p Params, r *Result, c *checks) { expectFailure(p, r, c, 1, 2) },
	}}
}

// expectFailure checks the outcome of a Region failover. charges and credits are the numbers of
// card charges and merchant credits to expect if the payment's SUCCEEDED state was not replicated
// before the failure.
func expectFailure(p Params, r *Result, c *checks, charges, credits int) {
	// Whether the settlement and the deletion of the outbox row reached R2.
	settled, deleted := predict(p, byID).settledAt+p.Lag < p.FailAt, p.RelayAt+p.Lag < p.FailAt
	attempts := []int{3 - charges + 1, 1}
	if settled {
		charges, credits, attempts = 1, 1, []int{2}
	}

	want := []Charge{
		{ID: "ch_1", Key: "pay_7:charge", At: Seconds(p.Network + p.PSPLatency), Amount: p.Amount},
		{ID: "ch_2", Key: "pay_7:R2:1", At: Seconds(p.TakeoverAt + p.PSPLatency), Amount: p.Amount},
	}[:charges]
	c.given("charges", chargeList(r.Charges), chargeList(want))
	c.given("total charged", r.ChargedTotal, p.Amount*int64(charges))
	requests := mapSlice(r.Charges, func(c Charge) int { return c.Requests })
	c.given("requests with each key", fmt.Sprint(requests), fmt.Sprint(attempts[:charges]))
	c.given("credits", len(r.Credits), credits)
	c.given("final balance of m1", r.Balances[merchant], p.Opening+p.Amount*int64(credits))
	leftover := []time.Duration{p.BackAt}
	if !deleted {
		leftover = append([]time.Duration{p.TakeoverAt + 2*p.PSPLatency + 2*stepGap}, leftover...)
	}

	c.given("deliveries from R2's queue and R1's backlog", timeList(r.times("receive")),
		timeList(leftover))
	c.chosen("notifications shown, alerts", fmt.Sprint(r.Notifications), fmt.Sprint(Notifications{1, 1}))
	c.chosen("A3, hours later, in R2", r.response("A3"), "201 SUCCEEDED at "+Seconds(p.RetryAt).String())
	violation := "none"
	switch {
	case charges > 1:
		violation = "double-charge"
	case credits > 1:
		violation = "double-credit"
	}

	c.chosen("invariant violation", r.Violation, violation)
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
			p.CopyAt != p.Network+p.Lag && p.CopyAt+p.Lag != p.Network+2*p.PSPLatency,
			"copy_at ≠ network + lag and copy_at + lag ≠ network + 2·psp_latency: " +
				"simultaneous events have no defined order",
		},
	}
}

// claimSteps returns the steps that send a payment request to the first Region and its duplicate to
// the second. Each Region's relay and worker then run promptly.
func claimSteps(p Params) []step {
	first, second := p.Network+2*p.PSPLatency, p.CopyAt+2*p.PSPLatency
	return []step{
		{at: 0, do: doPay, node: "api-1", tag: "A1", amount: p.Amount},
		{at: p.CopyAt, do: doDuplicate, node: "api R2", tag: "A1′", amount: p.Amount},
		{at: first + pollDelay, do: doRelay, node: "relay", tag: "relay 1"},
		{at: first + 2*pollDelay, do: doDrain, node: "w1", tag: "work 1"},
		{at: first + 3*pollDelay, do: doRun, run: (*stage).postCorrection},
		{at: second + pollDelay, do: doRelay, node: "relay R2", tag: "relay 2"},
		{at: second + 2*pollDelay, do: doDrain, node: "w R2", tag: "work 2"},
	}
}

func doubleClaimBranches() []scenario {
	return []scenario{{
		id:    "F2",
		title: "Two Regions claim one key",
		lesson: "Each Region checks its local replica, so both claims succeed. Only the " +
			"PSP detects the duplicate, and the last write to m1's balance wins.",
		constraints: claimConstraints,
		steps:       claimSteps,
		world: func(p Params) environment {
			return environment{
				regions:     &sim.Regions{Lag: p.Lag},
				multiWriter: true,
				mutants:     []sim.Mutant{without("home-region")},
			}
		},
		expect: func(p Params, r *Result, c *checks) {
			expectClaims(p, r, c, p.CopyAt < p.Network+p.Lag)
		},
	}, {
		id:          "F2-home",
		title:       "One home Region per key",
		lesson:      "R2 forwards the request to the key's home Region, where A1 is in progress.",
		constraints: claimConstraints,
		steps:       claimSteps,
		world: func(p Params) environment {
			return environment{regions: &sim.Regions{Lag: p.Lag, Route: true}}
		},
		expect: func(p Params, r *Result, c *checks) {
			expectClaims(p, r, c, false)
			c.chosen("R2's forwarded request reaches R1",
				timeList(r.timesInStep("from api R2", "claim")),
				timeList([]time.Duration{p.CopyAt + p.Network}))
		},
	}, {
		id:    "F2-strong",
		title: "A claim store that is consistent across Regions",
		lesson: "Both Regions claim the key in one strongly consistent store, which " +
			"rejects the second claim.",
		constraints: claimConstraints,
		steps:       claimSteps,
		world: func(p Params) environment {
			return environment{
				regions:      &sim.Regions{Lag: p.Lag},
				separateKeys: true,
				multiWriter:  true,
				mutants:      []sim.Mutant{without("home-region")},
			}
		},
		expect: func(p Params, r *Result, c *checks) {
			expectClaims(p, r, c, false)
			c.chosen("K1's record is in", r.final("K1's record is in"), "the shared key store")
		},
	}, {
		id:          "F2-single-writer",
		title:       "One Region writes the ledger",
		lesson:      "R2 claims the key in R1's database and finds A1 in progress.",
		constraints: claimConstraints,
		steps:       claimSteps,
		world:       twoRegions(),
		expect: func(p Params, r *Result, c *checks) {
			expectClaims(p, r, c, false)
			c.chosen("K1's record is in", r.final("K1's record is in"), "the ledger's database")
			c.chosen("R2 attempts its claim", timeList(r.timesInStep("A1′", "claim")),
				timeList([]time.Duration{p.CopyAt}))
		},
	}}
}

// expectClaims checks the outcome when two Regions receive the same payment request. both is true
// if each Region is expected to succeed in claiming the request's idempotency key.
func expectClaims(p Params, r *Result, c *checks, both bool) {
	calls, credits, response, violation, balance := 1, 1, "409 in-progress", "none", p.Opening+
		p.Amount+p.OtherAmount
	if both {
		// R2 updates a stale balance, overwriting the correction and one of the two credits.
		calls, response, balance = 2, "201 SUCCEEDED", p.Opening+p.Amount
	}

	// If R2's claim replicates before A1 settles, it fences A1 and there is only one credit.
	if both && p.CopyAt+p.Lag > p.Network+2*p.PSPLatency {
		credits, violation = 2, "double-credit"
	}

	c.given("A1′, the network duplicate, in R2", r.response("A1′"),
		fmt.Sprintf("%s at %s", response, Seconds(p.CopyAt)))
	c.given("charges", chargeList(r.Charges),
		fmt.Sprintf("ch_1 (pay_7:charge) %s at %s", amount(p.Amount), Seconds(p.Network+p.PSPLatency)))
	c.given("credits", creditList(r.Credits),
		strings.Repeat(", "+amount(p.Amount)+" to m1 for ev_7", credits)[2:])
	c.given("m1 in both Regions after replication", r.final("m1 in R1")+" "+r.final("m1 in R2"),
		amount(balance)+" "+amount(balance))
	c.chosen("requests with the charge's key", chargeRequests(r), calls)
	c.chosen("notifications shown, alerts", fmt.Sprint(r.Notifications),
		fmt.Sprint(Notifications{1, int64(credits)}))
	c.chosen("invariant violation", r.Violation, violation)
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

func windowSteps(p Params) []step {
	return append(lostResponseSteps(p), []step{
		{at: p.ResolveAt, do: doResolve, node: "resolver", tag: "resolve"},
		{
			at:     p.RelayAt,
			do:     doRelay,
			node:   "relay",
			tag:    "relay 1",
			faults: []sim.ScriptedFault{relayCrash},
		},
		{
			at:     p.RelayAgainAt,
			do:     doRelay,
			node:   "relay",
			tag:    "relay 2",
			faults: []sim.ScriptedFault{relayCrash},
		},
		{at: p.WorkAt, do: doDrain, node: "w1", tag: "work 1"},
		{at: p.WorkAt + stepGap, do: doRun, run: offerReminder("w1", "a reminder in R1")},
		{at: p.WorkAt + 2*stepGap, do: doRun, run: offerReminder("w1", "again in R1")},
		{at: p.FailAt, do: doRun, run: (*stage).failHome},
		{at: p.TakeoverAt, do: doRelay, node: "relay R2", tag: "relay 3"},
		{at: p.TakeoverAt + stepGap, do: doDrain, node: "w R2", tag: "work 2"},
		{at: p.TakeoverAt + 2*stepGap, do: doRun, run: offerReminder("w R2", "again in R2")},
	}...)
}

func localWindowBranches() []scenario {
	return []scenario{{
		id:    "windows",
		title: "Deduplication windows are local to a Region",
		lesson: "R2's queue, cache and log start empty and accept duplicates as new. The " +
			"inbox is replicated with the ledger and still rejects them.",
		defaults:    func(p *Params) { p.FailAt = 20 * time.Second },
		constraints: windowConstraints,
		steps:       windowSteps,
		world:       twoRegions(),
		expect: func(p Params, r *Result, c *checks) {
			again := p.RelayAgainAt-p.RelayAt >= p.QueueWindow
			var sends []Send
			for i, at := range []time.Duration{p.RelayAt, p.RelayAgainAt, p.TakeoverAt} {
				sends = append(sends,
					Send{At: Seconds(at), Event: "ev_7", Group: merchant, New: i != 1 || again})
			}

			c.given("sends, the last to R2's queue", fmt.Sprint(r.Sends), fmt.Sprint(sends))
			deliveries := []time.Duration{p.WorkAt, p.WorkAt, p.TakeoverAt + stepGap}
			if !again {
				deliveries = deliveries[1:]
			}

			c.given("deliveries", timeList(r.times("receive")), timeList(deliveries))
			known := "known to the cache, known to the log"
			if p.RemindWindow < stepGap {
				known = "new to the cache, known to the log"
			}

			c.given("duplicate reminder in R1", r.final("again in R1"), known)
			c.given("duplicate reminder in R2", r.final("again in R2"),
				"new to the cache, new to the log")
			expectEnd(p, r, c)
			c.given("total charged", r.ChargedTotal, p.Amount)
			c.chosen("alerts", r.Notifications.Alerts, 1)
			c.chosen("invariant violation", r.Violation, "none")
		},
	}}
}
