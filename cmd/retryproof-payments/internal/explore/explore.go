// Package explore implements "retryproof-payments explore", which simulates the payment service
// under random faults. If a simulation violates a guarantee, it reduces the faults to a minimal set
// that still does.
package explore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/payments/sim"
)

// Command holds the flags of the explore command.
type Command struct {
	Seeds      *int     `group:"Simulation:" placeholder:"1000" help:"Number of simulations."`
	From       uint64   `group:"Simulation:" default:"1" help:"First seed. Each further simulation uses the next one, and a seed always gives the same result."`
	KeepGoing  bool     `group:"Execution:" name:"keep-going" help:"Continue after a violation."`
	Store      string   `group:"Execution:" type:"address" default:"memory" help:"memory, sqlite, or the postgres:// URL of an empty database."`
	Without    []string `group:"Simulation:" placeholder:"SAFEGUARD" help:"Safeguards to disable, such as inbox. Any also disables the guard of one live payment per order. An unknown name prints the valid ones."`
	Exhaustive bool     `group:"Simulation:" help:"Inject one fault at each I/O call of fixed scenarios. Excludes --seeds, --twice and --store."`
	Twice      bool     `group:"Execution:" help:"Run every simulation twice, to check determinism."`
	Workers    int      `group:"Execution:" default:"2" help:"Concurrent simulations; always 1 on PostgreSQL."`
	Timeline   bool     `group:"Execution:" help:"Print every event that led to a violation, instead of only the faults."`
	cli.FormatFlag
}

// Report summarizes all simulations of one explore command. --format json prints it.
type Report struct {
	Seeds      int             `json:"seeds"`
	Steps      uint64          `json:"steps"`
	Payments   int             `json:"payments"`
	Violations []sim.Violation `json:"violations"`
	Counts     sim.Counts      `json:"counts"`
	Seconds    float64         `json:"seconds"`
	Store      string          `json:"store"`
	Without    []string        `json:"without"`
	// Hash combines the hashes of all simulations' event traces, in seed order. Equal hashes show
	// that two invocations behaved identically.
	Hash string `json:"hash"`
}

// Run runs the fault-injection simulations and prints a report. It returns an error if one of them
// violates a guarantee, for example by charging a card twice.
func (c *Command) Run(ctx context.Context, out cli.Output) error {
	if err := c.check(); err != nil {
		return cli.Misuse(err)
	}
	var mutants []sim.Mutant
	for _, name := range c.Without {
		t, err := sim.MutantOf(name)
		if err != nil {
			return cli.Misuse(err)
		}
		mutants = append(mutants, t)
	}

	// Simulations allocate heavily but retain little, so trade memory for fewer collections.
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	if c.Exhaustive {
		return c.exhaust(ctx, out, mutants)
	}

	began := time.Now()
	results, err := c.explore(ctx, out, mutants)
	if err != nil {
		return err
	}
	report := c.report(results, time.Since(began))
	if err := c.print(out, report); err != nil {
		return err
	}
	return c.conclude(out, results, mutants, report)
}

// Help returns the long description for --help.
func (c *Command) Help() string {
	return "Exits with 1 if a simulation violates a guarantee, even if --without has disabled a safeguard. " +
		"Also exits with 1 if 1000 or more simulations with all safeguards enabled " +
		"leave some kind of fault or recovery untested."
}

// check returns an error for an invalid flag value, or for a combination of flags in which one
// would be ignored.
func (c *Command) check() error {
	switch {
	case c.seeds() < 1:
		return fmt.Errorf("--seeds %d must be 1 or more", c.seeds())
	case c.Workers < 1:
		return fmt.Errorf("--workers %d must be 1 or more", c.Workers)
	case c.Exhaustive && c.Seeds != nil:
		return errors.New("--exhaustive cannot be combined with --seeds; use --from to choose its seed")
	case c.Exhaustive && c.Twice:
		return errors.New("--exhaustive cannot be combined with --twice")
	case c.Exhaustive && c.Store != "memory":
		return errors.New("--exhaustive cannot be combined with --store; it always runs in memory")
	case c.Timeline && (c.Exhaustive || c.Format == "json"):
		return errors.New("--timeline cannot be combined with --exhaustive or --format json")
	}
	return nil
}

func (c *Command) plan(seed uint64, mutants []sim.Mutant) sim.Plan {
	p := sim.PlanOf(seed)
	p.Mutants = mutants
	return p
}

// seeds returns the number of simulations to run: --seeds, or 1000 by default.
func (c *Command) seeds() int {
	if c.Seeds == nil {
		return 1000
	}
	return *c.Seeds
}

// cleanSummary returns the report's last line for when no simulation violated a guarantee. If
// --without disabled a safeguard, a violation was expected, so the line says that it was not found
// in tried, a description of the simulations that ran.
func (c *Command) cleanSummary(tried string) string {
	if len(c.Without) == 0 {
		return "no violations found"
	}
	return fmt.Sprintf("expected violation NOT found without %s (disabled by --without) in %s",
		strings.Join(c.Without, " and "), tried)
}

