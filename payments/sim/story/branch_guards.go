package story

import (
	"time"

	"github.com/retryproof/retryproof/payments/sim"
)

// guardBranches each disable the guard of one hop. The demo's page links to them.
var guardBranches = []scenario{{
	id:          "no-psp-key",
	title:       "Each call to the PSP has a new key",
	lesson:      "The PSP cannot tell recovery's call from a new payment, and charges again.",
	constraints: mainConstraints,
	world:       environment{without: []string{"derived-psp-key"}},
	steps:       lostResponseSteps,
	rerunFixed:  true,
	expect: func(p Params, r *Result) {
		calls := predict(p, byID).pspRequests
		r.expectTotal(p, calls)
		r.expectRequests(calls)
		r.check("payments in the ledger", len(r.Payments), 1)
	},
}, {
	id:    "no-state-check",
	title: "The webhook races with recovery, whose write is unconditional",
	lesson: "The webhook settles the payment while recovery waits for the PSP. Recovery then " +
		"times out, and overwrites the final state.",
	constraints: raceWebhookConstraints,
	world:       environment{without: []string{"transitions"}},
	steps: func(p Params) []step {
		steps := lostResponseSteps(p)
		steps[len(steps)-1] = runOnce(p.ResolveAt, "resolver", "resolve",
			sim.ScriptedFault{Node: "resolver", Op: sim.OpPSPCharge, Do: sim.LoseResponse},
			sim.ScriptedFault{Node: "resolver", Op: "psp find", Do: sim.LoseResponse})
		return append(steps, snapshot(p.ResolveAt+3*recoveryTimeout, "at the end", 0))
	},
	measures:   []measure{finalState},
	rerunFixed: true,
	expect: func(p Params, r *Result) {
		r.expectCharges(firstCharge(p))
		r.check("the last change of state", r.lastMove().From+" → "+r.lastMove().To, "SUCCEEDED → UNKNOWN")
	},
}, {
	id:          "no-event-id",
	title:       "The relay generates a new event ID for each send",
	lesson:      "Neither the queue nor the inbox recognizes a resend, so each one is credited.",
	constraints: mainConstraints,
	world:       environment{without: []string{"stored-event-id"}},
	steps: func(p Params) []step {
		return append(lostResponseSteps(p),
			runOnce(firstSendAt(p), "relay", "relay 1", relayCrash),
			drain(firstSendAt(p)+stepGap, "w1", "work 1"),
			runOnce(secondSendAt(p), "relay", "relay 2"),
			drain(secondSendAt(p)+stepGap, "w1", "work 2"))
	},
	measures:   []measure{credited},
	rerunFixed: true,
	expect: func(p Params, r *Result) {
		r.check("deliveries", r.times("receive"), instants{firstSendAt(p) + stepGap, secondSendAt(p) + stepGap})
		r.expectBalance(p, 2)
	},
}, {
	id:          "no-inbox",
	title:       "The worker has no inbox",
	lesson:      "Every delivery of the event credits the merchant again.",
	constraints: mainConstraints,
	world:       environment{without: []string{"inbox"}},
	steps: func(p Params) []step {
		return append(lostResponseSteps(p),
			runOnce(firstSendAt(p), "relay", "relay 1"),
			runOnce(firstSendAt(p)+stepGap, "w1", "work 1", workerCrash),
			drain(firstSendAt(p)+2*stepGap+p.Visibility, "w2", "work 2"))
	},
	measures:   []measure{credited},
	rerunFixed: true,
	expect: func(p Params, r *Result) {
		at := firstSendAt(p) + stepGap
		r.check("deliveries", r.times("receive"), instants{at, at + stepGap + p.Visibility})
		r.expectBalance(p, 2)
	},
}}

// raceWebhookConstraints require parameters under which the webhook arrives during recovery's call.
func raceWebhookConstraints(p Params) []constraint {
	return append(mainConstraints(p),
		constraint{
			p.Network+p.Deadline < p.ResolveAt,
			"network + deadline < resolve_at: recovery must find the payment UNKNOWN",
		},
		constraint{
			p.ResolveAt < p.WebhookAt && p.WebhookAt < p.ResolveAt+recoveryTimeout/2,
			"resolve_at < webhook_at < resolve_at + 7.5 s: the webhook must arrive during recovery's call",
		})
}

// finalState reads the state in which a charged payment is left.
func finalState(_ Params, r *Result) figure {
	state := r.lastMove().To
	return figure{
		value:     "payment " + state,
		violation: choose(state != "SUCCEEDED", "contradictory-answer", ""),
	}
}

// lastMove returns the first payment's last change of state, or the zero value.
func (r *Result) lastMove() Transition {
	if len(r.Payments) == 0 || len(r.Payments[0].Transitions) == 0 {
		return Transition{}
	}
	moves := r.Payments[0].Transitions
	return moves[len(moves)-1]
}

// firstSendAt returns when the relay first sends the payment's event.
func firstSendAt(p Params) time.Duration { return max(p.RelayAt, predict(p, byID).settledAt+stepGap) }

// secondSendAt returns a time at which the lease of that first send has expired.
func secondSendAt(p Params) time.Duration {
	return firstSendAt(p) + p.RelayLease + p.Margin + 2*stepGap
}
