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
	"time"
)

var (
	maxFaults = flag.Int("faults", 0, "faults in a sequence; by default 2, and with -short 1 outside the commonest settings")
	sample    = flag.Int("sample", 1, "add the last fault to only one in this many sequences")
	replay    = flag.String("replay", "", "run only this sequence, and tell its story")
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(1600) // a run keeps almost nothing of what it allocates
	os.Exit(m.Run())
}

func TestFaults_EveryShortSequenceKeepsTheRules(t *testing.T) {
	t.Parallel()
	if *replay != "" {
		story, v := report(parseSequence(*replay))
		t.Log(story)
		if v.rule != "" {
			t.Fail()
		}
		return
	}

	for _, name := range allSettings() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := &exploration{faults: 2}
			if *maxFaults > 0 {
				e.faults = *maxFaults
			} else if testing.Short() && !slices.Contains(commonest, name) {
				e.faults = 1
			}
			if *sample > 1 {
				e.wants = func(s sequence) bool { return len(s.faults) != e.faults-1 || s.hash()%*sample == 0 }
			}

			began := time.Now()
			e.run(parseSetting(name))
			t.Logf("%s: %d sequences of up to %d faults (%d inert) in %.1f s; exceptions: %v",
				name, e.sequences, e.faults, e.inert, time.Since(began).Seconds(), e.excused)

			for _, rule := range []string{tooManyEffects, wrongState, notEnded} {
				if harm := e.harms[rule]; harm != nil {
					story, _ := report(harm.shortest)
					t.Errorf("%d sequences break this rule, and the shortest is:\n%s", harm.count, story)
					t.Logf("the first of them: %s", harm.first)
				}
			}
		})
	}
}

// report runs s again, and tells what happens in it.
func report(s sequence) (string, verdict) {
	w := newWorld(s)
	w.tell = true
	w.play()

	v := w.judge()
	outcome := "keeps every rule"
	if v.rule != "" {
		outcome = "has " + v.rule + ": " + v.detail
	} else if v.exception != "" {
		outcome = "falls under the exception: " + v.exception
	}

	return fmt.Sprintf("%s %s\n%s\nTo replay it: go test ./test/exhaustive -v -run EveryShortSequence -replay=%s",
		s.setting, outcome, strings.Join(w.story, "\n"), s), v
}

// A run that has undone inert faults must end exactly as the replay of its sequence does.
func TestExploration_SharedRunsEndLikeTheirReplays(t *testing.T) {
	t.Parallel()
	for _, name := range allSettings() {
		endings := func(unchained bool) (all []string) {
			e := &exploration{faults: max(*maxFaults, 1), unchained: unchained}
			e.wants = func(s sequence) bool { return len(s.faults) != e.faults-1 || s.hash()%*sample == 0 }
			e.observe = func(w *world, _ []sequence) {
				if !w.inert {
					all = append(all, fmt.Sprintln(w.sequence, w.point, w.clock.Now(), w.bank.sent, w.version, w.record().State, w.judge()))
				}
			}
			e.run(parseSetting(name))
			return all
		}

		shared, replayed := endings(false), endings(true)
		for _, ending := range replayed {
			if !slices.Contains(shared, ending) {
				t.Errorf("no shared run ends like this replay: %s", ending)
			}
		}
		if testing.Short() {
			return
		}
	}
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
		e := &exploration{faults: 1, stopAt: func(v verdict) bool { return v.rule == control.rule }}
		harm := e.run(s).harms[control.rule]
		if harm == nil {
			t.Errorf("%s: if %s, no sequence has %s", s, control.flaw, control.rule)
			continue
		}

		parsed := parseSequence(harm.shortest.String())
		parsed.setting.flaw = control.flaw
		want, _ := report(harm.shortest)
		if got, v := report(parsed); got != want || v.rule != control.rule {
			t.Errorf("the replay is:\n%s\nwant:\n%s", got, want)
		}
	}
}