// explore runs one simulation per random seed, concurrently, and returns the results in seed order.
// Without --keep-going, it stops at the first violation of a guarantee.
func (c *Command) explore(ctx context.Context, out cli.Output, mutants []sim.Mutant) ([]sim.Result, error) {
	workers := min(c.Workers, c.seeds())
	if open.IsPostgres(c.Store) {
		workers = 1
	}
	results := make([]sim.Result, c.seeds())
	progress := time.Tick(5 * time.Second)
	var next atomic.Int64
	var found atomic.Bool
	all, running := errgroup.WithContext(ctx)
	for range workers {
		all.Go(func() error {
			w, err := openWorlds(ctx, c.Store)
			if err != nil {
				return err
			}
			defer w.Close()

			// Every claimed seed runs to completion, so the results have no gaps.
			for running.Err() == nil && !found.Load() {
				i := int(next.Add(1)) - 1
				if i >= len(results) {
					break
				}
				if results[i], err = c.runSeed(ctx, w, c.From+uint64(i), mutants); err != nil {
					return err
				}
				if results[i].Violation != nil && !c.KeepGoing {
					found.Store(true)
				}
				select {
				case <-progress:
					fmt.Fprintf(out.Stderr, "… %d of %d seeds simulated\n", i, len(results))
				default:
				}
			}
			return ctx.Err()
		})
	}
	err := all.Wait()
	if found.Load() { // drop the seeds after the first violation, which only some workers may have run
		results = results[:1+slices.IndexFunc(results, func(r sim.Result) bool { return r.Violation != nil })]
	}
	return results, err
}

// runSeed runs the simulation for one random seed. With --twice, it runs it again and returns an
// error if the two event traces differ.
func (c *Command) runSeed(ctx context.Context, w worlds, seed uint64, mutants []sim.Mutant) (sim.Result, error) {
	r, err := w.runPlan(ctx, c.plan(seed, mutants))
	if err != nil || !c.Twice {
		return r, err
	}
	again, err := w.runPlan(ctx, c.plan(seed, mutants))
	if err == nil && again.Hash != r.Hash {
		err = fmt.Errorf("seed %d is not deterministic: trace hashes %s and %s differ", seed, r.Hash, again.Hash)
	}
	return r, err
}

// report sums up the results of the simulations, which took the given time in total.
func (c *Command) report(results []sim.Result, took time.Duration) Report {
	r := Report{
		Seeds:      len(results),
		Seconds:    took.Seconds(),
		Store:      cli.Redacted(c.Store),
		Violations: []sim.Violation{},
		Without:    append([]string{}, c.Without...),
	}

	hash := fnv.New64a()
	for _, result := range results {
		r.Steps += result.Steps
		r.Payments += result.Payments
		r.Counts.Add(result.Counts)
		fmt.Fprint(hash, result.Hash)
		if result.Violation != nil {
			r.Violations = append(r.Violations, *result.Violation)
		}
	}
	r.Hash = fmt.Sprintf("%016x", hash.Sum64())
	return r
}

func (c *Command) print(out cli.Output, r Report) error {
	if c.Format == "json" {
		return out.JSON(r)
	}

	rate := float64(r.Payments) / max(r.Seconds, 1e-9)
	fmt.Fprintf(out.Stdout, "%d seeds on %s: %d payments, %d steps in %.1f s (%.0f payments/s), trace %s\n",
		r.Seeds, r.Store, r.Payments, r.Steps, r.Seconds, rate, r.Hash)

	counts, err := json.Marshal(r.Counts)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out.Stdout, "coverage: %s\n", strings.Trim(string(counts), "{}"))
	return err
}

// conclude prints an explanation for each simulation that violated a guarantee, and returns an
// error if any did. It also returns an error for incomplete coverage: if some kind of fault never
// occurred in 1000 or more simulations with all safeguards on.
func (c *Command) conclude(out cli.Output, results []sim.Result, mutants []sim.Mutant, r Report) error {
	if len(r.Violations) == 0 {
		if missing := r.Counts.Missing(); len(missing) > 0 && r.Seeds >= 1000 && len(mutants) == 0 {
			return fmt.Errorf("explore: no violations, but coverage is incomplete; the simulations never exercised: %s",
				strings.Join(missing, ", "))
		}
		if c.Format == "text" {
			fmt.Fprintln(out.Stdout, c.cleanSummary(fmt.Sprintf("%d seeds; try more --seeds or a different --from", r.Seeds)))
		}
		return nil
	}
	for _, result := range results {
		if result.Violation != nil && c.Format == "text" {
			if err := c.explain(out, result, mutants); err != nil {
				return err
			}
		}
	}
	first := r.Violations[0]
	return fmt.Errorf("explore: %d of %d seeds have a violation; first: %v; reproduce with: %s",
		len(r.Violations), r.Seeds, first, c.command(first.Seed))
}

