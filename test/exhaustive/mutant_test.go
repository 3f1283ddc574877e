package exhaustive

// This file is the part of ./mutate that runs inside the test.

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var mutantList = flag.String("mutants", "", "set by ./mutate: the numbers of the mutants to run")

// mutation is set by ./mutate, which compiles every mutant into the engine.
var mutation struct {
	// enable switches to the mutant with that number, or to none if it is negative.
	enable func(mutant int)

	// differed returns the mutants that would have changed a decision since its last call, if none is enabled.
	differed func() []int
}

// telling lists the settings that find most mutants. They go first, so that the others have fewer to try.
var telling = []string{"within-lookup-do", "upto-blind-start", "never-lag-deadline", "job-blind-deadline", "upto-lookup-do"}

// TestMutants_AreFound prints a line for each mutant as soon as its fate is known.
func TestMutants_AreFound(t *testing.T) { // not parallel, because a mutant is global
	if mutation.enable == nil {
		t.Skip("go run ./test/exhaustive/mutate runs this test; it must set -mutants and -overlay")
	}
	var alive []int
	for field := range strings.SplitSeq(*mutantList, ",") {
		alive = append(alive, must(strconv.Atoi(field)))
	}

	others := slices.DeleteFunc(allSettings(), func(name string) bool { return slices.Contains(telling, name) })
	reached := map[int]bool{}
	for faults := 1; faults <= 2; faults++ {
		for _, name := range slices.Concat(telling, others) {
			s := parseSetting(name)
			base := runOriginal(t, s, faults)

			alive = slices.DeleteFunc(alive, func(mutant int) bool {
				if !base.anywhere[mutant] {
					return false
				}
				reached[mutant] = true
				harm := base.findHarm(mutant, s, faults)
				if harm != "" {
					fmt.Println("mutant", mutant, "found", harm)
				}
				return harm != ""
			})
			fmt.Printf("%s, %d faults: %d mutants are left\n", name, faults, len(alive))
		}
	}

	for _, mutant := range alive {
		if reached[mutant] {
			fmt.Println("mutant", mutant, "survived")
		} else {
			fmt.Println("mutant", mutant, "unreached")
		}
	}
}

// original has the mutants that would have changed a decision of the original engine.
type original struct {
	bySequence map[string][]int
	anywhere   map[int]bool
}

func runOriginal(t *testing.T, s setting, faults int) original {
	o := original{map[string][]int{}, map[int]bool{}}
	mutation.enable(-1)

	// In a shared run, a sequence also gets the mutants of the inert ones before it. That is only wasteful.
	e := &exploration{faults: faults}
	e.observe = func(w *world, shared []sequence) {
		mutants := mutation.differed()
		for _, s := range append(shared, w.sequence) {
			o.bySequence[s.String()] = mutants
		}
		for _, mutant := range mutants {
			o.anywhere[mutant] = true
		}
	}
	if len(e.run(s).harms) > 0 {
		t.Fatalf("%s breaks a rule without a mutant", s)
	}
	return o
}

// findHarm returns the first sequence that breaks a rule under the mutant, or "". It skips each complete
// sequence in which the mutant changes no decision, because that runs exactly as in the original.
func (o original) findHarm(mutant int, s setting, faults int) (harm string) {
	defer func() {
		if value := recover(); value != nil {
			harm = "a panic: " + strings.ReplaceAll(fmt.Sprint(value), "\n", " ")
		}
	}()
	mutation.enable(mutant)

	e := &exploration{faults: faults, stopAt: func(v verdict) bool { return v.rule != "" }}
	e.wants = func(s sequence) bool {
		mutants, known := o.bySequence[s.String()]
		return len(s.faults) < faults || !known || slices.Contains(mutants, mutant)
	}
	for rule, found := range e.run(s).harms { // there is at most one
		return fmt.Sprintf("%s: %s", found.shortest, rule)
	}
	return ""
}
