package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/sim"
)

// stepGap is the delay that scenarios leave between an event and a step that depends on it, so that
// their order is fixed.
const stepGap = 450 * time.Millisecond

func storeBranches() []scenario {
	return []scenario{{
		id:    "3d",
		title: "Key reused with a different amount, then with reordered JSON",
		lesson: "A different fingerprint is rejected before anything runs. Field order does " +
			"not affect the fingerprint.",
		constraints: func(p Params) []constraint {
			return append(mainConstraints(p),
				notAtSettlement(p, p.ClientTimeout+stepGap, "client_timeout + 0.45"))
		},
		steps: func(p Params) []step {
			steps := lostResponseSteps(p)
			steps[3].amount = p.OtherAmount
			steps = append(steps, step{
				at:   p.ClientTimeout + stepGap,
				do:   doPay,
				node: "api-2",
				tag:  "A2b",
				body: fmt.Sprintf(
					`{"client_time":"10:00:10","merchant_id":%q,"payment_method":%q,"currency":%q,"amount":%d,"order_id":%q}`,
					merchant, method, currency, p.Amount, order),
			},
				step{at: p.ResolveAt, do: doResolve, node: "resolver", tag: "resolve"})
			return append(steps, deliverySteps(p, predict(p, byID).settledAt)...)
		},
		expect: expectKeyReuse,
	}, {
		id:          "key-store-down",
		title:       "The key store is unreachable",
		lesson:      "The unique ledger row alone prevents a second charge.",
		constraints: mainConstraints,
		world:       func(Params) environment { return environment{keysDown: true} },
		steps:       mainSteps,
		expect: func(p Params, r *Result, c *checks) {
			q := predict(p, byID)
			expectSettlement(p, r, c, q)
			expectDelivery(p, r, c, q)
			c.given("A3, hours later", r.response("A3"),
				fmt.Sprintf("%s at %s", q.responseAt(p.RetryAt+p.Network), Seconds(p.RetryAt)))
			c.given("source of A3's response", r.response("A3").From, fromLedgerRow)
			c.chosen("P6: the key record", r.snapshot("P6").KeyRecord, "unreachable")
		},
	}, {
		id:    "X",
		title: "No durable guard: only the key record links a key to its payment",
		lesson: "After the key record expires, the retry looks new. It gets a new " +
			"payment ID and PSP key, and the card is charged again.",
		constraints: mainConstraints,
		world: func(p Params) environment {
			return environment{mutants: []sim.Mutant{without("guard")}}
		},
		steps:  mainSteps,
		expect: expectNoGuard,
	}}
}

// webhookBranches returns the scenario in which the payment provider's webhook settles a payment
// with an unknown outcome before background recovery does.
func webhookBranches() []scenario {
	return []scenario{{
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
				step{at: p.ResolveAt + stepGap, do: doPay, node: "api-1", tag: "A2b", amount: p.Amount},
				step{
					at:    p.ResolveAt + 2*stepGap - time.Millisecond,
					do:    doSnapshot,
					tag:   "after 11",
					shown: p.ResolveAt + stepGap,
				})
		},
		world:  func(Params) environment { return environment{webhookTwice: true} },
		expect: expectWebhookFirst,
	}}
}

