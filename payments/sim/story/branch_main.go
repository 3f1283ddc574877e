package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/sim"
)

// The faults injected in the main scenario: a lost charge response, a relay crash after a send, and
// a worker crash after a push.
var (
	loseReply   = sim.ScriptedFault{Node: "api-1", Op: sim.OpPSPCharge, Do: sim.LoseResponse}
	relayCrash  = sim.ScriptedFault{Node: "relay", Op: sim.OpQueueSend, Do: sim.CrashAfter}
	workerCrash = sim.ScriptedFault{Node: "w1", Op: sim.OpPushSend, Do: sim.CrashAfter}
)

// lostResponseSteps returns the first part of the main scenario (timeline events 1 to 11): the
// payment provider charges the card, its response is lost, the buyer's phone retries, and
// background recovery settles the payment.
func lostResponseSteps(p Params) []step {
	return []step{
		send(0, request{node: "api-1", tag: "A1", lost: true, faults: []sim.ScriptedFault{loseReply}}),
		duplicate(p.CopyAt, "api-2"),
		snapshot(p.CopyAt, "P1", 0),
		pay(p.ClientTimeout, "api-2", "A2"),
		snapshot(p.ClientTimeout, "P2", 2*p.Network),
		runOnce(p.ResolveAt, "resolver", "resolve"),
	}
}

// redeliverySteps returns the main scenario up to timeline event 19. After [lostResponseSteps], the
// outbox relay sends the payment's event three times, and workers consume it. fault is injected
// into the first worker (w1).
func redeliverySteps(p Params, fault sim.ScriptedFault) []step {
	return append(lostResponseSteps(p),
		runOnce(p.RelayAt, "relay", "relay 1", relayCrash),
		runOnce(p.RelayAgainAt, "relay", "relay 2", relayCrash),
		snapshot(p.RelayAgainAt, "P3", 0),
		runOnce(p.WorkAt, "w1", "work 1", fault),
		drain(p.WorkAt+p.Visibility, "w2", "work 2"),
		snapshot(p.WorkAt+p.Visibility, "P4", 0),
		resend(resendAt(p), "w2", "work 2"),
		runOnce(p.RelayLastAt, "relay", "relay 3"),
		drain(p.RelayLastAt, "w2", "work 3"),
		snapshot(p.RelayLastAt, "after 19", 0),
	)
}

// mainSteps returns all steps of the main scenario, in which one payment is retried at every hop.
func mainSteps(p Params) []step {
	return append(redeliverySteps(p, workerCrash),
		pay(p.RetryAt, "api-1", "A3"),
		snapshot(p.RetryAt, "P6", 2*p.Network+2*p.PSPLatency),
	)
}

