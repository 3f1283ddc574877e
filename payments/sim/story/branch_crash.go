package story

import (
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments/sim"
)

// deliverySteps returns the steps in which the relay publishes the payment's event and a worker
// consumes it, once and without faults.
func deliverySteps(p Params, settled time.Duration) []step {
	relay := max(p.RelayAt, settled+stepGap)
	return []step{
		runOnce(relay, "relay", "relay 1"),
		drain(max(p.WorkAt, relay+stepGap), "w1", "work 1"),
	}
}

// retryConstraints require parameters under which the phone retries only after the first attempt's
// lease and the clock skew margin have expired.
func retryConstraints(p Params) []constraint {
	return []constraint{
		{
			p.ClientTimeout > p.Deadline+p.Margin,
			"deadline + margin < client_timeout: the first attempt's lease must expire before the retry",
		},
		providerInTime(p),
		responseBeforeWebhook(p),
	}
}

// sweepConstraints require parameters under which recovery (the resolver) runs after the first
// attempt's lease has expired and before the phone retries.
func sweepConstraints(p Params) []constraint {
	return append(retryConstraints(p),
		constraint{
			p.SweepAt > p.Network+p.Deadline+p.Margin,
			"network + deadline + margin < sweep_at: the first attempt's lease must expire before recovery runs",
		},
		constraint{
			p.SweepAt+2*p.PSPLatency < p.ClientTimeout,
			"sweep_at + 2·psp_latency < client_timeout: recovery must finish before the phone retries",
		},
		constraint{
			takeoverDoneAt(p) < p.WebhookAt,
			"client_timeout + network + 2·psp_latency < webhook_at: " +
				"the phone's retry must finish before the webhook arrives",
		})
}

// wakeConstraints require parameters under which the phone's retry finishes before the paused
// server resumes.
func wakeConstraints(p Params) []constraint {
	return append(retryConstraints(p), constraint{
		p.WakeAt > takeoverDoneAt(p),
		"client_timeout + network + 2·psp_latency < wake_at: " +
			"the phone's retry must finish before the paused server resumes",
	})
}

// takeoverDoneAt returns when the phone's retry (A2), which takes over the first attempt's expired
// lease, receives the payment provider's response.
func takeoverDoneAt(p Params) time.Duration { return p.ClientTimeout + paidAfter(p) }

// crashSteps returns the steps of a scenario in which fault crashes or pauses server api-1 during
// the first payment request. That request is followed by more, and then by the delivery of the
// payment's outbox event.
func crashSteps(p Params, fault sim.ScriptedFault, more ...step) []step {
	first := send(0, request{node: "api-1", tag: "A1", held: true, faults: []sim.ScriptedFault{fault}})
	return slices.Concat([]step{first}, more, deliverySteps(p, takeoverDoneAt(p)))
}

// pauseSteps returns the steps in which server api-1 pauses before its nth call named op, the phone
// retries, and the server resumes at Params.WakeAt.
func pauseSteps(p Params, op string, nth int) []step {
	pause := sim.ScriptedFault{Node: "api-1", Op: op, Nth: nth, Do: sim.PauseBefore, For: p.WakeAt - p.Network}
	return crashSteps(p, pause,
		pay(p.ClientTimeout, "api-2", "A2"),
		snapshot(p.WakeAt, "woken", 2*p.PSPLatency))
}

var crashAfterCall = sim.ScriptedFault{Node: "api-1", Op: sim.OpPSPCharge, Do: sim.CrashAfter}

