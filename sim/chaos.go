package sim

import (
	"math/rand/v2"
	"time"
)

// Chaos holds the probability of each fault, per call. The zero value injects no faults.
type Chaos struct {
	// Reject fails the call with NotDone before it takes effect.
	Reject float64
	// Lose drops the response after the call has taken effect, like an unacknowledged COMMIT.
	Lose float64
	// Late returns Unknown from a store call and commits it up to MaxLate afterwards. Some late
	// transactions hold their row locks until then.
	Late float64
	// Slow delays the call by up to MaxSlow.
	Slow float64
	// Duplicate delivers an API request, a processor request or a queue message twice.
	Duplicate float64
	// Crash kills the calling process, before or after the call takes effect.
	Crash float64
	// Pause suspends the calling process after the call, for up to MaxPause.
	Pause float64
	// Conflict fails a store call with a lock conflict.
	Conflict float64
	// Outage is the probability that, after an unacknowledged commit, the database rejects all calls
	// from that process for up to MaxOutage, so that the process cannot look up the outcome.
	Outage float64

	// Decline makes the processor decline the card, and replay that decline for the key.
	Decline float64
	// Error500 makes the processor return status 500, and replay that error for the key.
	Error500 float64
	// WebhookFault delivers a webhook late, twice or not at all.
	WebhookFault float64

	// Queue delays a request by up to MaxQueue after the load balancer has stamped it.
	Queue float64
	// Stamp makes the arrival stamp missing, wrong or untrusted, or adds one from the client.
	Stamp float64

	// Skew is the largest clock offset in either direction.
	Skew time.Duration
	// Drift is the largest clock drift; 1e-5 is 10 ppm.
	Drift float64

	// These are the upper bounds of the delays above.
	MaxSlow, MaxLate, MaxPause, MaxOutage, MaxQueue time.Duration
}

// swarm draws a Chaos for swarm testing. Each fault is either disabled or gets a random intensity,
// so some runs concentrate on one fault and others combine many.
func swarm(r *rand.Rand) Chaos {
	draw := func(limit float64) float64 {
		if r.IntN(2) == 0 {
			return 0
		}
		return limit * r.Float64() * r.Float64()
	}
	seconds := func(limit int) time.Duration { return time.Duration(1+r.IntN(limit)) * time.Second }

	c := Chaos{
		Reject:       draw(0.15),
		Lose:         draw(0.15),
		Late:         draw(0.08),
		Slow:         draw(0.2),
		Duplicate:    draw(0.25),
		Crash:        draw(0.03),
		Pause:        draw(0.02),
		Conflict:     draw(0.15),
		Outage:       draw(0.5),
		Decline:      draw(0.2),
		Error500:     draw(0.15),
		WebhookFault: draw(1),
		Queue:        draw(0.3),
		Stamp:        draw(0.3),
		MaxSlow:      time.Duration(1+r.IntN(8000)) * time.Millisecond,
		MaxLate:      seconds(30), // can outlast all of the library's retries
		MaxPause:     seconds(20),
		MaxOutage:    seconds(20),
		MaxQueue:     seconds(20),
	}
	if r.IntN(2) == 0 {
		c.Skew = time.Duration(r.IntN(450)) * time.Millisecond
		c.Drift = 1e-5 * r.Float64()
	}
	return c
}

// Fault decisions are numbered in order. Each is a hash of the seed and its number rather than the
// next value of a random stream, so Shrink can suppress one without changing the others.

// splitmix64 is one round of Vigna's SplitMix64.
func splitmix64(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// chance decides whether to inject a fault that has probability p.
func (w *World) chance(p float64) bool {
	if !w.faulty || p <= 0 {
		return false
	}
	w.decisions++
	n := w.decisions
	if float64(splitmix64(w.options.Seed^splitmix64(n))>>11)/(1<<53) >= p {
		return false
	}
	if w.options.Suppress[n] {
		return false
	}
	w.hits = append(w.hits, n)
	return true
}

// extent returns a duration of up to d for the latest fault decision.
func (w *World) extent(d time.Duration) time.Duration {
	return time.Duration(splitmix64(w.options.Seed+w.decisions*0x632be59bd9b4e019) % uint64(d+1))
}

// pick returns a number in [0, n) for the latest fault decision.
func (w *World) pick(n int) int {
	return int(splitmix64(w.options.Seed^w.decisions*0x9fb21c651e98df25) % uint64(n))
}

// duplicated decides whether the network delivers a message twice.
func (w *World) duplicated() bool {
	twice := w.chance(w.chaos.Duplicate)
	if twice {
		w.counts.Duplicates++
	}
	return twice
}
