package sim

import (
	"math/rand/v2"
	"time"
)

// Chaos are the probabilities, per call, of what goes wrong while faults are on.
// The zero value is a world in which nothing does.
type Chaos struct {
	// Refuse: the call fails before it has an effect, and says so.
	Refuse float64
	// Lose: it has its effect and the answer is lost (a COMMIT without an answer,
	// a cut connection).
	Lose float64
	// Late: the caller is told "no answer", and the effect comes later, up to MaxLate. Half
	// of these have begun their transaction: until it ends, others who write the same
	// record are told that a lock is held.
	Late float64
	// Slow: it takes up to MaxSlow longer.
	Slow float64
	// Copy: the network delivers it twice (HTTP to the API and to the processor,
	// sends to the queue).
	Copy float64
	// Crash: the process dies at this call, before or after its effect.
	Crash float64
	// Pause: the process stands still after this call, up to MaxPause.
	Pause float64
	// Conflict: the store says that a lock is held.
	Conflict float64
	// Decline: the processor declines the card, for this key forever.
	Decline float64
	// Error500: the processor answers 500 and keeps saying so for this key.
	Error500 float64
	// WebhookOdd: the webhook comes early, late, twice or never.
	WebhookOdd float64
	// Queue: a request waits up to MaxQueue behind the balancer's stamp. Stamp: the
	// stamp is missing, wrong, of somebody whom nobody trusts, or joined by a client's.
	Queue, Stamp float64
	MaxQueue     time.Duration
	// Skew is the largest clock offset, either way; Drift the largest drift.
	Skew  time.Duration
	Drift float64
	// MaxSlow, MaxLate and MaxPause bound slowness, late effects and pauses.
	MaxSlow, MaxLate, MaxPause time.Duration
}

// swarm draws a Chaos: every kind of fault is either off or has an intensity of
// its own, so that some runs meet one kind in earnest and others many at once.
func swarm(r *rand.Rand) Chaos {
	draw := func(most float64) float64 {
		if r.IntN(2) == 0 {
			return 0
		}
		return most * r.Float64() * r.Float64()
	}
	c := Chaos{
		Refuse: draw(0.15), Lose: draw(0.15), Late: draw(0.08), Slow: draw(0.2), Copy: draw(0.25), Crash: draw(0.03), Pause: draw(0.02),
		Conflict: draw(0.15), Decline: draw(0.2), Error500: draw(0.15), WebhookOdd: draw(1),
		MaxSlow: time.Duration(1+r.IntN(8000)) * time.Millisecond, MaxPause: time.Duration(1+r.IntN(20)) * time.Second,
	}
	if r.IntN(2) == 0 {
		c.Skew = time.Duration(r.IntN(450)) * time.Millisecond
		c.Drift = 1e-5 * r.Float64()
	}
	c.MaxLate = time.Duration(1+r.IntN(30)) * time.Second // some outlast all patience of the engine
	c.Queue, c.MaxQueue, c.Stamp = draw(0.3), time.Duration(1+r.IntN(20))*time.Second, draw(0.3)
	return c
}

// The world's faults are decisions, numbered in the order in which they are asked
// for. Each is decided by a hash of the seed and its number, not by a stream, so
// that one can be taken back without changing any other: that is how a failing
// run is made shorter.

// splitmix64 is one round of Vigna's SplitMix64.
func splitmix64(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// chance decides whether something goes wrong, with the given probability.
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

// extent draws how long the fault that was just decided lasts, up to d.
func (w *World) extent(d time.Duration) time.Duration {
	return time.Duration(splitmix64(w.options.Seed+w.decisions*0x632be59bd9b4e019) % uint64(d+1))
}

// pick draws one of n for the fault that was just decided.
func (w *World) pick(n int) int {
	return int(splitmix64(w.options.Seed^w.decisions*0x9fb21c651e98df25) % uint64(n))
}

// copied decides whether the network delivers something twice.
func (w *World) copied() bool {
	twice := w.chance(w.chaos.Copy)
	if twice {
		w.counts.Copies++
	}
	return twice
}
