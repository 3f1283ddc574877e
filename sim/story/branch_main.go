package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/sim"
)

// The faults injected in the main scenario: a lost charge response, a relay crash after a send, and
// a worker crash after a push.
var (
	loseReply   = sim.ScriptedFault{Node: "api-1", Op: sim.OpPSPCharge, Do: sim.LoseResponse}
	relayCrash  = sim.ScriptedFault{Node: "relay", Op: sim.OpQueueSend, Do: sim.CrashAfter}
	workerCrash = sim.ScriptedFault{Node: "w1", Op: sim.OpPushSend, Do: sim.CrashAfter}
)

// lostResponseSteps returns the first part of the main scenario (timeline events 1 to 9): the
// payment provider charges the card, the provider's response is lost, and the buyer's phone
// retries.
func lostResponseSteps(p Params) []step {
	return []step{
		{
			at:     0,
			do:     doPay,
			node:   "api-1",
			tag:    "A1",
			amount: p.Amount,
			lost:   true,
			faults: []sim.ScriptedFault{loseReply},
		},
		{at: p.CopyAt, do: doDuplicate, node: "api-2", tag: "A1′", amount: p.Amount},
		{at: p.CopyAt, do: doSnapshot, tag: "P1", shown: p.CopyAt},
		{at: p.ClientTimeout, do: doPay, node: "api-2", tag: "A2", amount: p.Amount},
		{at: p.ClientTimeout + 2*p.Network, do: doSnapshot, tag: "P2", shown: p.ClientTimeout},
	}
}

// recoverySteps returns the second part of the main scenario (timeline events 10 to 19): background
// recovery settles the payment, the outbox relay sends the payment's event three times, and workers
// consume it.
func recoverySteps(p Params) []step {
	return []step{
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
		{at: p.RelayAgainAt, do: doSnapshot, tag: "P3", shown: p.RelayAgainAt},
		{at: p.WorkAt, do: doWork, node: "w1", tag: "work 1", faults: []sim.ScriptedFault{workerCrash}},
		{at: p.WorkAt + p.Visibility, do: doDrain, node: "w2", tag: "work 2"},
		{at: p.WorkAt + p.Visibility, do: doSnapshot, tag: "P4", shown: p.WorkAt + p.Visibility},
		{at: p.RelayLastAt, do: doRelay, node: "relay", tag: "relay 3"},
		{at: p.RelayLastAt, do: doDrain, node: "w2", tag: "work 3"},
		{at: p.RelayLastAt, do: doSnapshot, tag: "after 19", shown: p.RelayLastAt},
	}
}

// mainSteps returns all steps of the main scenario, in which one payment is retried at every hop.
func mainSteps(p Params) []step {
	return append(append(lostResponseSteps(p), recoverySteps(p)...), []step{
		{at: p.RetryAt, do: doPay, node: "api-1", tag: "A3", amount: p.Amount},
		{at: p.RetryAt + 2*p.Network + 2*p.PSPLatency, do: doSnapshot, tag: "P6", shown: p.RetryAt},
	}...)
}

// mainNumbers holds the rules that group the lines of the main scenario's timeline into 20 numbered
// events, from the buyer's first tap to the last retry.
var mainNumbers = []eventRule{
	{n: 1, tag: "A1", ops: []string{"tap"}},
	{n: 2, tag: "A1", ops: []string{"claim"}, where: "api-1"},
	{n: 3, tag: "A1", ops: []string{"row"}},
	{n: 4, ops: []string{"charge"}},
	{n: 5, tag: "A1′", where: "api-2"},
	{n: 6, ops: []string{"lost"}},
	{n: 8, tag: "A1", ops: []string{"complete", "answer"}},
	{n: 7, tag: "A1", ops: []string{"settle", "deadline"}},
	{n: 9, tag: "A2", where: "api-2"},
	{n: 10, ops: []string{"adopt", "replay"}},
	{n: 11, tag: "resolver"},
	{n: 11, tag: "resolve"},
	{n: 12, tag: "relay 1"},
	{n: 13, tag: "webhook"},
	{n: 14, tag: "relay 2"},
	{n: 15, tag: "work 1", ops: []string{"receive"}},
	{n: 16, tag: "work 1", ops: []string{"inbox"}},
	{n: 17, tag: "work 1"},
	{n: 18, tag: "work 2"},
	{n: 19, tag: "relay 3"},
	{n: 19, tag: "work 3"},
	{n: 20, tag: "A3", where: "api-1"},
}