// expectKeyReuse checks that reusing an idempotency key with a different amount is rejected, and
// that reordering the JSON fields is not.
func expectKeyReuse(p Params, r *Result, c *checks) {
	q := predict(p, byID)
	first, fingerprint := "422 key-reused", "H2"
	if p.OtherAmount == p.Amount {
		first, fingerprint = q.retryResponse(p), "H1"
	}

	c.given("A2, with a different amount", r.response("A2"),
		fmt.Sprintf("%s at %s", first, Seconds(p.ClientTimeout)))
	c.given("A2's fingerprint", r.response("A2").Fingerprint, fingerprint)
	at := p.ClientTimeout + stepGap
	c.given("A2b, with reordered fields", r.response("A2b"),
		fmt.Sprintf("%s at %s", q.responseAt(at+p.Network), Seconds(at)))
	c.given("A2b's fingerprint", r.response("A2b").Fingerprint, "H1")
	if done := p.ClientTimeout + p.Network; done > q.leaseEnd && done < min(p.ResolveAt, p.WebhookAt) {
		c.given("after A2: the key record", r.snapshot("P2").KeyRecord,
			KeyRecord{State: "COMPLETE", Holds: holdsPending, ExpiresAt: Seconds(q.expires)})
		c.given("after A2: requests at the PSP", r.snapshot("P2").PSPRequests, 1)
	}

	c.given("charges", chargeList(r.Charges),
		fmt.Sprintf("ch_1 (pay_7:charge) %s at %s", amount(p.Amount), Seconds(q.chargedAt)))
	c.given("payments in the ledger", len(r.Payments), 1)
	c.chosen("invariant violation", r.Violation, "none")
}

// expectNoGuard checks a service that has no permanent record of an idempotency key: a retry after
// the key record has expired charges again.
func expectNoGuard(p Params, r *Result, c *checks) {
	q := predict(p, byID)
	arrival := p.RetryAt + p.Network
	charges := []Charge{{ID: "ch_1", Key: "pay_7:charge", At: Seconds(q.chargedAt), Amount: p.Amount}}
	violation := "none"
	if !q.keyRetained(arrival) {
		charges = append(charges, Charge{
			ID:     "ch_2",
			Key:    "pay_9:charge",
			At:     Seconds(arrival + p.PSPLatency),
			Amount: p.Amount,
		})
		violation = "double-charge"
	}

	c.given("charges", chargeList(r.Charges), chargeList(charges))
	c.given("total charged", r.ChargedTotal, p.Amount*int64(len(charges)))
	summary := q.responseAt(arrival)
	if len(charges) == 2 && 2*p.PSPLatency > p.Deadline {
		summary = "202 PROCESSING" // the second payment also times out
	}

	c.given("A3, hours later", r.response("A3"), fmt.Sprintf("%s at %s", summary, Seconds(p.RetryAt)))
	c.given("notifications of the first payment", r.Notifications.Shown, 1)
	c.chosen("A2, the phone's retry", r.response("A2"),
		fmt.Sprintf("%s at %s", q.retryResponse(p), Seconds(p.ClientTimeout)))
	c.chosen("invariant violation", r.Violation, violation)
}

// expectWebhookFirst checks that the provider's webhook, not recovery, settled the payment.
func expectWebhookFirst(p Params, r *Result, c *checks) {
	q := predict(p, byID)
	expectSettlement(p, r, c, q)
	want := []Webhook{{Seconds(p.WebhookAt), "moves"}, {Seconds(p.WebhookAgainAt), "dropped"}}
	if q.settledBy != "webhook" {
		want[0].Result = "late"
	}

	c.given("deliveries of evt_1", fmt.Sprint(r.Webhooks), fmt.Sprint(want))
	at := p.ResolveAt + stepGap
	if p.RelayAt > at && at > q.settledAt {
		c.given("after 11: the ledger", r.snapshot("after 11").Ledger, "SUCCEEDED")
		c.given("after 11: outbox rows", r.snapshot("after 11").OutboxRows, 1)
	}

	c.given("A2b, after the resolver ran", r.response("A2b"),
		fmt.Sprintf("%s at %s", q.responseAt(at+p.Network), Seconds(at)))
	if q.settledBy == "webhook" && q.leaseEnd < min(p.WebhookAt, at) && q.keyRetained(at+p.Network) {
		c.given("after 11: the key record, not rewritten", r.snapshot("after 11").KeyRecord,
			KeyRecord{State: "COMPLETE", Holds: holdsPending, ExpiresAt: Seconds(q.expires)})
		c.given("source of A2b's response", r.response("A2b").From, fromLedgerRow)
	}

	expectDelivery(p, r, c, q)
	expectLate(p, r, c, q)
}
