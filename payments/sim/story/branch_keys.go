package story

import (
	"fmt"
	"time"
)

var keyBranches = []scenario{{
	id:    "3d",
	alias: "changed-amount",
	title: "Key reused with a different amount, then with reordered JSON",
	lesson: "A different fingerprint is rejected before anything runs. Field order does " +
		"not affect the fingerprint.",
	constraints: func(p Params) []constraint {
		return append(mainConstraints(p),
			notAtSettlement(p, p.ClientTimeout+stepGap, "client_timeout + 0.45"))
	},
	steps: func(p Params) []step {
		reordered := fmt.Sprintf(
			`{"client_time":"10:00:10","merchant_id":%q,"payment_method":%q,"currency":%q,"amount":%d,"order_id":%q}`,
			merchant, method, currency, p.Amount, order)
		steps := append(lostResponseSteps(p),
			send(p.ClientTimeout+stepGap, request{node: "api-2", tag: "A2b", body: reordered}))
		// steps[3] is the phone's retry (A2). In this scenario, that retry changes the amount.
		steps[3] = send(p.ClientTimeout, request{node: "api-2", tag: "A2", body: orderBody(p.OtherAmount)})
		return append(steps, deliverySteps(p, predict(p, byID).settledAt)...)
	},
	expect: expectKeyReuse,
}, {
	id:          "key-store-down",
	title:       "The key store is unreachable",
	lesson:      "The unique ledger row alone prevents a second charge.",
	constraints: mainConstraints,
	world:       environment{keysDown: true},
	steps:       mainSteps,
	expect: func(p Params, r *Result) {
		q := predict(p, byID)
		expectSettlement(p, r, q)
		expectDelivery(p, r, q)
		r.expectResponse("A3, hours later", "A3", q.responseTo(p, p.RetryAt), p.RetryAt)
		r.check("source of A3's response", r.response("A3").From, fromLedgerRow)
		r.check("P6: the key record", r.snapshot("P6").KeyRecord, "unreachable")
	},
}, noGuardBranch, {
	id:    "W",
	title: "The PSP's webhook arrives before recovery runs",
	lesson: "The webhook settles the payment and the resolver finds nothing to do. " +
		"Retries see the final state although the key record is not rewritten.",
	defaults: func(p *Params) { p.WebhookAt = 10_500 * time.Millisecond },
	constraints: func(p Params) []constraint {
		return append(mainConstraints(p),
			notAtSettlement(p, p.ResolveAt+stepGap, "resolve_at + 0.45"), constraint{
				p.WebhookAgainAt > p.WebhookAt+2*p.Network,
				"webhook_at + 2·network < webhook_again_at: " +
					"the webhook must be acknowledged before it is redelivered",
			})
	},
	steps: func(p Params) []step {
		return append(mainSteps(p),
			pay(p.ResolveAt+stepGap, "api-1", "A2b"),
			snapshot(p.ResolveAt+stepGap, "after 11", stepGap-time.Millisecond))
	},
	world:    environment{webhookTwice: true},
	measures: []measure{credited},
	expect:   expectWebhookFirst,
}}

var noGuardBranch = scenario{
	id:    "X",
	title: "No durable guard: only the key record links a key to its payment",
	lesson: "After the key record expires, the retry looks new. It gets a new " +
		"payment ID and PSP key, and the card is charged again.",
	constraints: mainConstraints,
	world:       environment{without: []string{"guard"}},
	steps:       mainSteps,
	fixedBy:     "main",
	expect:      expectNoGuard,
}

// expectKeyReuse checks that reusing an idempotency key with a different amount is rejected, and
// that reordering the JSON fields is not.
func expectKeyReuse(p Params, r *Result) {
	q := predict(p, byID)

	// first is the expected response to the first retry (A2), which sends Params.OtherAmount. H1 is
	// the display name of the original request's fingerprint, and H2 that of a different one.
	first, fingerprint := "422 key-reused", "H2"
	if p.OtherAmount == p.Amount {
		first, fingerprint = q.responseTo(p, p.ClientTimeout), "H1"
	}

	r.expectResponse("A2, with a different amount", "A2", first, p.ClientTimeout)
	r.check("A2's fingerprint", r.response("A2").Fingerprint, fingerprint)
	at := p.ClientTimeout + stepGap
	r.expectResponse("A2b, with reordered fields", "A2b", q.responseTo(p, at), at)
	r.check("A2b's fingerprint", r.response("A2b").Fingerprint, "H1")

	// The snapshot P2 is taken after A2. It must show that A2 has neither changed the key's record nor
	// called the provider.
	if q.unknownAtRetry {
		r.check("after A2: the key record", r.snapshot("P2").KeyRecord, q.pendingRecord())
		r.check("after A2: requests at the PSP", r.snapshot("P2").PSPRequests, 1)
	}

	r.expectCharges(firstCharge(p))
	r.check("payments in the ledger", len(r.Payments), 1)
	r.expectViolation("none")
}

// expectNoGuard checks a service that has no permanent record of an idempotency key. If the buyer's
// last retry (A3) arrives after the key's record has expired, it creates a second payment (pay_9), and
// the card is charged again.
func expectNoGuard(p Params, r *Result) {
	q := predict(p, byID)
	arrival := p.RetryAt + p.Network
	charges, violation := []Charge{firstCharge(p)}, "none"
	if !q.keyRetained(arrival) {
		charges = append(charges, charge(p, "pay_9:charge", arrival+p.PSPLatency))
		violation = "double-charge"
	}

	r.expectCharges(charges...)
	r.expectTotal(p, len(charges))
	summary := q.responseTo(p, p.RetryAt)
	if len(charges) == 2 && 2*p.PSPLatency > p.Deadline {
		summary = "202 PROCESSING" // the second payment also times out
	}

	r.expectResponse("A3, hours later", "A3", summary, p.RetryAt)
	r.check("notifications of the first payment", r.Notifications.Shown, 1)
	r.expectResponse("A2, the phone's retry", "A2", q.responseTo(p, p.ClientTimeout), p.ClientTimeout)
	r.expectViolation(violation)
}

// expectWebhookFirst checks that the provider's webhook (evt_1), not recovery, settled the payment,
// and that its redelivery was dropped. An extra retry (A2b) is sent just after recovery has run, and
// the snapshot "after 11" shows the state after that retry.
func expectWebhookFirst(p Params, r *Result) {
	q := predict(p, byID)
	expectSettlement(p, r, q)
	want := []Webhook{q.webhook, {Seconds(p.WebhookAgainAt), "dropped"}}
	r.check("deliveries of evt_1", r.Webhooks, want)
	at := p.ResolveAt + stepGap

	// If the payment has settled and the relay has not run yet, its event is still in the outbox.
	if p.RelayAt > at && at > q.settledAt {
		r.check("after 11: the ledger", r.snapshot("after 11").Ledger, "SUCCEEDED")
		r.check("after 11: outbox rows", r.snapshot("after 11").OutboxRows, 1)
	}

	r.expectResponse("A2b, after the resolver ran", "A2b", q.responseTo(p, at), at)

	// The first request timed out and stored a pending response in the key's record. A webhook does
	// not update that record, so A2b has to read the result from the payment's row.
	if q.settledBy == "webhook" && q.leaseEnd < min(p.WebhookAt, at) && q.keyRetained(at+p.Network) {
		r.check("after 11: the key record, not rewritten", r.snapshot("after 11").KeyRecord, q.pendingRecord())
		r.check("source of A2b's response", r.response("A2b").From, fromLedgerRow)
	}

	expectDelivery(p, r, q)
	expectLate(p, r, q)
}