// mainConstraints require parameters that keep the main scenario's steps in the order that
// [predict] assumes when it computes the expected results.
func mainConstraints(p Params) []constraint {
	return []constraint{
		{p.CopyAt > p.Network, "network < copy_at: a duplicate cannot arrive before its original"},
		{
			p.ClientTimeout > p.CopyAt,
			"copy_at < client_timeout: the network's duplicate must arrive before the phone retries",
		},
		{
			p.ClientTimeout != p.Deadline && p.CopyAt != p.Network+p.Deadline,
			"client_timeout ≠ deadline and copy_at ≠ network + deadline: simultaneous " +
				"events have no defined order",
		},
		{p.Deadline > p.PSPLatency, "psp_latency < deadline: the charge must precede the deadline"},
		{
			p.RelayAt < p.RelayAgainAt && p.RelayAgainAt < p.RelayLastAt,
			"relay_at < relay_again_at < relay_last_at: the outbox relay's three sends must be in order",
		},
		{
			p.WorkAt > 0 && p.WorkAt < p.RelayLastAt,
			"0 < work_at < relay_last_at: the first worker must run before the relay's last send",
		},
		{
			p.WebhookAt > 2*p.Network+p.PSPLatency,
			"2·network + psp_latency < webhook_at: the webhook follows the charge",
		},
		{
			p.Network+p.Deadline != p.ResolveAt && p.Network+p.Deadline < p.WebhookAt,
			"network + deadline < webhook_at and network + deadline ≠ resolve_at: " +
				"the first request must time out before the webhook arrives, and not just as recovery runs",
		},
		{
			p.RetryAt > p.RelayLastAt || p.RetryAt > p.ResolveAt,
			"resolve_at < retry_at, or relay_last_at < retry_at: " +
				"the buyer's last retry must follow recovery or the relay's last send",
		},
		{
			2*p.PSPLatency < 5*time.Second,
			"2·psp_latency < 5: the PSP must respond well within one recovery attempt",
		},
		{p.RetryAt < 24*time.Hour, "retry_at < 24 h"},
		notAtSettlement(p, p.ClientTimeout, "client_timeout"),
		notAtSettlement(p, p.RetryAt, "retry_at"),
	}
}

// notAtSettlement requires that a request sent at the given time does not arrive exactly when the
// payment becomes SUCCEEDED, because their order would be undefined.
func notAtSettlement(p Params, sent time.Duration, what string) constraint {
	return constraint{
		sent+p.Network != predict(p, byID).settledAt,
		what + " + network ≠ the time the payment succeeds: simultaneous events have no defined order",
	}
}

func mainBranches() []scenario {
	return []scenario{{
		id:    "main",
		title: "One payment, retried at every hop",
		lesson: "Responses are lost at almost every hop, yet there is one charge, one " +
			"credit and one notification.",
		constraints: mainConstraints,
		steps:       mainSteps,
		numbers:     mainNumbers,
		expect: func(p Params, r *Result, c *checks) {
			q := predict(p, byID)
			expectSettlement(p, r, c, q)
			expectKeys(p, r, c, q)
			expectDelivery(p, r, c, q)
			hook := choose(q.settledBy == "resolver", "late", "moves")
			c.given("the webhook", fmt.Sprint(r.Webhooks),
				fmt.Sprint([]Webhook{{Seconds(p.WebhookAt), hook}}))
			expectLate(p, r, c, q)
		},
	}}
}

