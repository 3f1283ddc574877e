package tidy

import (
	"cmp"
	"slices"
)

// A Rule is a lint check for one convention of this repository.
type Rule struct {
	// Name identifies the rule in reports, exemptions and testdata.
	Name string
	// Find scans the repository and records each violation of the rule with Repo.report.
	Find func(*Repo)
}

// Rules lists the lint rules that [Check] runs on the repository.
var Rules = []Rule{
	{"parse", findSyntaxErrors},
	{"config-field", findUndocumentedSettings},
	{"machine-path", findMachinePaths},
	{"markdown-link", findDeadLinks},
	{"markdown-path", findDeadPaths},
	{"markdown-code", findUncompiledCode},
	{"go-statement", findGoStatements},
	{"sim-channel", findChannels},
	{"sim-map-order", findMapOrder},
	{"sql-clock", findSQLClocks},
	{"root-module", findRootRequirements},
	{"module-path", findModulePaths},
	{"skip-message", findSilentSkips},
	{"test-name", findBadTestNames},
	{"test-sleep", findSleeps},
}

func findSyntaxErrors(r *Repo) { r.found = r.broken }

// Check runs all lint rules on r and returns the violations, except those listed in exemptions.
func Check(r *Repo) []Problem { return check(r, Rules, exemptions) }

func check(r *Repo, rules []Rule, exempt []exemption) []Problem {
	var out []Problem
	used := make([]bool, len(exempt))
	for _, rule := range rules {
		r.found = nil
		rule.Find(r)
		for _, p := range r.found {
			p.Rule = rule.Name
			i := slices.IndexFunc(exempt, func(e exemption) bool {
				return e.rule == p.Rule && e.file == p.File
			})
			if i < 0 {
				out = append(out, p)
				continue
			}
			used[i] = true
		}
	}

	for i, e := range exempt {
		p := Problem{File: e.file, Rule: "exemption"}
		switch {
		case len(e.reason) < 10:
			p.Message = "the exemption from lint rule " + e.rule + " needs a reason"
		case !used[i]:
			p.Message = "the exemption from lint rule " + e.rule + " is unused; remove it"
		default:
			continue
		}
		out = append(out, p)
	}

	slices.SortStableFunc(out, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	})
	return out
}
