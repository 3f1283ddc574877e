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
		defect: "without a check, nothing shows that lost commits brought a call forward",
		rules:  []rule{doubled, lost, unwanted, needlessOperator},
		matches: func(v violation) bool {
			for j := v.job; j != nil; j = j.parent {
				if j.seen().calledEarly && !v.world.rebuildable(j) {
					return true
				}
			}
			return false
		},
	},
	{
		defect:  "a key store replays a lost result until its replica notices the failover",
		rules:   []rule{wrongResponse},
		matches: func(v violation) bool { return v.world.has(keyStore) && v.replayedUnaware },
	},
}