// expectSettlement checks that the card was charged once, and that the payment's state changes and
// the responses to the network's duplicate (A1′) and the phone's retry (A2) are as predicted in q.
func expectSettlement(p Params, r *Result, c *checks, q prediction) {
	c.given("charges", chargeList(r.Charges),
		fmt.Sprintf("ch_1 (pay_7:charge) %s at %s", amount(p.Amount), Seconds(q.chargedAt)))
	c.given("total charged", r.ChargedTotal, p.Amount)
	c.given("A1′, the network duplicate", r.response("A1′"),
		fmt.Sprintf("%s at %s", q.duplicateResponse(p), Seconds(p.CopyAt)))
	c.given("A2, the phone's retry", r.response("A2"),
		fmt.Sprintf("%s at %s", q.retryResponse(p), Seconds(p.ClientTimeout)))
	p1, p2 := r.snapshot("P1"), r.snapshot("P2")
	if p.CopyAt < q.leaseEnd {
		c.given("P1: the ledger", p1.Ledger, "PENDING")
		c.given("P1: the phone's last response", p1.LastResponse, "nothing")
	}

	c.given("P1: charges", p1.Charges, countUntil([]time.Duration{q.chargedAt}, p.CopyAt))
	if done := p.ClientTimeout + p.Network; done > q.leaseEnd && done < min(p.ResolveAt, p.WebhookAt) {
		c.given("P2: the ledger", p2.Ledger, "UNKNOWN")
		c.given("P2: requests at the PSP", p2.PSPRequests, 1)
	}

	transitions := r.payment("pay_7").Transitions
	c.given("payment transitions", transitionList(transitions), expectedTransitions(q))
	c.given("requests with the charge's key", chargeRequests(r), q.pspRequests)
	c.given("P1: requests at the PSP", p1.PSPRequests, countUntil([]time.Duration{q.chargedAt}, p.CopyAt))
	if q.pspRequests == 2 {
		c.given("the resolver takes over", timeList(r.times("adopt")),
			timeList([]time.Duration{p.ResolveAt}))
	}

	c.given("pay_7 is derived from the scope", r.id("pay_7"), retrytype.DeriveScoped("pay", scopeK1))
	c.chosen("invariant violation", r.Violation, "none")
}

// expectedTransitions formats the payment's expected state changes: PENDING, then UNKNOWN if the
// request's deadline passes before the payment settles, then SUCCEEDED.
func expectedTransitions(q prediction) string {
	transitions := []Transition{{At: Seconds(q.arrived), To: "PENDING", By: "A1"}}
	if q.leaseEnd < q.settledAt {
		transitions = append(transitions, Transition{At: Seconds(q.leaseEnd), To: "UNKNOWN", By: "A1"})
	}
	return transitionList(append(transitions,
		Transition{At: Seconds(q.settledAt), To: "SUCCEEDED", By: q.settledBy}))
}

// expectKeys checks the idempotency key's record while the first request is in progress and after
// the phone's retry.
func expectKeys(p Params, r *Result, c *checks, q prediction) {
	if p.CopyAt < q.leaseEnd {
		c.given("P1: the key record", r.snapshot("P1").KeyRecord,
			KeyRecord{State: "IN_PROGRESS", Owner: "A1", Until: Seconds(q.leaseEnd)})
	}
	if done := p.ClientTimeout + p.Network; done > q.leaseEnd && done < min(p.ResolveAt, p.WebhookAt) {
		c.given("P2: the key record", r.snapshot("P2").KeyRecord,
			KeyRecord{State: "COMPLETE", Holds: holdsPending, ExpiresAt: Seconds(q.expires)})
	}
}