// command returns the command line that repeats the simulation with the given random seed.
func (c *Command) command(seed uint64) string {
	s := fmt.Sprintf("retryproof-payments explore --from %d --seeds 1", seed)
	if c.Store != "memory" {
		s += " --store " + cli.Redacted(c.Store)
	}
	for _, name := range c.Without {
		s += " --without " + name
	}
	return s
}

// explain minimizes a failing simulation: it removes injected faults for as long as a guarantee is
// still violated. It prints the remaining faults and, with --timeline, every event.
func (c *Command) explain(out cli.Output, r sim.Result, mutants []sim.Mutant) error {
	const maxRuns = 400 // simulations to spend on minimizing
	s := sim.Shrink(c.plan(r.Seed, mutants), r, maxRuns)
	faults, err := s.Faults()
	if err != nil {
		return err
	}
	fmt.Fprintf(out.Stdout, "\n%v\n", s.Result.Violation)
	if *s.Result.Violation != *r.Violation {
		fmt.Fprintf(out.Stdout, "before minimizing: %v\n", r.Violation)
	}

	fmt.Fprintf(out.Stdout, "minimized to %d of %d faults that still cause the violation (in %d runs):\n",
		s.FaultsAfter, s.FaultsBefore, s.Runs)
	number := map[int]string{} // each fault's label in the timeline, by the number of its event
	for i, f := range faults {
		if number[f.Event.N] == "" { // an event with several faults gets the first one's number
			number[f.Event.N] = fmt.Sprintf("%d.", i+1)
		}
		line := fmt.Sprintf("%s %s: %s", f.Event.Process, f.Event.Op, f.Event.Outcome)
		if f.Late > 0 {
			line += fmt.Sprintf(", %.6f s late", f.Late.Seconds())
		}
		if f.Event.Subject != "" {
			line += " (" + f.Event.Subject + ")"
		}
		fmt.Fprintf(out.Stdout, "  %2d. at %.6f s: %s\n", i+1, f.Event.At.Seconds(), line)
	}

	events := s.Timeline(faults)
	if !c.Timeline {
		_, err = fmt.Fprintf(out.Stdout, "see all %d events with: %s --timeline\n", len(events), c.command(r.Seed))
		return err
	}

	fmt.Fprintln(out.Stdout, "timeline in virtual seconds, with the faults numbered:")
	for _, e := range events {
		fmt.Fprintf(out.Stdout, "%4s %v\n", number[e.N], e)
	}
	_, err = fmt.Fprintf(out.Stdout, "reproduce with: %s\n", c.command(r.Seed))
	return err
}

// exhaust implements --exhaustive: it simulates fixed payment, refund and failover scenarios,
// trying each kind of fault at every I/O call in turn, and prints the result.
func (c *Command) exhaust(ctx context.Context, out cli.Output, mutants []sim.Mutant) error {
	began := time.Now()
	e, err := sim.Exhaust(c.From, mutants, func(e sim.ExhaustiveResult) bool {
		return ctx.Err() != nil || len(e.Violations) > 0 && !c.KeepGoing
	})
	if err := cmp.Or(err, ctx.Err()); err != nil {
		return err
	}

	r := Report{
		Seeds:      e.Runs,
		Payments:   e.Runs,
		Violations: append([]sim.Violation{}, e.Violations...),
		Counts:     e.Counts,
		Seconds:    time.Since(began).Seconds(),
		Store:      "memory",
		Without:    append([]string{}, c.Without...),
	}
	if c.Format == "json" {
		err = out.JSON(r)
	} else {
		// e.Calls has two counts for each scenario: without and with a lost response.
		for i, scenario := range []string{"payment", "refund", "failover"} {
			fmt.Fprintf(out.Stdout, "%s scenario: %d I/O calls, or %d when a card processor response is lost\n",
				scenario, e.Calls[2*i], e.Calls[2*i+1])
		}
		fmt.Fprintln(out.Stdout, "faults injected at each I/O call: crash before it, crash after it, "+
			"lost response, rejection; in the failover scenario, a Region failure")
		fmt.Fprintf(out.Stdout, "%d runs in %.1f s\n", e.Runs, r.Seconds)
		if len(e.Violations) == 0 {
			tried := fmt.Sprintf("%d runs with one fault each; some violations need several faults, "+
				"so try without --exhaustive", e.Runs)
			fmt.Fprintln(out.Stdout, c.cleanSummary(tried))
		}
	}
	if err == nil && len(e.Violations) > 0 {
		err = fmt.Errorf("explore: %d runs have a violation; first: %v", len(e.Violations), e.Violations[0])
	}
	return err
}