// mainNumbers holds the rules that group the lines of the main scenario's timeline into 20 numbered
// events, from the buyer's first tap to the last retry.
var mainNumbers = []eventRule{
	{n: 1, tag: "A1", op: "tap"},
	{n: 2, tag: "A1", op: "claim", where: "api-1"},
	{n: 3, tag: "A1", op: "row"},
	{n: 4, op: "charge"},
	{n: 5, tag: "A1′", where: "api-2"},
	{n: 6, op: "lost"},
	{n: 8, tag: "A1", op: "complete"},
	{n: 8, tag: "A1", op: "answer"},
	{n: 7, tag: "A1", op: "settle"},
	{n: 7, tag: "A1", op: "deadline"},
	{n: 9, tag: "A2", where: "api-2"},
	{n: 10, op: "adopt"},
	{n: 10, op: "replay"},
	{n: 11, tag: "resolver"},
	{n: 11, tag: "resolve"},
	{n: 12, tag: "relay 1"},
	{n: 13, tag: "webhook"},
	{n: 14, tag: "relay 2"},
	{n: 15, tag: "work 1", op: "receive"},
	{n: 16, tag: "work 1", op: "inbox"},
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
		{
			predict(p, byID).settledAt <= p.RelayLastAt,
			"the time the payment succeeds ≤ relay_last_at: the outbox relay must have an event to send",
		},
		{p.RetryAt < 24*time.Hour, "retry_at < 24 h"},
		{
			p.WorkAt+p.Visibility != pushLeaseEnd(p) && p.RelayLastAt != pushLeaseEnd(p),
			"visibility ≠ 15 + margin and relay_last_at ≠ work_at + 15 + margin: " +
				"a delivery must not coincide with the end of the crashed worker's lease",
		},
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

var mainBranch = scenario{
	id:    "main",
	alias: "every-hop",
	title: "One payment, retried at every hop",
	lesson: "Responses are lost at almost every hop, yet there is one charge, one " +
		"credit and one notification.",
	constraints: mainConstraints,
	steps:       mainSteps,
	numbers:     mainNumbers,
	measures:    []measure{charged, notified},
	expect: func(p Params, r *Result) {
		q := predict(p, byID)
		expectSettlement(p, r, q)
		expectKeys(p, r, q)
		expectDelivery(p, r, q)
		r.check("the webhook", r.Webhooks, []Webhook{q.webhook})
		expectLate(p, r, q)
	},
}

// expectSettlement checks that the card was charged once, and that the payment's state changes and
// the responses to the network's duplicate (A1′) and the phone's retry (A2) are as predicted in q.
// The snapshots P1 and P2 are taken after those two requests.
func expectSettlement(p Params, r *Result, q prediction) {
	r.expectCharges(firstCharge(p))
	r.expectTotal(p, 1)
	r.expectResponse("A1′, the network duplicate", "A1′",
		choose(p.CopyAt < q.leaseEnd, "409 in-progress", "202 PROCESSING"), p.CopyAt)
	r.expectResponse("A2, the phone's retry", "A2", q.responseTo(p, p.ClientTimeout), p.ClientTimeout)

	p1, p2 := r.snapshot("P1"), r.snapshot("P2")
	chargedAtP1 := choose(p.Network+p.PSPLatency <= p.CopyAt, 1, 0)
	if p.CopyAt < q.leaseEnd {
		r.check("P1: the ledger", p1.Ledger, "PENDING")
		r.check("P1: the phone's last response", p1.LastResponse, "nothing")
	}

	r.check("P1: charges", p1.Charges, chargedAtP1)
	if q.unknownAtRetry {
		r.check("P2: the ledger", p2.Ledger, "UNKNOWN")
		r.check("P2: requests at the PSP", p2.PSPRequests, 1)
	}

	r.expectTransitions("payment transitions",
		transition("PENDING", p.Network, "A1"),
		transition("UNKNOWN", q.leaseEnd, "A1"),
		transition("SUCCEEDED", q.settledAt, q.settledBy))
	r.expectRequests(q.pspRequests)
	r.check("P1: requests at the PSP", p1.PSPRequests, chargedAtP1)

	// A second request at the provider means that recovery (the resolver) has repeated the call.
	if q.pspRequests == 2 {
		r.check("the resolver takes over", r.times("adopt"), instants{p.ResolveAt})
	}

	id := first(r.IDs, func(n Name) bool { return n.Name == "pay_7" }).ID
	r.check("pay_7 is derived from the scope", id, payments.PaymentID(scopeK1))
	r.expectViolation("none")
}

// expectKeys checks the idempotency key's record while the first request is in progress and after
// the phone's retry. Those are the snapshots P1 and P2.
func expectKeys(p Params, r *Result, q prediction) {
	if p.CopyAt < q.leaseEnd {
		r.check("P1: the key record", r.snapshot("P1").KeyRecord,
			KeyRecord{State: "IN_PROGRESS", Owner: "A1", Until: Seconds(q.leaseEnd)})
	}
	if q.unknownAtRetry {
		r.check("P2: the key record", r.snapshot("P2").KeyRecord, q.pendingRecord())
	}
}

// expectDelivery checks the delivery of the payment's event against the prediction q: the outbox
// rows, the queue's messages, the merchant's credit and the buyer's notification. The snapshots are
// taken after the relay's second run (P3), the redelivery to the second worker (P4) and the relay's
// last run ("after 19").
func expectDelivery(p Params, r *Result, q prediction) {
	p3, p4, last := r.snapshot("P3"), r.snapshot("P4"), r.snapshot("after 19")
	sent, stored := q.sends.countUntil(p.RelayAgainAt), q.stored.countUntil(p.RelayAgainAt)
	r.check("P3: sends and messages", fmt.Sprint(p3.Queue.Sends, p3.Queue.Stored),
		fmt.Sprint(sent, stored))
	r.check("P3: outbox rows", p3.OutboxRows, choose(q.settledAt <= p.RelayAgainAt, 1, 0))

	// P4 is checked only if the redelivery comes before the relay's last run.
	if work := p.WorkAt + p.Visibility; work < p.RelayLastAt {
		credits, alerts := min(1, q.deliveries.countUntil(work)), q.alerts.countUntil(work)
		r.check("P4: m1", dollars(p4.Balances[merchant]), dollars(p.Opening+p.Amount*credits))
		r.check("P4: notifications shown, alerts",
			fmt.Sprint(p4.Notifications.Shown, p4.Notifications.Alerts),
			fmt.Sprint(min(1, alerts), alerts))
		r.check("P4: outbox rows", p4.OutboxRows, choose(q.settledAt <= work, 1, 0))
		r.check("P4: the notification record", p4.Intent,
			q.notificationAt(work))
	}

	r.check("after 19: sends and messages", fmt.Sprint(last.Queue.Sends, last.Queue.Stored),
		fmt.Sprint(len(q.sends), len(q.stored)))
	rows := choose(q.settledAt <= p.RelayLastAt, 1, 0)
	if n := len(q.sends); n > 0 && q.sends[n-1] == p.RelayLastAt {
		rows = 0 // the relay survives this send and deletes the row
	}

	r.check("after 19: outbox rows", last.OutboxRows, rows)
	r.check("deliveries", r.times("receive"), q.deliveries)
	r.check("pushes", r.times("push"), q.alerts)
	body := fmt.Sprintf("USD %d.%02d for order %s", p.Amount/100, p.Amount%100, order)
	r.check("the screen", r.Screen, []Shown{{ReplaceID: "pay_7", Body: body}})
	expectEnd(p, r)
}

// expectEnd checks that a scenario ends with exactly one merchant credit and one notification.
func expectEnd(p Params, r *Result) {
	r.expectCredits(p, 1)
	r.expectBalance(p, 1)
	r.check("notifications on the screen", r.Notifications.Shown, 1)
}

// expectLate checks that the retry that the buyer sends hours later (A3) gets the payment's result
// without a new charge. P6 is the snapshot taken after that retry.
func expectLate(p Params, r *Result, q prediction) {
	arrival := p.RetryAt + p.Network
	r.expectResponse("A3, hours later", "A3", q.responseTo(p, p.RetryAt), p.RetryAt)

	// Recovery stores the final response in the key's record, but a webhook does not. The retry is
	// served from that record only if the response was stored and has not expired. Otherwise the retry
	// reads the payment's row.
	stored, retained := arrival >= q.settledAt && q.settledBy == "resolver", q.keyRetained(arrival)
	r.check("source of A3's response", r.response("A3").From,
		choose(stored && retained, fromKeyRecord, fromLedgerRow))
	if stored {
		// If the record had expired, the retry has written it again with a new expiry time.
		expires := Seconds(choose(retained, q.expires, arrival+p.KeyWindow))
		r.check("P6: the key record", r.snapshot("P6").KeyRecord,
			KeyRecord{State: "COMPLETE", Holds: holdsFinal, ExpiresAt: expires})
	}

	r.check("P6: requests at the PSP", r.snapshot("P6").PSPRequests, q.pspRequests)
	r.check("P6: charges", r.snapshot("P6").Charges, 1)
}
