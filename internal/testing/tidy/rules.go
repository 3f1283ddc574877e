package tidy

// A Rule is a lint check for one convention of this repository.
type Rule struct {
	// Name identifies the rule in reports and testdata.
	Name string
	// Find scans the repository and records each violation of the rule with Repo.report.
	Find func(*Repo)
}

// Rules lists the lint rules of the repository.
var Rules = []Rule{
	{"config-field", findUndocumentedSettings},
	{"copied-field", findUncopiedFields},
	{"doc-path", findBareDocPaths},
	{"doc-url", findDeadURLs},
	{"machine-path", findMachinePaths},
	{"markdown-link", findDeadLinks},
	{"markdown-path", findDeadPaths},
	{"markdown-test", findMissingTests},
	{"markdown-code", findUncompiledCode},
	{"sim-concurrency", findConcurrency},
	{"sim-map-order", findMapOrder},
	{"record-state", findStateAssignments},
	{"sql-clock", findSQLClocks},
	{"root-module", findRootRequirements},
	{"module-path", findModulePaths},
	{"skip-message", findSilentSkips},
	{"test-name", findBadTestNames},
	{"test-sleep", findSleeps},
}

// Check runs rules on r and returns the violations.
func Check(r *Repo, rules ...Rule) []Problem {
	r.found = nil
	for _, rule := range rules {
		r.running = rule.Name
		rule.Find(r)
	}
	return r.found
}
