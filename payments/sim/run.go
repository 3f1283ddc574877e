package sim

import (
	"fmt"
	"slices"
	"time"
)

// Result is the outcome of one simulation.
type Result struct {
	Seed uint64
	// Hash is the hash of the trace. Equal plans produce equal hashes.
	Hash string
	// Steps counts task switches, and Calls counts calls to stores, queues and providers.
	Steps uint64
	Calls int
	// FaultyCalls counts the calls made while faults were being injected.
	FaultyCalls int
	// Payments counts the orders that buyers have tried to pay.
	Payments int
	Counts   Counts
	// Hits lists the sequence numbers of the random decisions that injected a fault. Adding one to
	// Options.Suppress reruns the plan without that fault. Hits is set only if an invariant was
	// violated.
	Hits []uint64
	// Violation is the first invariant violation that the simulation found, or nil.
	Violation *Violation
	// Trace is the simulation's event history. It is nil unless Options.KeepTrace is set.
	Trace *Trace
}

// Plan describes the workload, topology and faults of one simulation.
type Plan struct {
	Options
	// Buyers is the number of buyers, and IntentsEach the number of orders per buyer.
	Buyers, IntentsEach int
	// APIs, Relays and Workers are the numbers of API servers, outbox relays and event consumers.
	APIs, Relays, Workers int
	// FaultsFor is how long faults are injected, from the start of the simulation. They stop sooner
	// if all buyers finish. All work must finish within HealFor after the last buyer does.
	FaultsFor, HealFor time.Duration
	// SameKeys gives all buyers the same idempotency keys, to test scoping by caller.
	SameKeys bool
	// GrayFailure drops the payment processor's first response to a charge and its first response
	// to a refund.
	GrayFailure bool
	// Behavior configures how the simulated buyers retry, cancel and refund.
	Behavior Behavior
	// Operator adds an operator who resolves unknown outcomes manually.
	Operator bool
}

// PlanOf returns the random plan for a seed.
func PlanOf(seed uint64) Plan {
	r := newDice(seed, 0x706c616e)
	p := Plan{
		Buyers:      1 + r.IntN(4),
		IntentsEach: 1 + r.IntN(4),
		APIs:        1 + r.IntN(3),
		Relays:      1 + r.IntN(2),
		Workers:     1 + r.IntN(3),
		FaultsFor:   r.seconds(20, 119),
		HealFor:     40 * time.Minute,
		SameKeys:    r.oneIn(3),
	}
	p.Options = Options{
		Seed:   seed,
		Chaos:  swarm(r),
		Jitter: r.millis(1, 40),
		Latency: map[string]time.Duration{
			"net": 20 * time.Millisecond,
			"psp": r.millis(0, 399),
		},
	}
	p.Config.ResponseTTL, p.Config.Relays = time.Hour, 1
	if r.oneIn(3) {
		p.SkipPending = r.oneIn(2)
	}

	p.drawConditions(r)
	p.drawQueue(r)
	p.drawRegions(r)
	p.drawTotals(r)
	p.drawCardholders(r)
	p.drawRestore(r)
	p.drawServe(r)
	return p
}

// Run simulates a plan. It checks safety invariants at every event, and liveness once faults have
// stopped: all work must finish within HealFor after the last buyer does. A failed check is
// reported in Result.Violation. Run returns an error only if the plan cannot start.
func Run(p Plan) (Result, error) {
	for _, m := range p.Mutants {
		if m.Plan != nil {
			m.Plan(&p)
		}
	}
	if p.needsSingleRegion() {
		p.Regions = nil
	}

	// A restore needs a single Region. It also cannot be combined with mutants: a mutant's row filter
	// would hide [DB.Lineage], by which the service notices the restore.
	if p.Regions != nil || len(p.Mutants) > 0 {
		p.Restore = Restore{}
	}

	// Mutants select processes by role, but with Serve the API nodes would do the work of every role.
	if len(p.Mutants) > 0 {
		p.Serve = false
	}

	w, err := NewWorld(p.Options)
	if err != nil {
		return Result{}, err
	}
	defer w.Close()

	w.faulty, w.adjust = true, p.Behavior.Adjust
	if p.GrayFailure {
		w.losing[OpPSPCharge], w.losing[OpPSPRefund] = 1, 1
	}
	if err := w.bootAll(p); err != nil {
		return Result{}, err
	}
	left := w.sendBuyers(p)
	if p.Operator {
		w.startOperator()
	}
	if p.Behavior.Adjust > 0 {
		w.reconcile(w.upTo(30 * time.Second)) // races with the webhooks
	}
	if p.Totals.LateOrders {
		w.restartTotals(left)
	}

	for w.now < p.FaultsFor && *left > 0 && w.audit.violation == nil {
		w.Run(w.now + checkInterval)
	}

	// The buyers have left background work behind. Run for a random time longer, so that the shutdown
	// of App.Run interrupts that work in some simulations but not in others.
	if p.Serve {
		w.Run(min(w.now+w.upTo(20*time.Second), p.FaultsFor))
	}
	faultyCalls := w.calls
	w.heal()
	w.drain(p.HealFor, left)
	return w.result(faultyCalls), nil
}

