package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/sim"
)

// lateSteps returns the steps in which the first payment request (A1) waits in a server's queue
// until the phone has timed out and queried the payment's status with statusCheck. If that query
// finds no payment, the buyer pays again with a new idempotency key.
func lateSteps(p Params, statusCheck action) []step {
	b1 := step{do: doPay, node: "api-2", tag: "B1", amount: p.Amount, key: keyK2}
	done := max(p.QueuedUntil+p.HandOver, p.ClientTimeout+p.Network) + 2*p.PSPLatency
	steps := []step{
		{
			at:     0,
			do:     doPay,
			node:   "api-1",
			tag:    "A1",
			amount: p.Amount,
			queued: p.QueuedUntil - p.Network,
			held:   true,
			faults: []sim.ScriptedFault{
				{Node: "api-1", Op: sim.OpPSPCharge, Do: sim.PauseBefore, For: p.HandOver},
			},
		},
		{at: p.ClientTimeout, do: statusCheck, node: "api-2", tag: "ask", ifUnused: &b1},
		{at: p.ClientTimeout + p.Network, do: doSnapshot, tag: "before A1", shown: p.ClientTimeout},
		{at: done, do: doSnapshot, tag: "after A1", shown: p.QueuedUntil},
	}
	if p.QueuedUntil > p.ClientTimeout+10*time.Minute { // deliver B1's event while A1 waits
		done = p.ClientTimeout + p.Network + 2*p.PSPLatency
	}

	return append(steps, deliverySteps(p, done)...)
}

// lateConstraints require parameters under which the first request (A1) is still queued when the
// phone times out.
func lateConstraints(p Params) []constraint {
	return []constraint{
		{
			p.QueuedUntil > p.ClientTimeout,
			"client_timeout < queued_until: the phone must time out while its first request is queued",
		},
		{
			p.QueuedUntil+p.HandOver != p.ClientTimeout+p.Network,
			"queued_until + hand_over ≠ client_timeout + network: simultaneous events have no defined order",
		},
		{
			p.Network < p.Deadline && p.Network < p.ClientTimeout,
			"network < deadline and network < client_timeout: a request must arrive before it times out",
		},
		{
			2*p.PSPLatency+p.HandOver < p.Deadline,
			"2·psp_latency + hand_over < deadline: a request that starts must finish in time",
		},
		{
			2*p.Network+2*p.PSPLatency+p.HandOver < p.WebhookAt,
			"2·network + 2·psp_latency + hand_over < webhook_at: the response must precede the webhook",
		},
	}
}

// stampConstraints add one requirement to lateConstraints: the first payment request (A1), which
// waits in a server's queue, must either leave the queue after its deadline or finish before it.
func stampConstraints(p Params) []constraint {
	return append(lateConstraints(p), constraint{tooLate(p) ||
		p.QueuedUntil+p.HandOver+2*p.PSPLatency < p.Network+p.Deadline,
		"network + deadline < queued_until, or queued_until + hand_over + 2·psp_latency < " +
			"network + deadline: the first request must be rejected or finish in time"})
}

// tooLate reports whether the first request (A1) leaves the queue after its deadline, which counts
// from its arrival at the load balancer.
func tooLate(p Params) bool { return p.QueuedUntil > p.Network+p.Deadline }

func lateBranches() []scenario {
	void := func(p Params) []step { return lateSteps(p, doVoid) }
	unstamped := func(Params) environment { return environment{twoKeys: true, unstamped: true} }
	race := func(Params) environment {
		return environment{twoKeys: true, unstamped: true, separateKeys: true}
	}
	return []scenario{{
		id:    "D-deadline",
		title: "A delayed original is rejected by its deadline",
		lesson: "The deadline counts from arrival at the load balancer. A1 has expired " +
			"when it leaves the queue, so the second attempt is the only payment.",
		constraints: stampConstraints,
		world:       func(Params) environment { return environment{twoKeys: true} },
		steps:       func(p Params) []step { return lateSteps(p, doGet) },
		expect:      expectDeadline,
	}, {
		id:    "D-void",
		title: "The status check voids the key",
		lesson: "Even without a deadline, voiding an unused key guarantees that the " +
			"delayed original never runs.",
		constraints: lateConstraints,
		world:       unstamped,
		steps:       void,
		expect:      expectVoid,
	}, {
		id:          "D-void-late",
		title:       "A voided key stays void after its record expires",
		lesson:      "The key record has expired, but the durable VOID row still rejects the request.",
		defaults:    func(p *Params) { p.QueuedUntil = 3700 * time.Second },
		constraints: lateConstraints,
		world:       unstamped,
		steps:       void,
		expect:      expectVoid,
	}, {
		id:    "D-race",
		title: "The status check races the original and loses",
		lesson: "The first insert of the unique row wins. The original has it, so the " +
			"status check reports in-progress and the phone keeps its key.",
		defaults:    func(p *Params) { p.QueuedUntil = 9950 * time.Millisecond },
		constraints: raceConstraints,
		world:       race,
		steps:       raceSteps,
		expect:      expectRace,
	}, {
		id:    "D-race-void",
		title: "The status check races the original and wins",
		lesson: "The original has claimed the key but not inserted its row. The status " +
			"check inserts a VOID row first, so the original is rejected despite its claim.",
		defaults: func(p *Params) {
			p.QueuedUntil, p.StatusCheckAt = 9950*time.Millisecond, 9960*time.Millisecond
		},
		constraints: raceConstraints,
		world:       race,
		steps:       raceSteps,
		expect:      expectRace,
	}}
}

