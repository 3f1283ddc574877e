package story

import (
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store/memory"
)

// moment is how long after another event a loop that has work comes: in production it looks all the time.
const moment = 50 * time.Millisecond

func twoRegions(twins ...sim.Mutant) func(Params) setting {
	return func(p Params) setting { return setting{regions: &sim.Regions{Lag: p.Lag}, twins: twins} }
}

// failNeeds let R1 fail when its relay has sent the event, and R2 take over when R1's leases are over.
func failNeeds(p Params) []need {
	settled := predict(p, byID).settledAt
	return append(mainNeeds(p),
		need{p.ResolveAt < p.WebhookAt && p.ResolveAt > p.Network+p.Deadline, "network + deadline < resolve_at < webhook_at: R1's resolver settles"},
		need{settled < p.RelayAt && p.RelayAt < p.FailAt && p.FailAt < p.WorkAt, "settled < relay_at < fail_at < work_at"},
		need{p.FailAt != settled+p.Lag && p.FailAt != p.RelayAt+p.Lag && p.FailAt != p.ResolveAt+p.Lag, "fail_at ≠ a commit + lag: what is due at one moment has no order"},
		need{p.FailAt-p.Lag > p.Network+p.Deadline, "network + deadline + lag < fail_at: R2 knows that the payment is UNKNOWN"},
		need{p.TakeoverAt > p.ResolveAt+questionTakes+p.Margin && p.TakeoverAt > p.FailAt, "resolve_at + 15 + margin < takeover_at: the leases of R1 are over"},
		need{p.BackAt > p.TakeoverAt+2*p.PSPLatency+2*shortly, "takeover_at + 2·psp_latency + 0.90 < back_at"},
		need{p.RetryAt > p.BackAt, "back_at < retry_at"})
}

// failSteps are events 1 to 12, the failure, and what R2 makes of it.
func failSteps(p Params) []step {
	over := p.TakeoverAt + 2*p.PSPLatency
	return append(graySteps(p), []step{
		{at: p.ResolveAt, do: doResolve, who: "resolver", tag: "resolve"},
		{at: p.RelayAt, do: doRelay, who: "relay", tag: "relay 1"},
		{at: p.FailAt, do: doRun, run: (*stage).failHome},
		{at: p.TakeoverAt, do: doResolve, who: "resolver R2", tag: "takeover"},
		{at: over + shortly, do: doRelay, who: "relay R2", tag: "relay 2"},
		{at: over + 2*shortly, do: doDrain, who: "w R2", tag: "work 2"},
		{at: p.BackAt, do: doDrain, who: "w1", tag: "leftover"},
		{at: p.RetryAt, do: doTap, who: "api R2", tag: "A3", amount: p.Amount},
	}...)
}

func failedRegions() []scenario {
	return []scenario{{
		id: "F", title: "A Region fails during replication",
		moral: "R2 never saw R1's last second. It derives the same key and the same event id, so the processor and the inbox know the repeats.",
		needs: failNeeds, steps: failSteps, world: twoRegions(),
		expect: func(p Params, r *Result, c *checks) { expectFailure(p, r, c, 1, 1) },
	}, {
		id: "F-attempt-key", title: "The Region's name in the processor's key",
		moral: "The processor never saw R2's key and charges again.",
		needs: failNeeds, steps: failSteps, world: twoRegions(without("region-free-key")),
		expect: func(p Params, r *Result, c *checks) { expectFailure(p, r, c, 2, 1) },
	}, {
		id: "F-random-event", title: "A random event id per Region",
		moral: "What R1 had sent matches nothing in R2's inbox, and the merchant is credited twice.",
		needs: failNeeds, steps: failSteps, world: twoRegions(without("derived-event-id")),
		expect: func(p Params, r *Result, c *checks) { expectFailure(p, r, c, 1, 2) },
	}}
}

// expectFailure checks what R2 makes of the payment: charges and credits are how many there are when it
// does not know the settlement.
func expectFailure(p Params, r *Result, c *checks, charges, credits int) {
	// Does R2's copy know the settlement, and that the outbox row is deleted?
	settled, deleted := predict(p, byID).settledAt+p.Lag < p.FailAt, p.RelayAt+p.Lag < p.FailAt
	asked := []int{3 - charges + 1, 1}
	if settled {
		charges, credits, asked = 1, 1, []int{2}
	}
	want := []Charge{{ID: "ch_1", Key: "pay_7:charge", At: Seconds(p.Network + p.PSPLatency), Amount: p.Amount}, {ID: "ch_2", Key: "pay_7:R2:1", At: Seconds(p.TakeoverAt + p.PSPLatency), Amount: p.Amount}}[:charges]
	c.given("charges", chargeList(r.Charges), chargeList(want))
	c.given("charged in total", r.ChargedTotal, p.Amount*int64(charges))
	requests := each(r.Charges, func(c Charge) int { return c.Requests })
	c.given("requests with each key", fmt.Sprint(requests), fmt.Sprint(asked[:charges]))
	c.given("credits", len(r.Credits), credits)
	c.given("m1 at the end", r.Balances[merchant], p.Opening+p.Amount*int64(credits))
	leftover := []time.Duration{p.BackAt}
	if !deleted {
		leftover = append([]time.Duration{p.TakeoverAt + 2*p.PSPLatency + 2*shortly}, leftover...)
	}
	c.given("deliveries: R2's own, and what R1 had left", moments(r.moments("receive")), moments(leftover))
	c.chosen("notifications shown, alerts", fmt.Sprint(r.Notifications), fmt.Sprint(Notifications{1, 1}))
	c.chosen("A3, hours later, in R2", r.answer("A3"), "201 SUCCEEDED at "+Seconds(p.RetryAt).String())
	harm := "none"
	switch {
	case charges > 1:
		harm = "double-charge"
	case credits > 1:
		harm = "double-credit"
	}
	c.chosen("the auditor's verdict", r.Harm, harm)
}