// These have caused harm, and have more faults than the other tests try by default.
func TestFaults_FormerHarmStaysFixed(t *testing.T) {
	t.Parallel()
	for _, former := range []struct {
		setting string
		faults  []fault
	}{
		{"upto-blind-start", []fault{declined, longStall, lostReply}},
		{"within-blind-do", []fault{stalledCall, lostReply, rejected}},
		{"upto-blind-start", []fault{failover.with("2"), shortStall, failover.with("2")}},
		{"never-blind-start", []fault{failover.with("0"), deploy, operator.with("nothing-lost")}},
		{"within-blind-start", []fault{lostReply, deploy, rejected}},
		{"within-blind-do", []fault{shortStall, failover, lostReply}},
		{"upto-blind-start", []fault{lostReply, declined, webhook}},
		{"upto-blind-start", []fault{lostReply, deploy, declined}},
		{"never-blind-start", []fault{longStall, operator.with("call-again"), lostReply}},
		{"never-blind-start", []fault{longStall, failover, operator.with("call-again")}},
		{"never-lag-start", []fault{longStall, shortStall, failover.with("2")}},
		{"upto-lookup-start", []fault{deploy.with("upto-lag"), failover, stalledCall}},
		{"upto-blind-do", []fault{lostReply, failover, clientRetry}},
		{"upto-blind-start", []fault{failover.with("2"), failover.with("2"), operator.with("retry")}},
	} {
		for _, harm := range only(former.faults).run(parseSetting(former.setting)).harms {
			story, _ := report(harm.shortest)
			t.Error(story)
		}
	}
}

// The oracle must still demand an end if the failover has kept the statement.
func TestMove_NeedsAnOperatorOnlyIfItsStatementIsLost(t *testing.T) {
	t.Parallel()
	runs := map[bool]int{}
	e := only([]fault{failover + "=1", operator + "=moved", failover})
	e.observe = func(w *world, _ []sequence) {
		if w.inert || w.had[failover] < 2 || w.record().State == "" {
			return
		}
		runs[w.moveLost]++
		if !w.moveLost && w.mayNeedOperator() {
			t.Errorf("%s may need an operator", w.sequence)
		}
	}

	for _, harm := range e.run(parseSetting("upto-lag-ensure")).harms {
		story, _ := report(harm.shortest)
		t.Error(story)
	}
	if runs[true] == 0 || runs[false] == 0 {
		t.Errorf("the statement was lost in %d runs, and kept in %d", runs[true], runs[false])
	}
}

// only returns an exploration of the given faults, in that order, at any points.
func only(faults []fault) *exploration {
	wants := func(s sequence) bool {
		last := len(s.faults) - 1
		return strings.HasPrefix(string(s.faults[last].fault), string(faults[last]))
	}
	return &exploration{faults: len(faults), wants: wants}
}

// An exception that no sequence needs would only hide harm.
func TestExceptions_AreEachNeeded(t *testing.T) {
	t.Parallel()
	witnesses := map[string]struct {
		setting string
		faults  []fault
	}{
		lostRecord:      {"never-blind-do", []fault{failover}},
		callAfterItsLag: {"never-lag-start", []fault{stalledCall}},
		lostCopy:        {"upto-lookup-start", []fault{lostReply, deploy.with("upto-blind"), failover}},
		lostAction:      {"never-blind-start", []fault{declined, operator.with("call-again"), failover}},
		lostFailure:     {"upto-blind-do", []fault{declined, failover}},
		lostRejection:   {"never-lag-start", []fault{failover.with("2"), rejected, crash}},
		lateRestore:     {"upto-blind-do", []fault{failover, failedCommit, operator.with("restored")}},
		lostStart:       {"never-blind-start", []fault{failover}},
		lostRelease:     {"within-blind-start", []fault{deploy, failover, deploy}},
	}

	for _, exception := range exceptions {
		witness := witnesses[exception]
		e := only(witness.faults)
		e.stopAt = func(v verdict) bool { return v.exception == exception }
		if e.run(parseSetting(witness.setting)).excused[exception] == nil {
			t.Errorf("%s: no sequence of %q needs the exception %q", witness.setting, witness.faults, exception)
		}
	}
}

func TestExceptions_AreThoseOfTheGuarantees(t *testing.T) {
	t.Parallel()
	page := string(must(os.ReadFile("../../docs/contributing/testing.md")))
	_, table, _ := strings.Cut(page, "\n| Exception |")
	table, _, _ = strings.Cut(table, "\n\n")

	var documented []string
	for _, match := range regexp.MustCompile(`(?m)^\| (\w[^|]*) \|`).FindAllStringSubmatch(table, -1) {
		documented = append(documented, strings.ToLower(match[1]))
	}
	if !slices.Equal(documented, exceptions) {
		t.Errorf("the page lists the exceptions %q, want %q", documented, exceptions)
	}
}