// crashBranches are the scenarios in which a server crashes, or pauses for longer than its lease.
var crashBranches = []scenario{{
	id:    "3a",
	title: "Server crashes between the claim and the ledger row",
	lesson: "Nothing has run yet. Once the lease and its margin expire, a retry takes " +
		"over and makes the only charge.",
	constraints: func(p Params) []constraint {
		return append(retryConstraints(p), constraint{
			p.CopyAt > p.Network && p.CopyAt < p.Network+p.Deadline,
			"network < copy_at < network + deadline: " +
				"the duplicate must arrive while the first request holds its lease",
		})
	},
	world: environment{separateKeys: true},
	steps: func(p Params) []step {
		crash := sim.ScriptedFault{Node: "api-1", Op: opBegin, Do: sim.CrashBefore}
		return crashSteps(p, crash,
			duplicate(p.CopyAt, "api-2"),
			snapshot(p.CopyAt, "crashed", 0),
			pay(p.ClientTimeout, "api-2", "A2"))
	},
	expect: func(p Params, r *Result) {
		s := r.snapshot("crashed")
		r.check("after the crash: the key record", s.KeyRecord,
			KeyRecord{State: "IN_PROGRESS", Owner: "A1", Until: Seconds(p.Network + p.Deadline)})
		r.check("after the crash: the ledger", s.Ledger, "no row")
		r.expectResponse("A1′, before the lease expires", "A1′", "409 in-progress", p.CopyAt)
		expectCharge(p, r, takeoverDoneAt(p)-p.PSPLatency, 1)
		r.expectResponse("A2, the phone's retry", "A2", "201 SUCCEEDED", p.ClientTimeout)
		r.expectTransitions("payment transitions",
			transition("PENDING", p.ClientTimeout+p.Network, "A2"),
			transition("SUCCEEDED", takeoverDoneAt(p), "A2"))
	},
}, {
	id:    "3b",
	alias: "crash-while-charging",
	title: "Server crashes after calling the PSP; recovery covers only UNKNOWN",
	lesson: "The payment stays PENDING until the phone retries. The retry calls the " +
		"PSP again with the same key.",
	constraints: sweepConstraints,
	world:       environment{skipPending: true},
	steps: func(p Params) []step {
		return crashSteps(p, crashAfterCall,
			runOnce(p.SweepAt, "resolver", "resolve"),
			snapshot(p.SweepAt, "swept", 2*p.PSPLatency),
			pay(p.ClientTimeout, "api-2", "A2"))
	},
	expect: func(p Params, r *Result) {
		r.check("after the resolver ran: the ledger", r.snapshot("swept").Ledger, "PENDING")
		expectTakeover(p, r, p.Network+p.PSPLatency, 2)
	},
}, {
	id:          "3b-sweep",
	title:       "Server crashes after calling the PSP; recovery also covers PENDING",
	lesson:      "Recovery settles the payment even though the phone never retries.",
	constraints: sweepConstraints,
	steps: func(p Params) []step {
		return crashSteps(p, crashAfterCall,
			runOnce(p.SweepAt, "resolver", "resolve"),
			snapshot(p.SweepAt+2*p.PSPLatency, "swept", 0))
	},
	expect: func(p Params, r *Result) {
		r.check("after the sweep: the ledger", r.snapshot("swept").Ledger, "SUCCEEDED")
		r.check("responses to the phone", len(r.Responses), 0)
		expectCharge(p, r, p.Network+p.PSPLatency, 2)
		r.expectTransitions("payment transitions",
			transition("PENDING", p.Network, "A1"),
			transition("SUCCEEDED", p.SweepAt+2*p.PSPLatency, "resolver"))
	},
}, {
	id:          "3c",
	title:       "Server pauses after the ledger row and resumes after a takeover",
	lesson:      "Fencing rejects the stale owner's write, and it returns the stored response.",
	constraints: wakeConstraints,
	steps: func(p Params) []step {
		// The request's first three deadlines are for the check of the release, the claim and the
		// provider call. The server pauses before it sets the third.
		return pauseSteps(p, sim.OpSetDeadline, 3)
	},
	expect: expectWake(1),
}, {
	id:    "3c-called",
	title: "Paused server resumes after a takeover and still calls the PSP",
	lesson: "The PSP recognises the derived key and replays its response, so there " +
		"is still one charge.",
	constraints: wakeConstraints,
	steps: func(p Params) []step {
		return pauseSteps(p, sim.OpPSPCharge, 1)
	},
	expect: expectWake(2),
}}

// expectCharge checks that there is exactly one charge, one merchant credit and one notification.
// at is the time of the charge, and attempts the number of requests that the provider received for
// it.
func expectCharge(p Params, r *Result, at time.Duration, attempts int) {
	r.expectCharges(charge(p, "pay_7:charge", at))
	r.expectTotal(p, 1)
	r.expectRequests(attempts)
	r.expectViolation("none")
	r.expectCredits(p, 1)
	r.expectBalance(p, 1)
	r.check("notifications", r.Notifications, Notifications{Shown: 1, Alerts: 1})
}

// expectTakeover checks that the phone's retry (A2) takes over the PENDING payment that the first
// request has inserted, and settles it. at and attempts are as in [expectCharge].
func expectTakeover(p Params, r *Result, at time.Duration, attempts int) {
	expectCharge(p, r, at, attempts)
	r.expectResponse("A2, the phone's retry", "A2", "201 SUCCEEDED", p.ClientTimeout)
	r.expectTransitions("payment transitions",
		transition("PENDING", p.Network, "A1"),
		transition("SUCCEEDED", takeoverDoneAt(p), "A2"))
}

// expectWake checks the outcome when a paused server resumes after losing its lease: its write is
// rejected, and it responds with the stored result. requests is the expected number of charge
// requests.
func expectWake(requests int) expectation {
	return func(p Params, r *Result) {
		expectTakeover(p, r, takeoverDoneAt(p)-p.PSPLatency, requests)
		r.expectResponse("A1, after resuming", "A1", "201 SUCCEEDED", p.WakeAt)

		// The paused request (A1) finds the result in the idempotency key's record. If that record has
		// expired by the time A1 resumes, it reads the payment's row instead.
		from := choose(takeoverDoneAt(p)+p.KeyWindow < p.WakeAt, fromLedgerRow, fromKeyRecord)
		r.check("source of A1's response", r.response("A1").From, from)
		r.check("writes rejected by fencing", r.Fenced, 1)
	}
}
