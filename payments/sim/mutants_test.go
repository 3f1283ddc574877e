package sim

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// shortMutants show in a short run that the auditor can fail.
var shortMutants = []string{"fingerprint", "derived-psp-key", "outbox-in-tx", "inbox"}

func TestMutants_AreCaught(t *testing.T) {
	t.Parallel()
	for _, mutant := range mutants {
		t.Run(mutant.Name, func(t *testing.T) {
			t.Parallel()
			if testing.Short() && !slices.Contains(shortMutants, mutant.Name) {
				t.Skip("it searches many seeds; set -short=false")
			}

			seed, v := firstViolation(t, mutant, 1000)
			if v == nil {
				t.Fatalf("no violation in 1,000 seeds, want one of %v", mutant.Violations)
			}
			if !slices.Contains(mutant.Violations, v.Rule) {
				t.Errorf("got %v, want one of %v", v, mutant.Violations)
			}
			again := runWith(t, seed, mutant)
			if again.Violation == nil || *again.Violation != *v {
				t.Errorf("rerun of the same seed: got %v, want %v", again.Violation, v)
			}

			// This is the control: with the safeguard on, the same plans must cause no violation.
			if mutant.Plan != nil {
				control := Mutant{Plan: mutant.Plan}
				if v := runWith(t, seed, control).Violation; v != nil {
					t.Errorf("with the safeguard on: %v", v)
				}
				if _, v := firstViolation(t, control, seeds(10)); v != nil {
					t.Errorf("with the safeguard on: %v", v)
				}
			}
			t.Logf("| %s | %s | %s | %d |", mutant.Name, mutant.Description, v.Rule, seed)
		})
	}
}

// firstViolation runs up to limit seeds and returns the first violation.
func firstViolation(t *testing.T, mutant Mutant, limit uint64) (uint64, *Violation) {
	for seed := uint64(1); seed <= limit; seed++ {
		if r := runWith(t, seed, mutant); r.Violation != nil {
			return seed, r.Violation
		}
	}
	return 0, nil
}

func runWith(t *testing.T, seed uint64, mutants ...Mutant) Result {
	t.Helper()
	p := PlanOf(seed)
	p.Mutants = mutants
	r, err := Run(p)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// This is the control for the mutants that filter rows.
func TestRowFilter_EmptyIsSafe(t *testing.T) {
	t.Parallel()
	empty := Mutant{Rows: func(func() time.Time) RowFilter { return RowFilter{} }}
	if _, v := firstViolation(t, empty, seeds(20)); v != nil {
		t.Error(v)
	}
}

// A mutant that simply broke the service would be caught for the wrong reason.
func TestMutants_PassWithoutFaults(t *testing.T) {
	t.Parallel()
	for _, m := range mutants {
		m.Plan = nil
		p := paymentScenario(1, false)
		p.Mutants, p.NoWebhooks = []Mutant{m}, true
		p.Behavior = Behavior{Refund: 1, Refunding: RefundPart}

		if r, err := Run(p); err != nil || r.Violation != nil || r.Counts.Refunds != 1 {
			t.Errorf("%s: got %v, %v and %d refunds, want a clean run with 1", m.Name, r.Violation, err, r.Counts.Refunds)
		}
	}
}

func TestMutants_Combine(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it searches many seeds; set -short=false")
	}

	// Each of these wraps the database and has a distinct violation, so none can mask another.
	var combined []Mutant
	missing := map[string]bool{}
	for _, name := range []string{"fingerprint", "pointer", "inbox", "outbox-in-tx"} {
		m, err := MutantOf(name)
		if err != nil {
			t.Fatal(err)
		}
		combined = append(combined, m)
		missing[m.Violations[0]] = true
	}

	for seed := uint64(1); seed <= 1000 && len(missing) > 0; seed++ {
		if v := runWith(t, seed, combined...).Violation; v != nil {
			delete(missing, v.Rule)
		}
	}
	if len(missing) > 0 {
		t.Errorf("violations never found: %v", missing)
	}

	if runWith(t, 1, slices.Clone(mutants)...).Violation == nil {
		t.Error("no violation with every safeguard disabled")
	}
}

// Too small a margin only lets two attempts overlap. Fencing still stops the slower one from
// writing, and the processor key prevents a second charge.
func TestLeaseMargin_NotNeededForSafety(t *testing.T) {
	t.Parallel()
	mutant, err := MutantOf("lease-margin")
	if err != nil {
		t.Fatal(err)
	}
	if seed, v := firstViolation(t, Mutant{Plan: mutant.Plan, Config: mutant.Config}, seeds(50)); v != nil {
		t.Errorf("seed %d: %v", seed, v)
	}
}

func TestMutantOf_FindsEveryMutant(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	for _, mutant := range mutants {
		if seen[mutant.Name] || mutant.Description == "" || len(mutant.Violations) == 0 {
			t.Errorf("mutant %q is duplicated or incomplete", mutant.Name)
		}
		seen[mutant.Name] = true
		if got, err := MutantOf(mutant.Name); err != nil || got.Name != mutant.Name {
			t.Errorf("MutantOf(%q): got %q, %v", mutant.Name, got.Name, err)
		}
	}
	_, err := MutantOf("no-such-rule")
	for _, rule := range mutantNames() {
		if err == nil || !strings.Contains(err.Error(), rule) {
			t.Errorf("got %v, want it to list %s", err, rule)
		}
	}
}