// lateCharges returns the expected charges: one for the buyer's second attempt with a new key (B1)
// and, if runs is true, one for the delayed first request (A1).
func lateCharges(p Params, runs bool) []Charge {
	out := []Charge{
		{Key: "pay_9:charge", At: Seconds(p.ClientTimeout + p.Network + p.PSPLatency), Amount: p.Amount},
	}
	if runs {
		out = append(out, Charge{
			Key:    "pay_7:charge",
			At:     Seconds(p.QueuedUntil + p.HandOver + p.PSPLatency),
			Amount: p.Amount,
		})
	}
	return sortCharges(out)
}

// expectOriginal checks the charges and the merchant's balance after a delayed first request (A1).
// runs reports whether that request is expected to execute.
func expectOriginal(p Params, r *Result, c *checks, runs bool) {
	charges := lateCharges(p, runs)
	n := int64(len(charges))
	c.given("charges", chargeList(r.Charges), chargeList(charges))
	c.given("total charged", dollars(r.ChargedTotal), dollars(p.Amount*n))
	c.given("requests at the PSP", chargeRequests(r), n)
	c.chosen("B1, the second attempt", r.response("B1"),
		"201 SUCCEEDED at "+Seconds(p.ClientTimeout).String())
	c.chosen("final balance of m1", r.Balances[merchant], p.Opening+p.Amount*n)
	c.chosen("invariant violation", r.Violation,
		choose(runs, "double-charge", "none"))
}

// lateSuccess returns the expected response to the delayed first request (A1) if it executes.
func lateSuccess(p Params) string {
	return "201 SUCCEEDED at " + Seconds(p.QueuedUntil+p.HandOver+2*p.PSPLatency).String()
}

func expectDeadline(p Params, r *Result, c *checks) {
	late := tooLate(p)
	want := lateSuccess(p)
	if late {
		want = "503 too-late at " + Seconds(p.QueuedUntil).String()
		c.given("before any claim: K1's record after A1", r.snapshot("after A1").KeyRecord,
			KeyRecord{State: "absent"})
		c.given("A1's claims", timeList(r.timesInStep("A1", "claim")), "never")
		c.chosen("payments in the ledger", stateList(r.Payments), "pay_9 SUCCEEDED")
	}

	c.given("A1, from the queue", r.response("A1"), want)
	c.given("response to the status check", r.response("ask"),
		"404 not-found at "+Seconds(p.ClientTimeout).String())
	expectOriginal(p, r, c, !late)
}

func expectVoid(p Params, r *Result, c *checks) {
	expires := p.ClientTimeout + p.KeyWindow
	from := fromKeyRecord
	if expires < p.QueuedUntil {
		from = fromLedgerRow
	}

	c.given("the status check voids K1", r.response("ask"),
		"200 VOID at "+Seconds(p.ClientTimeout).String())
	c.given("pay_7 transitions", transitionList(r.payment("pay_7").Transitions),
		transitionList([]Transition{{At: Seconds(p.ClientTimeout), To: "VOID", By: "ask"}}))
	c.given("K1's record before A1", r.snapshot("before A1").KeyRecord,
		KeyRecord{State: "VOID", ExpiresAt: Seconds(expires)})
	c.given("A1, from the queue", r.response("A1"), "409 void at "+Seconds(p.QueuedUntil).String())
	c.given("A1 is rejected by", r.response("A1").From, from)
	c.chosen("payments in the ledger", stateList(r.Payments), "pay_7 VOID, pay_9 SUCCEEDED")
	expectOriginal(p, r, c, false)
}

// raceTimes returns when the delayed first request (A1) claims its idempotency key, inserts its
// payment row and records the charge's result.
func raceTimes(p Params) (claim, row, settled time.Duration) {
	row = p.QueuedUntil + p.RowAfter
	return p.QueuedUntil, row, row + 2*p.PSPLatency
}

