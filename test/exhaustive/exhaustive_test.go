package exhaustive

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

var (
	maxFaults = flag.Int("faults", 0, "faults in a sequence; by default 2, and with -short 1 outside the commonest settings")
	replay    = flag.String("replay", "", "run only this sequence, and tell its story")
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(1600) // a run keeps almost nothing of what it allocates
	os.Exit(m.Run())
}

func TestFaults_EveryShortSequenceKeepsTheRules(t *testing.T) {
	t.Parallel()
	if *replay != "" {
		s := parseSequence(*replay)
		if play(s, false, false).judge().rule != "" {
			t.Fail()
		}
		t.Log(report(s))
		return
	}

	for _, name := range allSettings() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faults := 2
			if *maxFaults > 0 {
				faults = *maxFaults
			} else if testing.Short() && !slices.Contains(commonest, name) {
				faults = 1
			}

			found := explore(parseSetting(name), faults, "")
			t.Logf("%d sequences of up to %d faults; exceptions: %v", found.sequences, faults, found.excused)
			for _, rule := range []string{tooManyEffects, wrongState, notEnded} {
				if harm := found.harms[rule]; harm != nil {
					t.Errorf("%d sequences break this rule, and the shortest is:\n%s", harm.count, report(harm.shortest))
				}
			}
		})
	}
}

// findings are the results of all the sequences of one setting.
type findings struct {
	stopAt    string
	sequences int
	harms     map[string]*harm // by rule
	excused   map[string]int   // by exception
}

type harm struct {
	count    int
	shortest sequence
}

// explore runs every sequence of up to the given number of faults. It extends none that breaks a rule.
// If stopAt names a rule, it stops once a sequence has broken that.
func explore(s setting, faults int, stopAt string) *findings {
	found := &findings{stopAt: stopAt, harms: map[string]*harm{}, excused: map[string]int{}}
	found.visit(sequence{setting: s}, faults)
	return found
}

func (found *findings) visit(s sequence, faults int) {
	if found.harms[found.stopAt] != nil {
		return
	}
	defer func() {
		if value := recover(); value != nil {
			panic(fmt.Sprintf("%v\nin -replay=%s", value, s))
		}
	}()

	w := play(s, len(s.faults) < faults, false)
	if len(w.ahead) > 0 {
		panic("the run is not deterministic: it has not reached the point of its last fault")
	}
	found.sequences++

	v := w.judge()
	if v.exception != "" {
		found.excused[v.exception]++
	}
	if v.rule == "" {
		for _, next := range w.options {
			found.visit(sequence{s.setting, append(slices.Clip(s.faults), next)}, faults)
		}
		return
	}

	if found.harms[v.rule] == nil {
		found.harms[v.rule] = &harm{shortest: s}
	}
	h := found.harms[v.rule]
	h.count++
	if len(s.faults) < len(h.shortest.faults) {
		h.shortest = s
	}
}

// report runs s again, and tells what happens in it.
func report(s sequence) string {
	w := play(s, false, true)
	v := w.judge()
	outcome := "keeps every rule"
	if v.rule != "" {
		outcome = "has " + v.rule + ": " + v.detail
	} else if v.exception != "" {
		outcome = "falls under the exception: " + v.exception
	}

	return fmt.Sprintf("%s %s\n%s\nTo replay it: go test ./test/exhaustive -v -run EveryShortSequence -replay=%s",
		s.setting, outcome, strings.Join(w.story, "\n"), s)
}

// Each control breaks an assumption of the library, so the oracle must find harm.
func TestOracle_FindsEachKindOfHarm(t *testing.T) {
	t.Parallel()
	for _, control := range []struct {
		flaw          flaw
		setting, rule string
	}{
		{slowSearch, "never-lag-start", tooManyEffects},
		{slowSearch, "never-lag-do", wrongState},
		{forgetsKeys, "within-blind-do", tooManyEffects},
		{falseNoEffect, "never-blind-ensure", tooManyEffects},
		{falseNoEffect, "never-blind-do", wrongState},
		{falseSuccess, "job-blind-start", wrongState},
		{brokenSearch, "never-lookup-start", notEnded},
	} {
		s := parseSetting(control.setting)
		s.flaw = control.flaw
		harm := explore(s, 1, control.rule).harms[control.rule]
		if harm == nil {
			t.Errorf("%s: if %s, no sequence has %s", s, control.flaw, control.rule)
			continue
		}

		parsed := parseSequence(harm.shortest.String())
		parsed.setting.flaw = control.flaw
		if got, want := report(parsed), report(harm.shortest); got != want || !strings.Contains(got, control.rule) {
			t.Errorf("the replay is:\n%s\nwant:\n%s", got, want)
		}
	}
}

func TestExceptions_AreThoseOfTheGuarantees(t *testing.T) {
	t.Parallel()
	page := string(must(os.ReadFile("../../docs/reference/guarantees.md")))
	_, table, _ := strings.Cut(page, "\n| Exception |")
	table, _, _ = strings.Cut(table, "\n\n")

	var documented []string
	for _, match := range regexp.MustCompile(`(?m)^\| (\w[^|]*) \|`).FindAllStringSubmatch(table, -1) {
		documented = append(documented, strings.ToLower(match[1]))
	}
	if !slices.Equal(documented, exceptions) {
		t.Errorf("the guarantees list the exceptions %q, want %q", documented, exceptions)
	}
}
