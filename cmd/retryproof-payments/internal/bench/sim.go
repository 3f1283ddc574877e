package bench

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof-payments/internal/explore"
	"github.com/retryproof/retryproof/sim"
)

// simResult is the output of bench sim.
type simResult struct {
	Store     string  `json:"store"`
	Seeds     int     `json:"seeds"`
	Payments  int     `json:"payments"`
	PerSecond float64 `json:"per_second"`
	// Calls is the number of simulated I/O calls per payment, and Steps is the number of times per
	// payment that the simulator switches between tasks.
	Calls float64 `json:"calls_per_payment"`
	Steps float64 `json:"steps_per_payment"`
	// SwitchesPerSecond is a baseline: how often per second the simulator can switch to a task that
	// does no work. Ratio is the switch rate while simulating payments, divided by that baseline.
	SwitchesPerSecond float64 `json:"bare_switches_per_second"`
	Ratio             float64 `json:"ratio"`
	// HeapMiB is the size of the live Go heap after the last simulation.
	HeapMiB float64 `json:"heap_mib"`
}

// sim measures the speed of "retryproof-payments explore": it runs random fault simulations on one core for
// --duration.
func (c *Command) sim(ctx context.Context, out cli.Output) error {
	store := cmp.Or(c.Store, "memory")
	w, err := explore.OpenWorlds(ctx, store)
	if err != nil {
		return err
	}
	defer w.Close()
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	defer debug.SetGCPercent(debug.SetGCPercent(400))

	r := simResult{Store: cli.Redacted(store), SwitchesPerSecond: sim.MeasureSwitches(500_000)}
	var calls int
	var steps uint64
	began := time.Now()
	for seed := uint64(1); time.Since(began) < c.Duration && ctx.Err() == nil; seed++ {
		one, err := w.Run(ctx, seed, nil)
		if err != nil {
			return err
		}
		if one.Violation != nil {
			return fmt.Errorf("bench: %v", one.Violation)
		}
		r.Seeds++
		r.Payments += one.Payments
		calls += one.Calls
		steps += one.Steps
	}

	took := time.Since(began).Seconds()
	payments := float64(max(r.Payments, 1))
	r.PerSecond = float64(r.Payments) / took
	r.Calls = float64(calls) / payments
	r.Steps = float64(steps) / payments
	r.Ratio = float64(steps) / took / r.SwitchesPerSecond
	r.HeapMiB = heap() / (1 << 20)
	if c.Format == "json" {
		return out.JSON(r)
	}

	_, err = fmt.Fprintf(out.Stdout, "sim on %s, one core: %.0f payments/s over %d simulation runs "+
		"(%.0f I/O calls and %.0f task switches per payment); "+
		"a task that only yields reaches %.1f million switches/s, and the runs reached %.2f of that rate; "+
		"%.0f MiB live heap\n",
		r.Store, r.PerSecond, r.Seeds, r.Calls, r.Steps, r.SwitchesPerSecond/1e6, r.Ratio, r.HeapMiB)
	return err
}