func raceSteps(p Params) []step {
	_, _, settled := raceTimes(p)
	again := step{do: doPay, node: "api-2", tag: "B1", amount: p.Amount, key: keyK2}
	keep := step{
		at:     max(p.StatusCheckAt, settled) + stepGap,
		do:     doPay,
		node:   "api-2",
		tag:    "A2",
		amount: p.Amount,
	}
	done := max(p.StatusCheckAt+p.Network+2*p.PSPLatency, keep.at+p.Network)
	return append([]step{
		{
			at:     0,
			do:     doPay,
			node:   "api-1",
			tag:    "A1",
			amount: p.Amount,
			queued: p.QueuedUntil - p.Network,
			held:   true,
			faults: []sim.ScriptedFault{
				{Node: "api-1", Op: opBegin, Do: sim.PauseBefore, For: p.RowAfter},
			},
		},
		{at: p.StatusCheckAt, do: doVoid, node: "api-2", tag: "ask", ifUnused: &again, ifPending: &keep},
	}, deliverySteps(p, done)...)
}

func raceConstraints(p Params) []constraint {
	claim, row, settled := raceTimes(p)
	return []constraint{
		{
			p.QueuedUntil > p.Network,
			"network < queued_until: a request cannot leave the server's queue before it arrives",
		},
		{
			p.StatusCheckAt != claim && p.StatusCheckAt != row,
			"ask_at ≠ queued_until and ask_at ≠ queued_until + row_after: simultaneous events " +
				"have no defined order",
		},
		{
			p.StatusCheckAt > 0 && p.StatusCheckAt < settled,
			"0 < ask_at < queued_until + row_after + 2·psp_latency: " +
				"the status check must come before the first request finishes",
		},
		{
			p.RowAfter < 5*time.Second && p.RowAfter+2*p.PSPLatency < p.Deadline,
			"row_after + 2·psp_latency < deadline and row_after < 5 s: the first request must finish in time",
		},
		{
			2*p.Network+2*p.PSPLatency < p.WebhookAt,
			"2·network + 2·psp_latency < webhook_at: the response must precede the webhook",
		},
	}
}

// expectRace checks the outcome of a race between a delayed payment request and a status query that
// voids the request's idempotency key if it is unused. The first to insert the payment's unique row
// wins.
func expectRace(p Params, r *Result, c *checks) {
	claim, row, settled := raceTimes(p)
	ask := Seconds(p.StatusCheckAt)
	original := p.StatusCheckAt > row
	charge := Charge{
		ID:     "ch_1",
		Key:    "pay_9:charge",
		At:     Seconds(p.StatusCheckAt + p.Network + p.PSPLatency),
		Amount: p.Amount,
	}
	if original {
		charge.Key, charge.At = "pay_7:charge", Seconds(row+p.PSPLatency)
		c.given("the original wins: status check", r.response("ask"), "409 in-progress at "+ask.String())
		c.given("pay_7 transitions", transitionList(r.payment("pay_7").Transitions),
			transitionList([]Transition{
				{At: Seconds(row), To: "PENDING", By: "A1"},
				{At: Seconds(settled), To: "SUCCEEDED", By: "A1"},
			}))
		c.given("the phone keeps K1: A2", r.response("A2"),
			fmt.Sprintf("201 SUCCEEDED at %s", Seconds(max(p.StatusCheckAt, settled)+stepGap)))
		c.chosen("A1", r.response("A1"), "201 SUCCEEDED at "+Seconds(settled).String())
		c.chosen("payments in the ledger", stateList(r.Payments), "pay_7 SUCCEEDED")
	} else {
		rejectedAt, from := row, fromLedgerRow
		if p.StatusCheckAt < claim {
			rejectedAt, from = claim, fromKeyRecord
			if p.StatusCheckAt+p.KeyWindow < claim { // the VOID key record has expired
				rejectedAt, from = row, fromLedgerRow
			}
		}

		c.given("the status check wins", r.response("ask"), "200 VOID at "+ask.String())
		c.given("pay_7 transitions", transitionList(r.payment("pay_7").Transitions),
			transitionList([]Transition{{At: ask, To: "VOID", By: "ask"}}))
		c.given("A1", r.response("A1"), "409 void at "+Seconds(rejectedAt).String())
		c.given("A1 is rejected by", r.response("A1").From, from)
		c.chosen("B1, the second attempt", r.response("B1"), "201 SUCCEEDED at "+ask.String())
		c.chosen("payments in the ledger", stateList(r.Payments), "pay_7 VOID, pay_9 SUCCEEDED")
	}

	c.given("charges", chargeList(r.Charges), chargeList([]Charge{charge}))
	c.given("total charged", dollars(r.ChargedTotal), dollars(p.Amount))
	c.chosen("final balance of m1", r.Balances[merchant], p.Opening+p.Amount)
	c.chosen("invariant violation", r.Violation, "none")
}