// claimNeeds let the copy come to R2 while A1 is charged in R1.
func claimNeeds(p Params) []need {
	return []need{
		{2*p.PSPLatency < p.Deadline, "2·psp_latency < deadline: the processor answers promptly"},
		{p.CopyAt > p.Network+moment && p.CopyAt < 2*p.PSPLatency, "network + 0.05 < copy_at < 2·psp_latency: A1 is in progress"},
		{p.CopyAt != p.Network+p.Lag && p.CopyAt+p.Lag != p.Network+2*p.PSPLatency, "copy_at ≠ network + lag and copy_at + lag ≠ network + 2·psp_latency: what is due at one moment has no order"},
	}
}

// claimSteps are A1 in R1 and its copy in R2. Relays and workers have no rest.
func claimSteps(p Params) []step {
	first, second := p.Network+2*p.PSPLatency, p.CopyAt+2*p.PSPLatency
	return []step{
		{at: 0, do: doTap, who: "api-1", tag: "A1", amount: p.Amount},
		{at: p.CopyAt, do: doCopy, who: "api R2", tag: "A1′", amount: p.Amount},
		{at: first + moment, do: doRelay, who: "relay", tag: "relay 1"},
		{at: first + 2*moment, do: doDrain, who: "w1", tag: "work 1"},
		{at: first + 3*moment, do: doRun, run: (*stage).correct},
		{at: second + moment, do: doRelay, who: "relay R2", tag: "relay 2"},
		{at: second + 2*moment, do: doDrain, who: "w R2", tag: "work 2"},
	}
}

func claimedTwice() []scenario {
	return []scenario{{
		id: "F2", title: "Two Regions claim one key",
		moral: "Each Region asks its own copy, so both run. The processor alone knows the repeat; of two writes of m1's balance the later one stays.",
		needs: claimNeeds, steps: claimSteps,
		world: func(p Params) setting {
			return setting{regions: &sim.Regions{Lag: p.Lag}, everywhere: true, twins: []sim.Mutant{without("home-region")}}
		},
		expect: func(p Params, r *Result, c *checks) { expectClaims(p, r, c, p.CopyAt < p.Network+p.Lag) },
	}, {
		id: "F2-home", title: "One home Region per caller",
		moral: "R2 brings the request to u1's home, where A1 is in progress.",
		needs: claimNeeds, steps: claimSteps,
		world: func(p Params) setting { return setting{regions: &sim.Regions{Lag: p.Lag, Route: true}} },
		expect: func(p Params, r *Result, c *checks) {
			expectClaims(p, r, c, false)
			c.chosen("R2 asks R1 at", moments(r.momentsOf("from api R2", "claim")), moments([]time.Duration{p.CopyAt + p.Network}))
		},
	}, {
		id: "F2-strong", title: "A claim store that is consistent across Regions",
		moral: "Both Regions ask one key store before anything else, and the second claim is refused.",
		needs: claimNeeds, steps: claimSteps,
		world: func(p Params) setting {
			shared := &sim.Regions{Lag: p.Lag, Keys: effect.In(memory.NewFrom(sim.SameLedger{}))}
			return setting{regions: shared, everywhere: true, twins: []sim.Mutant{without("home-region")}}
		},
		expect: func(p Params, r *Result, c *checks) {
			expectClaims(p, r, c, false)
			c.chosen("K1's record is in", r.end("K1's record is in"), "the shared key store")
		},
	}, {
		id: "F2-single-writer", title: "One Region writes the ledger",
		moral: "R2's API claims in R1's ledger, and finds A1 there.",
		needs: claimNeeds, steps: claimSteps, world: twoRegions(),
		expect: func(p Params, r *Result, c *checks) {
			expectClaims(p, r, c, false)
			c.chosen("K1's record is in", r.end("K1's record is in"), "the ledger's database")
			c.chosen("R2's claim is at", moments(r.momentsOf("A1′", "claim")), moments([]time.Duration{p.CopyAt}))
		},
	}}
}

