package random

import (
	"slices"
)

// An expectedFailure is a known defect of the library. It must match nothing else, or it hides
// other bugs. Delete it together with the defect.
type expectedFailure struct {
	defect  string
	rules   []rule
	matches func(violation) bool
}

func explain(v violation) *expectedFailure {
	for i, e := range expectedFailures {
		if slices.Contains(e.rules, v.rule) && e.matches(v) {
			return &expectedFailures[i]
		}
	}
	return nil
}

var expectedFailures = []expectedFailure{
	{
		defect:  "nothing-lost overrules a recorded restore",
		rules:   []rule{doubled, lost, unwanted, unfounded, wrongResponse, needlessOperator},
		matches: func(v violation) bool { return v.world.has(restore) && v.world.has(blunders) },
	},
	{
		defect:  "an operator's decision is not checked",
		rules:   []rule{doubled, lost, unfounded, wrongResponse, needlessOperator},
		matches: func(v violation) bool { return len(v.decisions) > 0 || v.api == sagas && v.world.has(blunders) },
	},
	{
		defect:  "a copy is sent before the search can show the original",
		rules:   []rule{doubled},
		matches: func(v violation) bool { return v.provider != nil && v.provider.maxCalls > 0 && v.provider.searchable },
	},
	{
		defect:  "a resolution closes a debt",
		rules:   []rule{forgottenDebt},
		matches: func(violation) bool { return true },
	},
}
