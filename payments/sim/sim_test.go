package sim

import (
	"flag"
	"math/rand/v2"
	"reflect"
	"runtime/debug"
	"testing"

	"github.com/retryproof/retryproof/store/memory"
)

var scale = flag.Uint64("scale", 1, "multiplies the number of seeds that must show no violation")

// seeds returns how many seeds a test runs that runs n by default. With -short, it is a tenth.
func seeds(n uint64) uint64 {
	if testing.Short() {
		n /= 10
	}
	return n * *scale
}

func TestMain(m *testing.M) {
	debug.SetGCPercent(800) // simulations allocate much and keep little
	m.Run()
}

func TestRun_NoViolations(t *testing.T) {
	t.Parallel()
	var counts Counts

	// The rarest paths may need more seeds, which a short run does without.
	needsMore := func() bool { return !testing.Short() && uncovered(counts) != nil }
	for seed := uint64(1); seed <= seeds(500) || needsMore(); seed++ {
		if seed > seeds(2000) {
			t.Fatalf("no seed has covered %v", uncovered(counts))
		}
		r, err := Run(PlanOf(seed))
		if err != nil {
			t.Fatal(err)
		}
		if r.Violation != nil {
			t.Error(r.Violation)
		}
		counts.Add(r.Counts)
	}
	t.Logf("%+v", counts)
}

// A short run does not check coverage, and would pass with an operator who is always rejected.
func TestRun_OperatorIsAcceptedAndRejected(t *testing.T) {
	t.Parallel()
	var counts Counts
	for seed := uint64(1); counts.Resolutions == 0 || counts.RejectedResolutions == 0; seed++ {
		if seed > 200 {
			t.Fatalf("got %+v, want accepted and rejected resolutions", counts)
		}
		p := PlanOf(seed)
		p.Operator = true
		r, err := Run(p)
		if err != nil || r.Violation != nil {
			t.Fatal(r.Violation, err)
		}
		counts.Add(r.Counts)
	}
}

func uncovered(counts Counts) (paths []string) {
	v := reflect.ValueOf(counts)
	for i := range v.NumField() {
		if v.Field(i).Int() == 0 {
			paths = append(paths, v.Type().Field(i).Name)
		}
	}
	return paths
}

func TestRun_IsDeterministic(t *testing.T) {
	t.Parallel()
	for seed := uint64(1); seed <= seeds(60); seed++ {
		first, err := Run(PlanOf(seed))
		if err != nil {
			t.Fatal(err)
		}

		// A different installation ID must not change the trace.
		p := PlanOf(seed)
		p.DB = memory.NewFrom(rand.NewPCG(seed, 0))
		second, err := Run(p)
		if err != nil {
			t.Fatal(err)
		}
		if got, want := second.Hash, first.Hash; got != want {
			t.Fatalf("seed %d: hash got %s, want %s", seed, got, want)
		}
	}
}

func TestExhaust_NoViolations(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it runs a simulation for every fault at every call; set -short=false")
	}

	e, err := Exhaust(1, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range e.Violations {
		t.Error(v)
	}

	want := 4*(e.Calls[0]+e.Calls[1]+e.Calls[2]+e.Calls[3]) + e.Calls[4] + e.Calls[5]
	if e.Runs != want || e.Calls[0] < 10 || e.Calls[2] < e.Calls[0]+10 || e.Calls[4] < e.Calls[0] {
		t.Errorf("got %d runs for calls %v, want %d", e.Runs, e.Calls, want)
	}
	if c := e.Counts; c.Voids == 0 || c.Refunds == 0 || c.RefundsResolved == 0 || c.RegionsFailed != e.Calls[4]+e.Calls[5] {
		t.Errorf("got %+v, want voids, recovered refunds and one Region failure per call", c)
	}
	t.Logf("%d calls, %d runs, %+v", e.Calls, e.Runs, e.Counts)
}

func TestRun_FailoverLosesNoAdjustment(t *testing.T) {
	t.Parallel()
	for seed := uint64(200); seed < 200+seeds(30); seed++ {
		p := PlanOf(seed)
		failingHome(&p)
		p.Behavior.Adjust = 1
		if r, err := Run(p); err != nil || r.Violation != nil {
			t.Error(r.Violation, err)
		}
	}
}

func TestRun_FinishesRareCases(t *testing.T) {
	t.Parallel()
	cases := map[string]uint64{
		"the check for lost commits outlasts a worker's handler": 551945950,
		"a buyer's late retry gets a 503":                        527040320,
		"a held refund has a conflict":                           527042358,
	}
	for name, seed := range cases {
		if r, err := Run(PlanOf(seed)); err != nil || r.Violation != nil {
			t.Error(name, r.Violation, err)
		}
	}
}
