package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/sim"
)

// deliverySteps returns the steps in which the relay publishes the payment's event and a worker
// consumes it, once and without faults.
func deliverySteps(p Params, settled time.Duration) []step {
	relay := max(p.RelayAt, settled+stepGap)
	return []step{
		{at: relay, do: doRelay, node: "relay", tag: "relay 1"},
		{at: max(p.WorkAt, relay+stepGap), do: doDrain, node: "w1", tag: "work 1"},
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
		{
			2*p.PSPLatency < p.Deadline,
			"2·psp_latency < deadline: the payment provider must respond before the deadline",
		},
		{
			2*p.Network+2*p.PSPLatency < p.WebhookAt,
			"2·network + 2·psp_latency < webhook_at: the response must precede the webhook",
		},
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

func wakeConstraints(p Params) []constraint {
	return append(retryConstraints(p), constraint{
		p.WakeAt > takeoverDoneAt(p),
		"client_timeout + network + 2·psp_latency < wake_at: " +
			"the phone's retry must finish before the paused server resumes",
	})
}

// takeoverDoneAt returns when the phone's retry (A2), which takes over the first attempt's expired
// lease, receives the payment provider's response.
func takeoverDoneAt(p Params) time.Duration { return p.ClientTimeout + p.Network + 2*p.PSPLatency }

// crashSteps returns the steps of a scenario in which a server crashes or pauses. first is the
// initial payment request, of which the caller supplies only the faults. It is followed by more,
// and then by the delivery of the payment's outbox event.
func crashSteps(p Params, first step, more ...step) []step {
	first.do, first.node, first.tag, first.amount = doPay, "api-1", "A1", p.Amount
	return append(append([]step{first}, more...), deliverySteps(p, takeoverDoneAt(p))...)
}

func retryStep(p Params) step {
	return step{at: p.ClientTimeout, do: doPay, node: "api-2", tag: "A2", amount: p.Amount}
}

// resumedSnapshot returns a step that records the state of the system shortly after a paused server
// has resumed at Params.WakeAt.
func resumedSnapshot(p Params) step {
	return step{at: p.WakeAt + 2*p.PSPLatency, do: doSnapshot, tag: "woken", shown: p.WakeAt}
}

// pauseAt returns a step for the first payment request, during which server api-1 pauses before its
// nth call named op and resumes at Params.WakeAt.
func pauseAt(p Params, op string, nth int) step {
	return step{
		held: true,
		faults: []sim.ScriptedFault{
			{Node: "api-1", Op: op, Nth: nth, Do: sim.PauseBefore, For: p.WakeAt - p.Network},
		},
	}
}

// crashBranches returns the scenario in which a server crashes before calling the payment provider.
func crashBranches() []scenario {
	return []scenario{{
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
		world: func(Params) environment { return environment{separateKeys: true} },
		steps: func(p Params) []step {
			crash := sim.ScriptedFault{Node: "api-1", Op: opBegin, Do: sim.CrashBefore}
			return crashSteps(p, step{faults: []sim.ScriptedFault{crash}},
				step{at: p.CopyAt, do: doDuplicate, node: "api-2", tag: "A1′", amount: p.Amount},
				step{at: p.CopyAt, do: doSnapshot, tag: "crashed", shown: p.CopyAt}, retryStep(p))
		},
		expect: func(p Params, r *Result, c *checks) {
			s := r.snapshot("crashed")
			c.chosen("after the crash: the key record", s.KeyRecord,
				KeyRecord{State: "IN_PROGRESS", Owner: "A1", Until: Seconds(p.Network + p.Deadline)})
			c.chosen("after the crash: the ledger", s.Ledger, "no row")
			c.chosen("A1′, before the lease expires", r.response("A1′"),
				fmt.Sprintf("409 in-progress at %s", Seconds(p.CopyAt)))
			expectCrash(p, r, c, c.chosen, takeoverDoneAt(p)-p.PSPLatency, 1)
			c.chosen("payment transitions", transitionList(r.payment("pay_7").Transitions),
				transitionList([]Transition{
					{At: Seconds(p.ClientTimeout + p.Network), To: "PENDING", By: "A2"},
					{At: Seconds(takeoverDoneAt(p)), To: "SUCCEEDED", By: "A2"},
				}))
		},
	}}
}

// crashAfterCallBranches returns the scenarios in which a server crashes after calling the payment
// provider.
func crashAfterCallBranches() []scenario {
	crashAfterCall := step{
		faults: []sim.ScriptedFault{{Node: "api-1", Op: sim.OpPSPCharge, Do: sim.CrashAfter}},
	}
	return []scenario{{
		id:    "3b",
		title: "Server crashes after calling the PSP; recovery covers only UNKNOWN",
		lesson: "The payment stays PENDING until the phone retries. The retry calls the " +
			"PSP again with the same key.",
		constraints: sweepConstraints,
		world: func(Params) environment {
			return environment{skipPending: true}
		},
		steps: func(p Params) []step {
			return crashSteps(p, crashAfterCall,
				step{at: p.SweepAt, do: doResolve, node: "resolver", tag: "resolve"},
				step{at: p.SweepAt + 2*p.PSPLatency, do: doSnapshot, tag: "swept", shown: p.SweepAt},
				retryStep(p))
		},
		expect: func(p Params, r *Result, c *checks) {
			c.given("after the resolver ran: the ledger", r.snapshot("swept").Ledger, "PENDING")
			expectCrash(p, r, c, c.given, p.Network+p.PSPLatency, 2)
			expectTransitions(p, r, c.given, takeoverDoneAt(p), "A2")
		},
	}, {
		id:          "3b-sweep",
		title:       "Server crashes after calling the PSP; recovery also covers PENDING",
		lesson:      "Recovery settles the payment even though the phone never retries.",
		constraints: sweepConstraints,
		steps: func(p Params) []step {
			return crashSteps(p, crashAfterCall,
				step{at: p.SweepAt, do: doResolve, node: "resolver", tag: "resolve"},
				step{
					at:    p.SweepAt + 2*p.PSPLatency,
					do:    doSnapshot,
					tag:   "swept",
					shown: p.SweepAt + 2*p.PSPLatency,
				})
		},
		expect: func(p Params, r *Result, c *checks) {
			c.given("after the sweep: the ledger", r.snapshot("swept").Ledger, "SUCCEEDED")
			c.given("responses to the phone", len(r.Responses), 0)
			expectCharge(p, r, c, c.given, p.Network+p.PSPLatency, 2)
			expectTransitions(p, r, c.given, p.SweepAt+2*p.PSPLatency, "resolver")
		},
	}}
}

// pauseBranches returns the scenarios in which a server pauses for longer than its lease.
func pauseBranches() []scenario {
	return []scenario{{
		id:          "3c",
		title:       "Server pauses after the ledger row and resumes after a takeover",
		lesson:      "Fencing rejects the stale owner's write, and it returns the stored response.",
		constraints: wakeConstraints,
		steps: func(p Params) []step {
			// The deadlines limit the checks of the route and the definition, the claim and the provider call.
			return crashSteps(p, pauseAt(p, sim.OpSetDeadline, 4), retryStep(p), resumedSnapshot(p))
		},
		expect: func(p Params, r *Result, c *checks) { expectWake(p, r, c, 1) },
	}, {
		id:    "3c-called",
		title: "Paused server resumes after a takeover and still calls the PSP",
		lesson: "The PSP recognises the derived key and replays its response, so there " +
			"is still one charge.",
		constraints: wakeConstraints,
		steps: func(p Params) []step {
			return crashSteps(p, pauseAt(p, sim.OpPSPCharge, 1), retryStep(p), resumedSnapshot(p))
		},
		expect: func(p Params, r *Result, c *checks) { expectWake(p, r, c, 2) },
	}}
}

// expectation records one comparison of an observed value with the expected one. It is
// [checks.given] if the acceptance specification prescribes the value, and [checks.chosen]
// otherwise.
type expectation func(what string, got, want any)

// expectCharge checks that there is exactly one charge, one merchant credit and one notification.
// at is the time of the charge, and attempts the number of requests that the provider received for
// it.
func expectCharge(p Params, r *Result, c *checks, check expectation, at time.Duration, attempts int) {
	check("charges", chargeList(r.Charges),
		fmt.Sprintf("ch_1 (pay_7:charge) %s at %s", amount(p.Amount), Seconds(at)))
	check("total charged", r.ChargedTotal, p.Amount)
	check("requests with the charge's key", chargeRequests(r), attempts)
	c.chosen("invariant violation", r.Violation, "none")
	c.chosen("credits", creditList(r.Credits), fmt.Sprintf("%s to m1 for ev_7", amount(p.Amount)))
	c.chosen("final balance of m1", r.Balances[merchant], p.Opening+p.Amount)
	c.chosen("notifications shown, alerts", fmt.Sprint(r.Notifications), fmt.Sprint(Notifications{1, 1}))
}

// expectCrash checks the outcome of a server crash: the card is charged exactly once (see
// expectCharge) and the phone's retry receives 201 SUCCEEDED.
func expectCrash(p Params, r *Result, c *checks, check expectation, at time.Duration, attempts int) {
	expectCharge(p, r, c, check, at, attempts)
	check("A2, the phone's retry", r.response("A2"),
		fmt.Sprintf("201 SUCCEEDED at %s", Seconds(p.ClientTimeout)))
}

func expectTransitions(p Params, r *Result, check expectation, settled time.Duration, by string) {
	check("payment transitions", transitionList(r.payment("pay_7").Transitions),
		transitionList([]Transition{
			{At: Seconds(p.Network), To: "PENDING", By: "A1"},
			{At: Seconds(settled), To: "SUCCEEDED", By: by},
		}))
}

// expectWake checks the outcome when a paused server resumes after losing its lease: its write is
// rejected, and it responds with the stored result. requests is the expected number of charge
// requests.
func expectWake(p Params, r *Result, c *checks, requests int) {
	expectCrash(p, r, c, c.given, takeoverDoneAt(p)-p.PSPLatency, requests)
	expectTransitions(p, r, c.given, takeoverDoneAt(p), "A2")
	c.given("A1, after resuming", r.response("A1"), fmt.Sprintf("201 SUCCEEDED at %s", Seconds(p.WakeAt)))
	from := fromKeyRecord
	if takeoverDoneAt(p)+p.KeyWindow < p.WakeAt {
		from = fromLedgerRow
	}
	c.given("source of A1's response", r.response("A1").From, from)
	c.given("writes rejected by fencing", r.Fenced, 1)
}
