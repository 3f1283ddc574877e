package sim

import (
	"fmt"
	"time"
)

// MainLine is a plan without chaos: one buyer, one payment, two API nodes, a
// resolver, a relay and two workers. With grayFailure the processor's first reply
// is lost, so that the resolver has work.
func MainLine(seed uint64, grayFailure bool) Plan {
	p := Plan{Buyers: 1, IntentsEach: 1, APIs: 2, Relays: 1, Workers: 2, FaultsFor: time.Minute, HealFor: 40 * time.Minute, GrayFailure: grayFailure}
	p.Options = Options{Seed: seed, Jitter: 2 * time.Millisecond, NoWebhooks: grayFailure,
		Latency: map[string]time.Duration{"net": 20 * time.Millisecond, "psp": 260 * time.Millisecond}}
	p.Config.ResponseTTL = time.Hour
	p.Restless = 2 * time.Second // a fault at a look that finds nothing counts, too
	return p
}

// SideLine is a plan without chaos in which the buyer asks about the key before its
// first send, pays with the key that the void one makes room for, and wants a part of
// the money back. With grayFailure the processor's first reply to either is lost.
func SideLine(seed uint64, grayFailure bool) Plan {
	p := MainLine(seed, grayFailure)
	p.Habits = Habits{AskFirst: 1, Refund: 1, Refunding: RefundPart}
	return p
}

// RegionLine is the main line in two Regions, whose copies are a second apart. The buyer comes back.
func RegionLine(seed uint64, grayFailure bool) Plan {
	p := MainLine(seed, grayFailure)
	p.twoRegions(time.Second)
	p.FaultsFor = 15 * time.Second // by then all is settled; the buyer comes back much later
	return p
}

// Exhaustion is what the exhaustive mode did.
type Exhaustion struct {
	// Calls is how many seam calls the main line has, without and with the gray
	// failure, then the side line, and then the main line in two Regions.
	Calls [6]int
	// Runs is how many runs were made: each call times each fault.
	Runs       int
	Violations []Violation
	Counts     Counts
}

// exhaustiveFaults are tried at every call of every process, regionFaults where there are two Regions.
var (
	exhaustiveFaults = []string{"crash-before", "crash-after", "lose", "refuse"}
	regionFaults     = []string{"fail-region"}
)

// Exhaust injects one fault at every single seam call of the main line and of the side
// line, each kind in turn: the process that makes the call dies before or after it, the answer is
// lost, or the call is refused. Then it lets the home Region fail at every call of the main line.
func Exhaust(seed uint64, twins []Mutant, stop func(Exhaustion) bool) (Exhaustion, error) {
	var e Exhaustion
	// over notes a run's harm, with what led to it, and asks whether to stop.
	over := func(r Result, cause string) bool {
		if v := r.Violation; v != nil {
			v.What += " (" + cause + ")"
			e.Violations = append(e.Violations, *v)
		}
		return stop != nil && stop(e)
	}
	for i, line := range []struct {
		name   string
		plan   Plan
		faults []string
	}{
		{"the main line", MainLine(seed, false), exhaustiveFaults},
		{"the main line with a gray failure", MainLine(seed, true), exhaustiveFaults},
		{"the side line", SideLine(seed, false), exhaustiveFaults},
		{"the side line with gray failures", SideLine(seed, true), exhaustiveFaults},
		{"the main line in two Regions", RegionLine(seed, false), regionFaults},
		{"the main line in two Regions with a gray failure", RegionLine(seed, true), regionFaults},
	} {
		plan := line.plan
		plan.Mutants = twins
		base, err := Run(plan)
		if err != nil || over(base, line.name+", without a fault") {
			return e, err
		}
		e.Calls[i] = base.Calls
		if plan.Regions != nil {
			e.Calls[i] = base.FaultyCalls
		}
		for n := 1; n <= e.Calls[i]; n++ {
			for _, do := range line.faults {
				plan.Inject = Injection{Call: n, Do: do}
				r, err := Run(plan)
				if err != nil {
					return e, err
				}
				e.Runs++
				e.Counts.Add(r.Counts)
				if over(r, fmt.Sprintf("%s, %s at call %d", line.name, do, n)) {
					return e, nil
				}
			}
		}
	}
	return e, nil
}