// expectClaims checks two copies of one request in two Regions: both run, or one.
func expectClaims(p Params, r *Result, c *checks, both bool) {
	calls, credits, answer, harm, balance := 1, 1, "409 in-progress", "none", p.Opening+p.Amount+p.OtherAmount
	if both {
		// R2 adds to what it knows: the correction is lost, and so is one of the two credits.
		calls, answer, balance = 2, "201 SUCCEEDED", p.Opening+p.Amount
	}
	// When the later claim comes to R1 before A1 is settled, it stays, and A1 is not the owner any more.
	if both && p.CopyAt+p.Lag > p.Network+2*p.PSPLatency {
		credits, harm = 2, "double-credit"
	}
	c.given("A1′, the network's copy, in R2", r.answer("A1′"), fmt.Sprintf("%s at %s", answer, Seconds(p.CopyAt)))
	c.given("charges", chargeList(r.Charges), fmt.Sprintf("ch_1 (pay_7:charge) %s at %s", amount(p.Amount), Seconds(p.Network+p.PSPLatency)))
	c.given("credits", creditList(r.Credits), strings.Repeat(", "+amount(p.Amount)+" to m1 for ev_7", credits)[2:])
	c.given("m1 in both copies, once all has arrived", r.end("m1 in R1")+" "+r.end("m1 in R2"), amount(balance)+" "+amount(balance))
	c.chosen("requests with the charge's key", requests(r), calls)
	c.chosen("notifications shown, alerts", fmt.Sprint(r.Notifications), fmt.Sprint(Notifications{1, int64(credits)}))
	c.chosen("the auditor's verdict", r.Harm, harm)
}

// windowNeeds let R1 fail when the merchant is credited, and R2 know that.
func windowNeeds(p Params) []need {
	return append(mainNeeds(p),
		need{predict(p, byID).settledAt < p.RelayAt && p.RelayAt+p.RelayLease < p.RelayAgainAt && p.RelayAgainAt < p.WorkAt, "settled < relay_at, relay_at + relay_lease < relay_again_at < work_at"},
		need{p.WorkAt+2*shortly+p.Lag < p.FailAt, "work_at + 0.90 + lag < fail_at: R2 knows of the credit"},
		need{p.TakeoverAt > max(p.FailAt, p.RelayAgainAt+p.RelayLease+p.Lag), "fail_at and relay_again_at + relay_lease + lag < takeover_at"})
}

func windowSteps(p Params) []step {
	return append(graySteps(p), []step{
		{at: p.ResolveAt, do: doResolve, who: "resolver", tag: "resolve"},
		{at: p.RelayAt, do: doRelay, who: "relay", tag: "relay 1", faults: []sim.ScriptedFault{relayDies}},
		{at: p.RelayAgainAt, do: doRelay, who: "relay", tag: "relay 2", faults: []sim.ScriptedFault{relayDies}},
		{at: p.WorkAt, do: doDrain, who: "w1", tag: "work 1"},
		{at: p.WorkAt + shortly, do: doRun, run: offer("w1", "a reminder in R1")},
		{at: p.WorkAt + 2*shortly, do: doRun, run: offer("w1", "again in R1")},
		{at: p.FailAt, do: doRun, run: (*stage).failHome},
		{at: p.TakeoverAt, do: doRelay, who: "relay R2", tag: "relay 3"},
		{at: p.TakeoverAt + shortly, do: doDrain, who: "w R2", tag: "work 2"},
		{at: p.TakeoverAt + 2*shortly, do: doRun, run: offer("w R2", "again in R2")},
	}...)
}

func emptyWindows() []scenario {
	return []scenario{{
		id: "windows", title: "Dedup windows end at the Region's border",
		moral:    "R2's queue, cache and log begin with an empty memory, and take the repeats for new. The inbox came with the ledger.",
		defaults: func(p *Params) { p.FailAt = 20 * time.Second },
		needs:    windowNeeds, steps: windowSteps, world: twoRegions(),
		expect: func(p Params, r *Result, c *checks) {
			again := p.RelayAgainAt-p.RelayAt >= p.QueueWindow
			var sends []Send
			for i, at := range []time.Duration{p.RelayAt, p.RelayAgainAt, p.TakeoverAt} {
				sends = append(sends, Send{At: Seconds(at), Event: "ev_7", Group: merchant, New: i != 1 || again})
			}
			c.given("the sends: new to R2's queue", fmt.Sprint(r.Sends), fmt.Sprint(sends))
			deliveries := []time.Duration{p.WorkAt, p.WorkAt, p.TakeoverAt + shortly}
			if !again {
				deliveries = deliveries[1:]
			}
			c.given("deliveries", moments(r.moments("receive")), moments(deliveries))
			known := "known to the cache, known to the log"
			if p.RemindWindow < shortly {
				known = "new to the cache, known to the log"
			}
			c.given("a reminder that comes again in R1 is", r.end("again in R1"), known)
			c.given("one that comes again in R2 is", r.end("again in R2"), "new to the cache, new to the log")
			expectEnd(p, r, c)
			c.given("charged in total", r.ChargedTotal, p.Amount)
			c.chosen("alerts", r.Notifications.Alerts, 1)
			c.chosen("the auditor's verdict", r.Harm, "none")
		},
	}}
}