// expectDelivery checks the delivery of the payment's event against the prediction q: the outbox
// rows, the queue's messages, the merchant's credit and the buyer's notification.
func expectDelivery(p Params, r *Result, c *checks, q prediction) {
	p3, p4, last := r.snapshot("P3"), r.snapshot("P4"), r.snapshot("after 19")
	sent, stored := countUntil(q.sends, p.RelayAgainAt), countUntil(q.stored, p.RelayAgainAt)
	c.given("P3: sends and messages", fmt.Sprint(p3.Queue.Sends, " ", p3.Queue.Stored),
		fmt.Sprint(sent, " ", stored))
	c.given("P3: outbox rows", p3.OutboxRows, outboxRows(q, p.RelayAgainAt))
	work := p.WorkAt + p.Visibility
	if work < p.RelayLastAt {
		c.given("P4: m1", p4.Balances[merchant], p.Opening+p.Amount*credits(q, work))
		c.given("P4: notifications shown, alerts",
			fmt.Sprint(p4.Notifications.Shown, " ", p4.Notifications.Alerts),
			fmt.Sprint(min(1, countUntil(q.alerts, work)), " ", countUntil(q.alerts, work)))
		c.given("P4: outbox rows", p4.OutboxRows, outboxRows(q, work))
		c.given("P4: the notification record", p4.Intent,
			choose(credits(q, work) == 1, "SENT", "none"))
	}

	c.given("after 19: sends and messages", fmt.Sprint(last.Queue.Sends, " ", last.Queue.Stored),
		fmt.Sprint(len(q.sends), " ", len(q.stored)))
	rows := outboxRows(q, p.RelayLastAt)
	if n := len(q.sends); n > 0 && q.sends[n-1] == p.RelayLastAt {
		rows = 0 // the relay survives this send and deletes the row
	}

	c.given("after 19: outbox rows", last.OutboxRows, rows)
	c.given("deliveries", timeList(r.times("receive")), timeList(q.deliveries))
	c.given("pushes", timeList(r.times("push")), timeList(q.alerts))
	c.given("the screen", fmt.Sprint(r.Screen),
		fmt.Sprint([]Shown{
			{
				ReplaceID: "pay_7",
				Body:      fmt.Sprintf("USD %d.%02d for order %s", p.Amount/100, p.Amount%100, order),
			},
		}))
	expectEnd(p, r, c)
}

// expectEnd checks that a scenario ends with exactly one merchant credit and one notification.
func expectEnd(p Params, r *Result, c *checks) {
	c.given("credits", creditList(r.Credits), fmt.Sprintf("%s to m1 for ev_7", amount(p.Amount)))
	c.given("final balance of m1", r.Balances[merchant], p.Opening+p.Amount)
	c.given("notifications on the screen", r.Notifications.Shown, 1)
}

// outboxRows returns the expected number of outbox rows at the given time. That time must precede
// the relay's third send of the payment's event, after which the row is deleted.
func outboxRows(q prediction, at time.Duration) int {
	if q.settledAt <= at {
		return 1
	}
	return 0
}

func credits(q prediction, at time.Duration) int64 {
	if q.credited > 0 && q.credited <= at {
		return 1
	}
	return 0
}

// expectLate checks that the retry that the buyer sends hours later (A3) gets the payment's result
// without a new charge.
func expectLate(p Params, r *Result, c *checks, q prediction) {
	arrival := p.RetryAt + p.Network
	c.given("A3, hours later", r.response("A3"),
		fmt.Sprintf("%s at %s", q.responseAt(arrival), Seconds(p.RetryAt)))
	c.given("source of A3's response", r.response("A3").From, q.lateRetrySource(p))
	expires := Seconds(arrival + p.KeyWindow)
	if q.keyRetained(arrival) {
		expires = Seconds(q.expires)
	}

	if arrival >= q.settledAt && q.settledBy == "resolver" {
		c.given("P6: the key record", r.snapshot("P6").KeyRecord,
			KeyRecord{State: "COMPLETE", Holds: holdsFinal, ExpiresAt: expires})
	}

	c.given("P6: requests at the PSP", r.snapshot("P6").PSPRequests, q.pspRequests)
	c.given("P6: charges", r.snapshot("P6").Charges, 1)
}
