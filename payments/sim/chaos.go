package sim

import (
	"time"
)

// Chaos configures the faults that a simulation injects, mostly as probabilities per call to a
// database or another service. The zero value injects no faults.
type Chaos struct {
	// Reject is the probability that a call to a database or another service fails without taking
	// effect, with outcome retrytype.NotDone.
	Reject float64
	// Lose is the probability that a call takes effect but its response is lost, like an
	// unacknowledged COMMIT.
	Lose float64
	// Late is the probability that a database update returns an unknown outcome and commits up to
	// MaxLate afterwards. Some of these transactions hold their row locks until then.
	Late float64
	// Slow is the probability that a simulated network call is delayed by up to MaxSlow.
	Slow float64
	// Duplicate is the probability that an API request, a payment processor request or a queue
	// message is delivered twice.
	Duplicate float64
	// Crash is the probability that the calling process is killed, before or after the call takes
	// effect.
	Crash float64
	// Pause is the probability that the calling process is suspended after a call, for up to
	// MaxPause.
	Pause float64
	// Conflict is the probability that a database call fails with a lock conflict.
	Conflict float64
	// Outage is the probability that, after an unacknowledged commit, the database rejects all calls
	// from that process for up to MaxOutage, so that the process cannot look up the outcome.
	Outage float64

	// Decline is the probability that the payment processor declines the card. It replays the
	// decline to retries with the same idempotency key.
	Decline float64
	// Error500 is the probability that the payment processor returns status 500. It replays the
	// error to retries with the same idempotency key. It is also the probability that a refund is
	// delayed or fails later.
	Error500 float64
	// WebhookFault is the probability that a webhook is delivered late, twice or not at all.
	WebhookFault float64

	// Queue is the probability that a request waits for up to MaxQueue after the load balancer has
	// recorded its arrival time.
	Queue float64
	// Stamp is the probability that the header in which the load balancer reports a request's
	// arrival time is missing, wrong, from an untrusted address, or combined with a value that the
	// client forged.
	Stamp float64

	// Skew is the most by which a process's clock is ahead of or behind the simulation's true time.
	Skew time.Duration
	// Drift is the largest error in the rate of a process's clock; 1e-5 is 10 ppm.
	Drift float64

	// MaxSlow, MaxLate, MaxPause, MaxOutage and MaxQueue are the longest durations of a slow call, a
	// late commit's delay, a process pause, a database outage and a wait at the load balancer.
	MaxSlow, MaxLate, MaxPause, MaxOutage, MaxQueue time.Duration
}

// swarm returns random fault probabilities for swarm testing. Each fault is either disabled or gets
// a random intensity, so some simulations concentrate on one fault and others combine many.
func swarm(r dice) Chaos {
	draw := func(limit float64) float64 {
		if r.oneIn(2) {
			return 0
		}
		return limit * r.Float64() * r.Float64()
	}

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
		MaxSlow:      r.millis(1, 8000),
		MaxLate:      r.seconds(1, 30), // can outlast all of the library's retries
		MaxPause:     r.seconds(1, 20),
		MaxOutage:    r.seconds(1, 20),
		MaxQueue:     r.seconds(1, 20),
	}
	if r.oneIn(2) {
		c.Skew = r.millis(0, 449)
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

// chance decides whether to inject a fault that has probability p. Each decision is a hash of the
// seed and the decision's number, so that [Shrink] can suppress one without changing the others.
func (w *World) chance(p float64) bool {
	if !w.faulty || p <= 0 {
		return false
	}
	w.decisions++
	n := w.decisions
	uniform := float64(splitmix64(w.options.Seed^splitmix64(n))>>11) / (1 << 53) // in [0, 1)
	if uniform >= p {
		return false
	}
	if w.options.Suppress[n] {
		return false
	}
	w.hits = append(w.hits, n)
	return true
}

// extent returns a pseudo-random duration in [0, d] for the fault that the last call to
// [World.chance] injected. It depends only on the seed and the number of fault decisions so far.
func (w *World) extent(d time.Duration) time.Duration {
	return time.Duration(splitmix64(w.options.Seed+w.decisions*0x632be59bd9b4e019) % uint64(d+1))
}

// pick chooses a variant of the fault that the last call to [World.chance] injected. The choice
// depends only on the seed and the number of fault decisions so far.
func pick[T any](w *World, variants ...T) T {
	return variants[splitmix64(w.options.Seed^w.decisions*0x9fb21c651e98df25)%uint64(len(variants))]
}

// duplicated decides whether the network delivers a message twice.
func (w *World) duplicated() bool {
	twice := w.chance(w.chaos.Duplicate)
	if twice {
		w.counts.Duplicates++
	}
	return twice
}