// result collects the outcome of the finished simulation. faultyCalls is the number of calls that
// were made before fault injection stopped.
func (w *World) result(faultyCalls int) Result {
	r := Result{
		Seed:        w.options.Seed,
		Hash:        w.trace.Hash(),
		Steps:       w.steps,
		Calls:       w.calls,
		FaultyCalls: faultyCalls,
		Payments:    len(w.audit.intents),
		Counts:      w.counts,
		Violation:   w.audit.violation,
	}
	// Callers keep many results, so a result must not retain its world.
	if r.Violation != nil {
		r.Hits = w.hits
	}
	if w.options.KeepTrace {
		r.Trace = new(w.trace)
	}
	return r
}

// checkInterval is how often, in virtual time, a simulation checks whether it has finished or found
// a violation. [World.drain] starts with this interval and doubles it after each check.
const checkInterval = 250 * time.Millisecond

// drain runs the simulation until all work is finished, or until timeout has passed since the last
// active client finished, and then checks the invariants of the final state.
func (w *World) drain(timeout time.Duration, active *int) {
	step, deadline := checkInterval, w.now+timeout
	for w.audit.violation == nil && w.now < deadline {
		w.Run(w.now + step)
		step = min(2*step, 32*time.Second)

		// After a loss of commits, the service may hold payments and refunds instead of retrying them.
		// They keep what they have reserved, such as a refund's amount. The ledger is therefore final
		// only once an operator has resolved them.
		if !w.hasOperator && w.audit.anyHeld() {
			w.startOperator()
		}

		if *active > 0 {
			deadline = w.now + timeout
		} else if w.settled() {
			break
		}
	}

	if w.audit.violation == nil {
		w.audit.checkFinal()
	}
	if w.audit.violation == nil && len(w.audit.intents) > 0 {
		w.checkBalances()
	}
}

// bootAll starts the plan's nodes. If the plan has two Regions, it also starts the second Region's
// nodes, and schedules the first Region's failure and the moves of merchants, if any.
func (w *World) bootAll(p Plan) error {
	names := slices.Concat(
		numbered("api", p.APIs),
		[]string{"resolver-1", "notifier-1", "totals-1"},
		numbered("relay", p.Relays),
		numbered("w", p.Workers),
	)
	if err := w.Boot(0, true, names...); err != nil || p.Regions == nil {
		return err
	}
	if p.Regions.FailsAt > 0 {
		w.After(p.Regions.FailsAt, w.FailHome)
	}
	if p.Regions.Route {
		w.moveMerchants()
	}
	return w.Boot(1, true, "api R2", "relay R2", "w R2")
}

// numbered returns n node names, such as "api-1" and "api-2".
func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("%s-%d", prefix, i+1))
	}
	return names
}

// sendBuyers starts the buyers and returns a counter of those still active.
func (w *World) sendBuyers(p Plan) *int {
	left := p.Buyers
	for i := range p.Buyers {
		b := newBuyer(w, "u"+string(rune('1'+i)), p.IntentsEach, p.Behavior)
		for k, intent := range b.Intents {
			if p.SameKeys {
				intent.Key = "same-key-" + string(rune('a'+k))
			}
			w.audit.watch(intent)
		}
		for _, m := range w.options.Mutants {
			if m.Buyer != nil {
				m.Buyer(b)
			}
		}

		w.Go(b.p, w.upTo(3*time.Second), func() {
			b.run()
			left--
		})
	}
	return &left
}

// heal stops the injection of random faults. Messages and commits that were lost stay lost.
func (w *World) heal() {
	w.faulty, w.healed, w.healedAt = false, true, w.now
	w.balancer.offset, w.balancer.drift = 0, 0
	w.core.ClearFaults()
	if w.options.Serve {
		w.stopServing()
	}
}
